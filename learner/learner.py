"""Dispatches the daemon's commands (`learner.protocol.messages`) inside the learner.

Most commands go to the `Session`, which holds a job's data, model and algorithm. Commands for a
study's statistics go to `learner.study`.

Rules kept here:
- no process and no socket: `Learner.answer` takes a command and returns a reply, so that the worker
  process and the tests use the same object;
- long work pauses between batches. During a pause, only the commands in `messages.LOOKS` are
  answered, which do not change the round's state.
"""

from __future__ import annotations

import gc
from collections.abc import Callable
from typing import Any, get_args

from learner.errors import LearnerError
from learner.protocol import messages
from learner.protocol.channel import Received
from learner.protocol.shared_memory import Pool
from learner.protocol.slices import SliceCommand
from learner.protocol.sums import SumCommand
from learner.replies import reply_to
from learner.session import Answer, Pause, Session
from learner.session.candidates import CandidateCommand
from learner.study import Study, StudyCommand, Training, load_study

COMMANDS: dict[type[Any], Callable[[Session, Any, Received], Answer]] = {
    messages.RunLocal: Session.run_local,
    messages.RunAhead: Session.run_ahead,
    messages.LoadKernels: Session.load_kernels,
    messages.Encode: Session.encode,
    messages.Mix: Session.mix,
    messages.Meet: Session.meet,
    messages.Bootstrap: Session.bootstrap,
    messages.Snapshot: Session.snapshot,
    messages.Evaluate: Session.evaluate,
    messages.Export: Session.export,
    messages.HashModel: Session.hash_model,
    messages.Import: Session.import_model,
    messages.SaveCheckpoint: Session.save,
    messages.CheckFile: Session.check_file,
    messages.AwaitScript: Session.await_script,
    messages.TellScript: Session.tell_script,
    messages.ScheduleNoise: Session.schedule_noise,
    messages.CountPrivacy: Session.count_privacy,
    messages.Finish: Session.finish,
    messages.OfferMerge: Session.offer_merge,
    messages.Merge: Session.merge,
    messages.Rest: Session.rest,
    messages.Attack: Session.attack,
    messages.Judge: Session.judge,
    **dict.fromkeys(get_args(SliceCommand), Session.exchange_slices),
    **dict.fromkeys(get_args(CandidateCommand), Session.candidate),
    **dict.fromkeys(get_args(SumCommand), Session.exchange),
}


class Learner:
    """Answers commands; the first one must be Configure. A further Configure begins another run."""

    def __init__(self) -> None:
        self._session: Session | None = None
        self._training: Training | None = None  # the study's access to the table and the session
        self._study: Study | None = None  # loaded at the first study command
        self.pool = Pool()
        """The shared memory for this peer's messages."""
        self._is_paused = False
        self.pause: Pause | None = None
        """The worker sets this function, which runs during a pause and may call `answer`."""

    @property
    def idle_sources(self) -> dict[Any, Callable[[], None]]:
        """The sockets to watch between commands, each with the function to call when it is
        readable. Training scripts connect through them.
        """
        return {} if self._session is None else self._session.idle_sources

    def close(self) -> None:
        """End the connection to a training script."""
        if self._session is not None:
            self._session.close()

    def answer(self, command: messages.Message, payload: Received) -> Answer:
        """Return the reply and its payload. A failed command gives `Failed`, not an exception."""
        return reply_to(command, payload, self._carry_out)

    def _carry_out(self, command: messages.Message, payload: Received) -> Answer:
        name = type(command).__name__
        if self._is_paused and not isinstance(command, messages.LOOKS):
            raise LearnerError("job", f"{name} came in the middle of a round")
        if isinstance(command, messages.Configure):
            # A learner is kept for all runs of a script, such as its folds.
            if self._session is not None and self._session.trains_script:
                self._drop_session()
            self._session = Session(command, self._pause, self.pool)
            rows = messages.ReadRows(command.job, command.source, command.own)
            self._training = Training(rows, self._session)
            self._study = None
            return self._session.configured()
        if isinstance(command, StudyCommand):
            if self._study is None:
                self._study = load_study(self._training)
            return self._study.answer(command, payload)
        if type(command) not in COMMANDS:
            raise LearnerError("job", f"{name} is not a command")
        if self._session is None:
            raise LearnerError("job", f"{name} came before Configure")
        # With secure aggregation, `serving` hides this peer's unmasked update from the command.
        with self._session.serving(command):
            return COMMANDS[type(command)](self._session, command, payload)

    def _drop_session(self) -> None:
        """Free the scripts' socket and the model's memory, which the next run needs."""
        self.close()
        self._session = None
        self._training = None
        self._study = None
        gc.collect()  # a session's parts refer to each other

    def _pause(self, working: messages.Working) -> None:
        if self.pause is None:
            return
        self._is_paused = True
        try:
            self.pause(working)
        finally:
            self._is_paused = False
