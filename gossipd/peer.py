"""A training script as a peer: what happens after each optimizer step.

Theory of operation. The learner gives the script turns (`gossipd.script.protocol`). After the steps
of a turn, the script writes its weights to shared memory and waits, while the learner exchanges
them with the neighbours and mixes. The next turn begins with the mixed weights. With
`training.delay`, the script does not wait: it trains on, and adds the change that the exchange made
when that many steps are done.

Rules kept here:
- with the optimizer known, its steps count. Otherwise, the calls of `step` do;
- an exchange follows a turn's last step at once. But if the script calls `step` after its steps,
  the exchange waits for this call, which has the loss;
- between exchanges, a step only counts and looks for messages;
- several processes (`gossipd.script.ranks`) look for messages at the same steps only;
- a script that has lost its learner trains on, and attaches again after each turn;
- a private script takes the steps of its turns and no others, because the daemon has counted these.
  So it has no delay, waits for a learner that it has lost, and asks `may_step` before each step.
"""

from __future__ import annotations

import math
import os
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from gossipd.script.attached import forget
from gossipd.script.connection import Attachment, Connection
from gossipd.script.evaluations import Evaluations, Figures
from gossipd.script.handover import Handover
from gossipd.script.losses import Losses, Reported
from gossipd.script.momentum import QuasiGlobalMomentum
from gossipd.script.optimizers import Optimizers
from gossipd.script.protocol import Message, Refused
from gossipd.script.ranks import Ranks
from gossipd.script.speaking import say
from gossipd.script.tensors import Ranges
from gossipd.script.unfreezing import Trained

REPLACED = (
    "a later call of gossipd.attach in this process has replaced this peer. To train several"
    " models, attach them together: gossipd.attach([a, b])"
)
TRAINS_ON = (
    "this script trains on after the job's end, so its model is no longer the joint one. Leave the"
    " loop when peer.finished is true (for Keras and skorch: gossipd manual scripts), or use"
    " gossipctl model export"
)
# Between two looks for messages: each costs several microseconds.
LOOK_S = 0.001


@dataclass(frozen=True)
class Privately:
    """Of a private script (`gossipd.private`): the probability of a record to be in a step, what
    to call with each turn of the learner, and a `check` that raises Refused if the weights must not
    be handed in."""

    rate: float
    on_turn: Callable[[Message], None]
    check: Callable[[], None] = lambda: None


class Peer:
    """This script in the network. `gossipd.attach` creates it."""

    def __init__(
        self,
        trained: Trained,
        ranks: Ranks,
        attach: Callable[[], Attachment] | None,
        *,
        optimizers: Optimizers | None = None,
        steps: int = 0,
        evaluate: Callable[[], Figures] | None = None,
        privately: Privately | None = None,
        in_trainer: bool = False,
    ) -> None:
        """`attach` connects to the learner, and raises NotRunning if there is no daemon; None to
        train alone. `steps` is how many the script itself wants to do, 0 if it does not say.
        `evaluate` returns figures of the current weights. A script `in_trainer` needs no advice on
        when to save its model."""
        self.finished = False
        """Whether the job is finished: its rounds are done, or its owner stopped it."""
        self.reason = ""
        """Why it is finished."""
        self.round, self.rounds = 0, 0
        """The current round from 1, and the job's number of rounds."""
        self.steps = steps
        """The optimizer steps of the whole run."""
        self.part, self.parts = _part_from_environment()
        """This peer's part of a shared data set, from 0, and the number of parts."""
        self._handover, self._ranks = Handover(trained, optimizers), ranks
        self._connection, self._privately = Connection(attach, ranks), privately
        self._evaluations = Evaluations(evaluate, trained.modules)
        self._optimizers = optimizers
        self._momentum: QuasiGlobalMomentum | None = None  # if the job's algorithm replaces it
        # Whether `step` was, since the last optimizer step. `may_step` lets private scripts assume
        # it for their first step.
        self._was_called = privately is not None
        self._is_replaced, self._advises = False, not in_trainer
        self._steps, self._done = 0, 0  # since the weights were last handed in; of the run
        self._turn_steps, self._delay = 1, 0
        self._model = -1  # the version of the learner's model that these weights come from
        self._seen = -1  # that at the last `step`
        self._awaits_turn, self._is_new_turn = False, False
        self._is_paused = False
        self._held: Message | None = None  # a message that needs `delay` steps first
        self._losses = Losses()
        self._figures = Reported()
        self._idle_calls = 0  # of `step`, since the last optimizer step
        self._looked_at = time.monotonic()
        if attach is not None:
            self._connect(attach())
            self._seen = self._model
            self._compare_plans(steps)
        if optimizers is not None:
            optimizers.on_step(self._on_optimizer_step)
            if privately is None:  # another optimizer would add no noise
                optimizers.follow(trained.tensors)

    def step(self, loss: Any = None) -> bool:
        """Call this after each optimizer step, unless `attach` was given the optimizer; then the
        call only reports the `loss`. This is the step's training loss: a number, a tensor with one
        value, or a dictionary of losses, whose sum counts. Returns whether the network has changed
        the weights since the last call.

        Raises TypeError for another loss, and Refused if another `attach` has replaced this
        one."""
        self._check_place()
        if self._optimizers is None:
            self._steps += 1
            self._warn_if_finished()
        if self.finished or self._connection.attach is None:
            return False
        if loss is not None:
            self._losses.add(loss)
        # Inside a closure, or between SAM's two passes, the weights are those of a trial.
        if self._optimizers is None or not self._optimizers.is_in_step:
            self._was_called = True
            self._go_on()
        if self._optimizers is not None:
            self._idle_calls += 1
            self._handover.check_idling(self._idle_calls)
        has_changed, self._seen = self._model != self._seen, self._model
        return has_changed

    def end_turn(self, *, loss: float | None, samples: int) -> None:
        """For `gossipd.flower`: the whole turn is done, on so many `samples`. Returns when the
        next one begins, also in a job with a delay."""
        self._check_place()
        if self.is_in_job:
            if loss is not None:
                self._losses.add(loss)
            self._steps, self._delay = self._turn_steps, 0
            self._handover.after_turn()
            self._hand_in(samples=max(1, samples))

    def tell_of_work(self) -> None:
        """For `gossipd.flower`, also from another thread while no other method runs: a turn without
        steps goes on. Daemons take any change in the number of steps as a sign of that."""
        self._steps = 0 if self._steps else 1
        self._connection.tell("step", steps=self._steps)

    def _on_optimizer_step(self, steps: int) -> None:
        self._check_place()
        self._steps, self._idle_calls = self._steps + steps, 0
        self._warn_if_finished()
        if self.finished or self._connection.attach is None:
            return
        if not self._was_called:
            self._go_on()
        self._was_called = False

    @property
    def is_in_job(self) -> bool:
        """Whether the steps of this script still reach the network."""
        return self._connection.attach is not None and not self.finished

    def may_step(self) -> bool:
        """For `gossipd.private`, before a step: whether it belongs to a turn. An exchange that
        still waits for a call of `step` happens now."""
        self._check_place()
        if self.is_in_job and self.has_done_turn():
            self._go_on()
        return self.is_in_job

    def on_replaced(self, by: object) -> None:
        """See `gossipd.script.attached`."""
        self.close()
        self._is_replaced = True
        if self._optimizers is not None and self._optimizers.overlap(by):
            self._optimizers.release()

    def _check_place(self) -> None:
        if self._is_replaced:
            raise Refused(REPLACED)

    def _warn_if_finished(self) -> None:
        if self.finished and self._advises:
            self._advises = False
            say(TRAINS_ON)

    def _go_on(self) -> None:
        """After a step: answer the learner, and hand in the weights at the end of a turn."""
        if self._steps:
            self._handover.after_step()
        if self._awaits_turn and self._steps >= self._delay:
            self._listen(wait=True)
        elif self._ranks.count == 1:
            if (now := time.monotonic()) - self._looked_at > LOOK_S:
                self._looked_at = now
                self._listen(wait=False)
        else:
            self._connection.tell_steps(self._steps)
        if self.has_done_turn():
            self._hand_in()
        if self._is_new_turn:
            self._is_new_turn = False
            self._look_for_more_layers()

    def _look_for_more_layers(self) -> None:
        """After an exchange: layers that the script trains by now take part from here on."""
        if self._attachment is None or not self._handover.has_grown():
            return
        if not self._attachment.facts.get("grows"):
            say("this daemon is too old to exchange layers that are unfrozen later; upgrade it")
            return
        say(f"layers were unfrozen: all that is trained takes part from round {self.round} on")
        self._disconnect()
        self._attach_again()

    @property
    def _attachment(self) -> Attachment | None:
        return self._connection.attachment

    def has_done_turn(self) -> bool:
        """Whether the next `step` exchanges the weights."""
        if self._steps < self._turn_steps or self._awaits_turn or self.finished:
            return False
        if self._optimizers is not None:
            self._steps -= self._optimizers.take_skipped()
        return self._steps >= self._turn_steps

    @property
    def steps_done(self) -> int:
        """How many of `steps` are done. For a peer that joins late, these include the rounds that
        the others have trained without it."""
        if self._connection.attach is None and not self.round:
            return self._steps
        if self.finished:
            return self._done
        rounds = self.round if self._awaits_turn else max(0, self.round - 1)
        now = rounds * self._turn_steps + min(self._steps, self._turn_steps)
        self._done = min(self.steps, max(self._done, now))  # a peer may have to repeat a round
        return self._done

    @property
    def progress(self) -> float:
        """How far the run is, from 0 to 1: the same at all peers."""
        return 1.0 if self.finished else min(1.0, self.steps_done / (self.steps or math.inf))

    def report(self, **figures: float) -> None:
        """Show figures of this round in the metrics, beside loss and accuracy."""
        self._figures.add(figures)

    def wait(self) -> None:
        """Train no further, and return when the job is finished, with the network's final model.
        Until then, this peer's last model is mixed with those of the others."""
        if self._end_training():
            while not self.finished and self._attachment is not None:
                if self._awaits_turn:
                    self._listen(wait=True)
                else:  # of another learner
                    self._hand_in(ends=True)

    def end(self) -> None:
        """Train no further, and leave the last model to the daemon, which mixes it with those of
        the others until the job is finished. A script that ends without an error does this."""
        if self._end_training():
            self.close()

    def close(self) -> None:
        """Leave before the job is finished; the daemon waits for another script then."""
        self._connection.attach = None
        self._disconnect()
        forget(self)
        self._handover.leave()

    def state_dict(self) -> dict[str, int]:
        """For frameworks that save everything with the model. The network keeps a peer's round and
        weights, so there is nothing to restore."""
        return {"round": self.round}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Does nothing: see `state_dict`."""

    # Turns.

    def _end_training(self) -> bool:
        """Hand in the last steps. Returns False if the job is finished, or no daemon goes on."""
        if self._attachment is None:
            return False
        if not self._attachment.facts.get("ends"):
            say(
                f"this script has ended in round {self.round} of {self.rounds}. The daemon is older"
                " than the script's gossipd, and waits for another script: upgrade it"
            )
            self.close()
            return False
        while self._awaits_turn:  # with a delay
            self._listen(wait=True)
            if self.finished:
                return False
        if self._ranks.count > 1:  # at its exit, a process cannot count on the others
            self._steps = 0
        say(
            f"this script has ended in round {self.round} of {self.rounds}. Its model is mixed"
            " until the other scripts have ended as well"
        )
        self._hand_in(ends=True)
        return True

    def _hand_in(self, *, ends: bool = False, samples: int = 0) -> None:
        """The turn's steps are done, or the script `ends`. `samples`: as in
        `gossipd.script.protocol`."""
        if self._privately is not None:
            self._privately.check()
        if self._attachment is None:
            self._attach_again()
            return
        steps, (loss, parts) = self._steps, self._losses.take()
        finite = not steps or self._ranks.all(self._handover.are_finite(self._attachment))
        figures = parts | self._figures.take()
        self._connection.tell(
            "done",
            steps=steps,
            loss=loss,
            figures=figures,
            finite=finite,
            ends=ends,
            samples=samples,
        )
        self._steps = 0
        self._awaits_turn = True
        if steps:
            self._listen(wait=True)  # until the learner wants the weights
        if self._awaits_turn and not self._delay and not self.finished and not ends:
            self._listen(wait=True)

    def _listen(self, *, wait: bool) -> None:
        """Answer the learner's messages; `wait` for the next turn."""
        while self._attachment is not None:
            message = self._held or self._connection.next(wait=wait or self._is_paused)
            if message is None:
                self._connection.tell_steps(self._steps)
                return
            if not wait and self._is_early(message):
                self._held = message
                return
            self._held = None
            self._answer(message)
            if wait and message["kind"] in ("turn", "write", "finish"):
                return
        if wait:
            self._attach_again()

    def _is_early(self, message: Message) -> bool:
        """Whether a message needs a newer model, which is taken in after `delay` steps."""
        is_new = message.get("model", self._model) != self._model
        return is_new and not message["replace"] and self._steps < self._delay

    def _answer(self, message: Message) -> None:
        if "model" in message:
            self._take_in(message["model"], None if message["replace"] else message["changed"])
        match message["kind"]:
            case "turn":
                self.round, self.rounds = message["round"], message["rounds"]
                self._turn_steps, self._delay = message["steps"], message["delay"]
                self.steps = self.rounds * self._turn_steps
                if self.round == self.rounds > 1 and self._advises:
                    say(
                        f"the last round begins. After {self._turn_steps} more steps, peer.finished"
                        " is true: save your model then"
                    )
                if message.get("discards") and self._optimizers is not None:
                    self._optimizers.drop_momentum()
                self._begin_momentum(message.get("mu", 0.0))
                if self._privately is not None:
                    self._begin_private_turn(self._privately, message)
                self._awaits_turn, self._is_new_turn = False, True
            case "write":
                assert self._attachment is not None
                self._handover.write(self._attachment, self._turn_steps)
                self._connection.tell("written")
            case "evaluate":
                self._connection.tell("figures", **self.evaluated())
            case "pause" | "resume" as word:
                self._is_paused = word == "pause"
            case "say":
                say(message["reason"])
            case "refuse":
                self._disconnect()
                raise Refused(message["reason"])
            case "finish":
                self._handover.finish()
                self._done = self.steps_done
                self.finished, self.reason = True, message["reason"]
                say(f"finished: {self.reason}")
                self._disconnect()
                forget(self)
            case "closed":
                self._disconnect()

    def evaluated(self) -> dict[str, Any]:
        """What the script's `evaluate` says of the current weights, see `Evaluations.answer`."""
        return self._evaluations.answer()

    def _take_in(self, model: int, changed: Ranges | None) -> None:
        """Continue from the learner's model of this version. None: take in the whole model, and
        drop the steps since `done`."""
        if model == self._model or self._attachment is None:
            return
        if changed is None and self._momentum is not None:
            self._momentum.forget()
        keeps_steps = changed is not None and self._steps > 0
        self._handover.take_in(self._attachment, changed, keeps_steps=keeps_steps)
        self._model = model

    def _compare_plans(self, steps: int) -> None:
        """Tell the owner at the beginning if the job ends before the script's own plan."""
        if steps > (left := self.steps - self.steps_done) and not self.finished and self._advises:
            say(
                f"the job ends after {left} more steps, before this script's {steps}: save the"
                " model when peer.finished is true"
            )

    def _begin_private_turn(self, privately: Privately, turn: Message) -> None:
        """Raises Refused, and leaves the job, if that has no privacy."""
        self._delay = 0  # daemons of release 0.1.0 give private scripts a delay, too
        try:
            privately.on_turn(turn)
        except Refused:
            self.close()
            raise

    def _begin_momentum(self, mu: float) -> None:
        """With `mu`, the job's algorithm replaces the optimizer's momentum in each round."""
        if mu and self._momentum is None and self._optimizers is not None:
            self._momentum = QuasiGlobalMomentum(self._optimizers)
        if mu and self._momentum is not None:
            self._momentum.begin_round(mu)

    # The connection.

    def _connect(self, attachment: Attachment) -> None:
        """Begin with the learner's first turn."""
        facts = attachment.facts
        self._connection.attachment, self._model = attachment, -1
        self.part, self.parts = facts["part"], facts["parts"]
        self._handover.on_attached(attachment)
        if facts["starts"]:
            self._handover.write_first(attachment)
            self._connection.tell("ready")
        self._steps, self._losses = 0, Losses()
        self._awaits_turn, self._is_paused, self._held = True, False, None
        self._listen(wait=True)

    def _attach_again(self) -> None:
        """The connection was lost. Without a daemon, train alone until the next attempt."""
        try:
            attachment = self._connection.attach_again(patiently=self._privately is not None)
            if attachment is not None:
                self._connect(attachment)
            else:
                self._steps, self._losses = 0, Losses()
                self._awaits_turn = False
        except Refused as error:  # another job, which this script does not fit
            self.finished, self.reason = True, str(error)
            say(f"finished: {error}")

    def _disconnect(self) -> None:
        self._connection.drop()
        self._held, self._is_paused = None, False


def _part_from_environment() -> tuple[int, int]:
    """GOSSIPD_DATA_PART as in the daemon's configuration, 'k/n' from 1; (0, 1) without it."""
    number, _, total = os.environ.get("GOSSIPD_DATA_PART", "").partition("/")
    return (int(number) - 1, int(total)) if number.isdecimal() and total.isdecimal() else (0, 1)
