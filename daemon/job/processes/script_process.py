"""Starts the owner's script as a child process, and restarts it after a crash.

The command in `learner.script` runs whenever the learner waits for a script. After a finished run,
it also starts with a leader's script that uses `average`, because that call may come before the
next run, and waits for this script.

Rules kept here:
- a script that crashes after its first turn has begun is started again, after a growing delay;
- a script that ends with exit code 0, or before its first turn, is not restarted: it has finished,
  or it has a mistake that its owner must correct. It starts again with `gossipctl train start`, or
  with the next job, such as the first run with other hyperparameters;
- a script that has to end gets time to save. All of its processes end with it;
- a command with {offer} starts only the text that the owner has approved (`daemon.job.offers`), and
  that text ends when its approval or the daemon does.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from functools import partial

import trio

from daemon.config.remembered import NO_SCRIPT_DIR
from daemon.config.settings import Config
from daemon.job.life import Activity, State, Status
from daemon.job.offers.broker import Broker
from daemon.job.offers.command import OfferedCommand, search_paths, takes_offers
from daemon.job.offers.files import BadOffer
from daemon.job.posting.attachments import RETRY_S, Attachments
from daemon.job.posting.board import JobBoard
from daemon.job.posting.notices import Notices
from daemon.job.posting.posted_job import PostedJob
from daemon.job.processes.process_log import last_error, last_line
from daemon.job.processes.script_child import (
    Launch,
    log_failed_start,
    open_script,
    script_variables,
)
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.topics import AVERAGES, SCRIPT, STARTING
from gossipd.broker import BROKER
from gossipd.messages import ASK_OPERATOR, NO_MESSAGE, Message, Remedy
from gossipd.system import channels, shell
from learner.job import reasons
from learner.job.settings import Job

# The delay before a restart doubles up to the maximum. It is reset after a script has run for
# STABLE_S.
FIRST_RESTART_S = 0.5
MAX_RESTART_S = 60.0
STABLE_S = 120.0
SAVE_S = 30.0  # how long a script may take to save after it was told to finish, beside `saving_s`
MISSING_MODULE = re.compile(r"ModuleNotFoundError: No module named '(\w+)'")
IN_SANDBOX = Remedy(
    "it runs in a sandbox without the network; name its files in --train or learner.code_reads",
    page="",
)
NO_OFFER = Status(
    State.STOPPED,
    Message("this peer runs the script that the leader offers, and the leader has offered none"),
    reasons.NO_OFFER,
)


@dataclass(frozen=True, slots=True)
class ScriptError:
    """Why a script has failed in the run with the id `run`. A private run has differential privacy
    or secure aggregation."""

    run: str
    text: str
    is_of_private_run: bool = False


class ScriptProcess:
    """Starts and ends the training script of one peer."""

    def __init__(
        self,
        local: LocalPeer,
        board: JobBoard,
        config: Config,
        notices: Notices,
        attachments: Attachments,
        *,
        may_run: Callable[[], bool],
    ) -> None:
        """`may_run` returns whether the job may run here."""
        self._may_run = may_run
        self.gives_way: Callable[[], bool] = lambda: False  # whether the queue has other scripts
        self._local = local
        self._board = board
        self._notices = notices
        self._attachments = attachments
        self._takes_offers = takes_offers(config.learner.script)
        self._followed_start = 0  # the last result of `_leaders_start` that has started the script
        self._config = config
        self._log = config.data_dir / "script.log"
        # `_problem` says why the script is not restarted, and `_crash` why it is being restarted.
        self._problem = NO_MESSAGE
        self._crash = NO_MESSAGE
        self.error: ScriptError | None = None  # the last one
        self._problem_code = ""  # the reason code of `_problem`, if it has one of its own
        # An *attempt* begins with each call of `retry`: whenever training restarts, as for a new
        # job. A script can outlive the attempt for which it was started.
        self._attempt = 0
        self._scope = trio.CancelScope()  # cancelling this scope ends the running process
        self._ended = trio.Event()  # set while no script runs
        self._ended.set()

    @property
    def is_running(self) -> bool:
        """Whether a script that this daemon has started is running."""
        return not self._ended.is_set()

    def while_missing(self, reason: str, refusal: str) -> Activity:
        """Return what the status shows while the learner waits for a script, with advice for the
        owner. `refusal` is the reason code if the last script did not fit, and '' otherwise.
        """
        if self._problem:
            return Activity(State.FAILED, self._problem, reason_code=self._problem_code or refusal)
        if self._has_command() or self.gives_way():
            return Activity(State.NO_SCRIPT, self._crash or "the training script is starting")
        folder = str(self._config.data_dir)
        if shell.IS_WINDOWS:  # cmd and PowerShell set variables in different ways
            hint = f"gossipd run --data-dir {shell.quote(folder)} YOUR_SCRIPT.py"
        else:
            hint = f"GOSSIPD_DATA_DIR={folder} python YOUR_SCRIPT.py"
        remedy = Remedy(
            f"unless one is still loading, start yours: {hint} (gossipd manual scripts)",
            page="unless one is still loading, start yours",
        )
        return Activity(State.NO_SCRIPT, Message(reason, remedy), reason_code=refusal)

    def retry(self) -> None:
        """Allow the script to start again, even if it has ended by itself or has failed."""
        self._problem = NO_MESSAGE
        self._crash = NO_MESSAGE
        self._attempt += 1
        self._local.touch()

    async def run(self) -> None:
        """Run the script whenever the learner waits for one, until cancelled."""
        wait_s = FIRST_RESTART_S
        while self._config.learner.script:
            while not self._is_needed():
                await self._local.news()
            self._followed_start = self._leaders_start() or self._followed_start
            began = trio.current_time()
            attempt_at_start = self._attempt
            code, attempt_at_last_turn = await self._run_once()
            had_turn = attempt_at_last_turn is not None
            # The end of a script that was started for an earlier attempt is expected. It has
            # crashed only if it has failed after a turn in the current attempt.
            has_crashed = code != 0 and attempt_at_last_turn == self._attempt
            is_of_earlier_attempt = attempt_at_start != self._attempt
            if is_of_earlier_attempt and not has_crashed:
                continue
            if code != 0:
                self._note_error(code)
            # Only `retry` lets such a script start again.
            if code == 0 or not had_turn:
                self._on_ended(code)
                continue
            wait_s = FIRST_RESTART_S if trio.current_time() - began > STABLE_S else wait_s
            reason = last_line(self._log) or f"exit code {code}"
            self._local.report("script.died", {"reason": reason, "restart_in_s": wait_s})
            self._crash = Message(
                f"the training script has crashed and starts again: {reason}", f"see {self._log}"
            )
            await trio.sleep(wait_s)
            wait_s = min(2 * wait_s, MAX_RESTART_S)

    def _is_needed(self) -> bool:
        state = self._local.progress.state
        is_missing = state is State.NO_SCRIPT and not self._problem
        is_awaited = state.is_finished and self._leaders_start() > self._followed_start
        may_start = self._may_run() and self._has_command() and not self.gives_way()
        return (is_missing or is_awaited) and may_start

    def _has_command(self) -> bool:
        """Whether this daemon has a script to start for the current job."""
        if not self._takes_offers:
            return bool(self._config.learner.script)
        return self._board.posted is not None and self._is_offered(self._board.posted.job)

    def _leaders_start(self) -> int:
        """Return the Unix time at which another member, the leader, has started a script that has
        no run yet and may wait in `average`; otherwise 0."""
        posted = self._board.posted
        leader = "" if posted is None else posted.brief()["author"]
        if leader not in self._notices.read_newest(AVERAGES) or leader == self._local.overlay.my_id:
            return 0
        for notice, text in self._notices.read_signed(SCRIPT):
            if (notice.peer, text) == (leader, STARTING):
                return notice.proof.at
        return 0

    async def end(self, *, save_s: float) -> None:
        """Give the script `save_s` to end by itself, and then end it."""
        with trio.move_on_after(save_s):
            await self._ended.wait()
        self._scope.cancel()
        await self._ended.wait()

    def _note_error(self, code: int) -> None:
        if (posted := self._board.posted) is not None:
            privacy = posted.job.privacy
            is_private = privacy.active or privacy.secure_aggregation
            text = last_error(self._log) or f"exit code {code}"
            self.error = ScriptError(posted.run, text, is_of_private_run=is_private)

    def _on_ended(self, code: int) -> None:
        """Note why the script is not started again."""
        again = Remedy(
            "gossipctl train start runs it again", page=f"{ASK_OPERATOR} to run it again"
        )
        line = last_line(self._log) or f"exit code {code}"
        finding = f"the training script failed before its first turn: {line}"
        self._problem_code = ""
        if code == 0:
            self._problem = Message("the training script has ended", again)
        elif missing := MISSING_MODULE.match(line):
            install = f"install the package {missing[1]} for its Python"
            self._problem = Message(finding, install, f"see {self._log}", again)
            self._problem_code = reasons.NO_PACKAGE
        elif self._takes_offers and self._board.limits.confines_offers:
            self._problem = Message(finding, f"see {self._log}", IN_SANDBOX, again)
        else:
            self._problem = Message(finding, f"see {self._log}", again)
        self._local.report("script.ended", {"exit_code": code, "reason": str(self._problem)})

    async def _run_once(self) -> tuple[int, int | None]:
        """Run the script. Returns its exit code, and the last attempt in which it has begun a turn
        or None. The code is 0 if `end` has ended the script.
        """
        code = 0
        attempt_at_last_turn: int | None = None
        posted = self._board.posted
        terms = self._board.approval.script

        async def watch() -> None:
            nonlocal attempt_at_last_turn
            while self._may_go_on(posted, terms):
                # The network has accepted the script's model, so its turns have begun.
                if self._local.progress.state.has_joined:
                    attempt_at_last_turn = self._attempt
                await self._local.news()
            self.retry()  # the script has no problem, so the next approved text may start
            self._scope.cancel()

        self._ended = trio.Event()
        try:
            async with trio.open_nursery() as nursery, contextlib.AsyncExitStack() as stack:
                self._scope = nursery.cancel_scope
                try:
                    launch = await stack.enter_async_context(self._launch(nursery))
                    process = await stack.enter_async_context(open_script(launch, self._log))
                except (OSError, ValueError) as error:
                    code = log_failed_start(self._log, self._config.learner.script, error)
                else:
                    self._local.report(
                        "script.started", {"pid": process.pid, "log": str(self._log)}
                    )
                    nursery.start_soon(watch)
                    code = await process.wait()
                nursery.cancel_scope.cancel()
        finally:
            self._ended.set()
        return code, attempt_at_last_turn

    def _may_go_on(self, started_for: PostedJob | None, terms: str) -> bool:
        """Whether a running script is still allowed. An offered one was approved on these `terms`.
        They end with another approval, a restore, or a change of `learner.code`."""
        board = self._board
        # A withdrawal ends the script itself, and gives it time to save.
        if not self._takes_offers or started_for is None or board.withdrawal:
            return True
        return board.approval.script == terms and board.may_run_offer(started_for.job)

    @contextlib.asynccontextmanager
    async def _launch(self, nursery: trio.Nursery) -> AsyncIterator[Launch]:
        """Prepare the start of the owner's script, or of the offered one. A confined script's
        broker runs in `nursery`. Raises OSError or ValueError."""
        config = self._config
        if (folder := config.learner.script_dir) and not await trio.Path(folder).is_dir():
            raise FileNotFoundError(NO_SCRIPT_DIR.format(folder))
        words = shell.split(config.learner.script)
        variables = script_variables(config, words)
        part = self._local.progress.part
        posted = self._board.posted
        if part is not None and posted is not None:
            variables["GOSSIPD_DATA_PART"] = f"{part + 1}/{posted.job.partition.parts}"
        if not self._takes_offers:
            yield Launch(words, folder, variables)
            return

        assert posted is not None
        command = await self._written_offer(posted.job)
        if command.reach is None:
            yield Launch(command.words, folder, variables, ends_with_daemon=True)
            return
        broker = Broker(config, is_offered=partial(self._is_offered, posted.job))
        own_end, scripts_end = channels.private_pair()
        nursery.start_soon(broker.serve, own_end)
        with scripts_end:
            variables |= search_paths()  # also for the program that closes the sandbox
            confined = command.confined(variables | {BROKER: str(scripts_end.fileno())})
            yield Launch(
                confined, folder, variables, (scripts_end.fileno(),), ends_with_daemon=True
            )

    async def _written_offer(self, job: Job) -> OfferedCommand:
        """Write the files of the job's offer, if they are approved. Raises OSError or BadOffer."""
        offer = await self._attachments.offer(job.experiment.script)
        while offer is None:  # the stored copy was deleted, and no neighbour has one
            await trio.sleep(RETRY_S)
            offer = await self._attachments.offer(job.experiment.script)
        command = self.offered_command(offer.main, job.experiment.script)
        await trio.to_thread.run_sync(command.write, offer)
        # Check this last: the job, the approval or the owner's settings may have changed meanwhile.
        is_confined = command.reach is not None
        if not self._is_offered(job) or is_confined != self._board.limits.confines_offers:
            raise BadOffer("is no longer offered and approved")
        return command

    def _is_offered(self, job: Job) -> bool:
        """Whether the script that `job` offers is the current job's, and may run."""
        posted = self._board.posted
        is_current = posted is not None and posted.job.experiment.script == job.experiment.script
        return is_current and self._board.may_run_offer(job)

    def offered_command(self, main: str, digest: str) -> OfferedCommand:
        """Return how this peer would run the file `main` of the offer with the hash `digest`."""
        is_confined = self._board.limits.confines_offers
        return OfferedCommand.of(self._config, main, digest=digest, is_confined=is_confined)

    def why_no_offer(self, posted: PostedJob) -> Status | None:
        """Return an obstacle if this peer runs only offered scripts, and the job offers none."""
        job = posted.job
        lacks_script = self._takes_offers and job.trains_script and not job.experiment.script
        return NO_OFFER if lacks_script and posted.run != self._board.own_run else None
