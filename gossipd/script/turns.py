"""A training script's side of its turns: when it hands in its weights, and takes in mixed ones.

Theory of operation. The learner gives the script turns (`gossipd.script.protocol`). After the steps
of a turn, the script writes its weights to shared memory and waits, while the learner exchanges
them with the neighbours and mixes. The next turn begins with the mixed weights. With
`training.delay`, the script does not wait: it trains on, and adds the change that the exchange made
when that many steps are done. With `training.round_s`, the clock ends a turn
(`gossipd.script.by_clock`).

Rules kept here:
- between exchanges, a step only counts and looks for messages;
- several processes (`gossipd.script.ranks`) look for messages at the same steps only;
- a script that has lost its learner trains on, and attaches again after each turn;
- a private script takes the steps of its turns and no others, because the daemon has counted these.
  So it has no delay, and waits for a learner that it has lost.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol

from gossipd.script.attached import Attached, forget
from gossipd.script.by_clock import Deadline, RateShare, StepShare
from gossipd.script.connection import Attachment, Connection
from gossipd.script.handover import Handover
from gossipd.script.losses import Losses, Reported
from gossipd.script.momentum import QuasiGlobalMomentum
from gossipd.script.optimizers import Optimizers
from gossipd.script.preemption import is_preempted
from gossipd.script.protocol import Message, Refused
from gossipd.script.ranks import Ranks
from gossipd.script.speaking import say
from gossipd.script.tensors import Ranges

TRAINS_ON = (
    "this script trains on after the job's end, so its model is no longer the joint one. Leave the"
    " loop when peer.finished is true (for Keras and skorch: gossipd manual scripts), or use"
    " gossipctl model export"
)
BY_CLOCK = (
    "the job's rounds go by the clock, so this machine may manage more or fewer than this script's"
    " {} steps. Loop until peer.finished is true, and let schedules follow peer.progress"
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


class ScriptPeer(Attached, Protocol):
    """The attributes of `gossipd.Peer` in which the script reads what the learner has said."""

    finished: bool
    reason: str
    round: int
    rounds: int
    round_s: float
    steps: int
    part: int
    parts: int

    def evaluated(self) -> dict[str, Any]:
        """Evaluate the current weights."""


class Turns:
    """Answers the learner for one peer, which adds to `new_steps`, `losses` and `figures`."""

    def __init__(
        self,
        peer: ScriptPeer,
        connection: Connection,
        *,
        handover: Handover,
        ranks: Ranks,
        optimizers: Optimizers | None,
        privately: Privately | None,
        advises: bool,
    ) -> None:
        """If it `advises`, it tells the owner when to save the model."""
        self.new_steps = 0  # since the weights were last handed in
        self.losses = Losses()
        self.figures = Reported()
        self.model_version = -1  # of the learner's model that these weights come from
        self._peer = peer
        self._connection = connection
        self._handover = handover
        self._ranks = ranks
        self._optimizers = optimizers
        self._privately = privately
        self._advises = advises
        self._momentum: QuasiGlobalMomentum | None = None  # if the job's algorithm replaces it
        self._done = 0  # steps of the run
        self._turn_steps = 1  # by the clock, schedules count so many
        self._deadline: Deadline | None = None
        self._rate_share = RateShare(optimizers)
        self._step_share = StepShare(handover.writable)
        self._delay = 0
        self._awaits_turn = False
        self._is_new_turn = False
        self._is_paused = False
        self._held: Message | None = None  # a message that needs `delay` steps first
        self._looked_at = time.monotonic()

    def after_step(self) -> None:
        """Answer the learner, and hand in the weights at the end of a turn."""
        if self.new_steps:
            self._handover.after_step()
            self._step_share.after_step()
        if self._awaits_turn and self.new_steps >= self._delay:
            self._listen(wait=True)
        elif self._ranks.count == 1:
            if (now := time.monotonic()) - self._looked_at > LOOK_S:
                self._looked_at = now
                self._listen(wait=False)
        else:
            self._connection.tell_steps(self.new_steps)
        if self.has_done_turn():
            self._hand_in()
        if self._is_new_turn:
            self._is_new_turn = False
            self._look_for_more_layers()

    def has_done_turn(self) -> bool:
        """Check whether the turn's steps are done, without those that a scaler has skipped."""
        needed = self._turn_steps if self._deadline is None else 1
        if self.new_steps < needed or self._awaits_turn or self._peer.finished:
            return False
        if self._deadline is not None and not self._deadline.is_over(self.new_steps):
            return False
        if self._optimizers is not None:
            self.new_steps -= self._optimizers.take_skipped()
        return self.new_steps >= needed

    @property
    def steps_done(self) -> int:
        """The steps of the run so far. The number never falls. By the clock, peers take different
        steps, so all stand at the middle of their round."""
        if self._connection.attach is None and not self._peer.round:
            return self.new_steps
        if self._peer.finished:
            return self._done
        rounds = self._peer.round if self._awaits_turn else max(0, self._peer.round - 1)
        in_turn = min(self.new_steps, self._turn_steps)
        if self._deadline is not None and not self._awaits_turn:
            in_turn = (self._turn_steps - 1) // 2
        now = rounds * self._turn_steps + in_turn
        self._done = min(
            self._peer.steps, max(self._done, now)
        )  # a peer may have to repeat a round
        return self._done

    def end_turn(self, samples: int) -> None:
        """Hand in a whole turn that was trained on so many samples, and wait for the next one."""
        self.new_steps = self._turn_steps
        self._delay = 0
        self._handover.after_turn()
        self._hand_in(samples=samples)

    def wait(self) -> None:
        """End the training, and answer the learner until the job is finished."""
        if self.end_training():
            while not self._peer.finished and self._attachment is not None:
                if self._awaits_turn:
                    self._listen(wait=True)
                else:  # of another learner
                    self._hand_in(ends=True)

    def end_training(self) -> bool:
        """Hand in the last steps. Returns False if the job is finished, or no daemon goes on."""
        if self._attachment is None:
            return False
        if not self._attachment.facts.get("ends"):
            say(
                f"this script has ended in round {self._peer.round} of {self._peer.rounds}. The"
                " daemon is older than the script's gossipd, and waits for another script:"
                " upgrade it"
            )
            self.close()
            return False
        while self._awaits_turn:  # with a delay
            self._listen(wait=True)
            if self._peer.finished:
                return False
        if self._ranks.count > 1:  # at its exit, a process cannot count on the others
            self.new_steps = 0
        if not is_preempted(waits=True):
            say(
                f"this script has ended in round {self._peer.round} of {self._peer.rounds}. Its"
                " model is mixed until the other scripts have ended as well"
            )
        self._hand_in(ends=True)
        return True

    def close(self) -> None:
        """Leave the learner, and do not attach again."""
        self._connection.attach = None
        self._disconnect()
        forget(self._peer)
        self._handover.leave()

    def warn_if_finished(self) -> None:
        """Say once that the script trains on after the job's end."""
        if self._peer.finished and self._advises:
            self._advises = False
            say(TRAINS_ON)

    def compare_plans(self, steps: int) -> None:
        """Tell the owner at the beginning if the job ends before the script's own plan."""
        if not steps or self._peer.finished or not self._advises:
            return
        if self._deadline is not None:
            say(BY_CLOCK.format(steps))
        elif steps > (left := self._peer.steps - self.steps_done):
            say(
                f"the job ends after {left} more steps, before this script's {steps}: save the"
                " model when peer.finished is true"
            )

    # The exchange.

    def _hand_in(self, *, ends: bool = False, samples: int = 0) -> None:
        """The turn's steps are done, or the script `ends`. `samples`: as in
        `gossipd.script.protocol`."""
        if self._privately is not None:
            self._privately.check()
        if self._attachment is None:
            self._attach_again()
            return
        steps = self.new_steps
        first_loss = self.losses.first()
        loss, parts = self.losses.take()
        finite = not steps or self._ranks.all(self._handover.are_finite(self._attachment))
        figures = parts | self.figures.take()
        self._connection.tell(
            "done",
            steps=steps,
            loss=loss,
            first_loss=first_loss,
            sizes=self._handover.measure(self._attachment) if steps else None,
            figures=figures,
            finite=finite,
            ends=ends,
            samples=samples,
            share=self._rate_share.end_turn() * self._step_share.end_turn(),
            momentum=0.0 if self._momentum is None else self._momentum.beta,
        )
        self.new_steps = 0
        self._awaits_turn = True
        if steps:
            self._listen(wait=True)  # until the learner wants the weights
        if self._awaits_turn and not self._delay and not self._peer.finished and not ends:
            self._listen(wait=True)

    def _look_for_more_layers(self) -> None:
        """After an exchange: layers that the script trains by now take part from here on."""
        if self._attachment is None or not self._handover.has_grown():
            return
        if not self._attachment.facts.get("grows"):
            say("this daemon is too old to exchange layers that are unfrozen later; upgrade it")
            return
        say(
            f"layers were unfrozen: all that is trained takes part from round {self._peer.round} on"
        )
        self._disconnect()
        self._attach_again()

    def _listen(self, *, wait: bool) -> None:
        """Answer the learner's messages; `wait` for the next turn."""
        while self._attachment is not None:
            message = self._held or self._connection.next(wait=wait or self._is_paused)
            if message is None:
                self._connection.tell_steps(self.new_steps)
                return
            if not wait and self._is_early(message):
                self._held = message
                return
            self._held = None
            self._answer(message)
            if wait and message["kind"] in ("turn", "write", "undo", "finish"):
                return
        if wait:
            self._attach_again()

    def _is_early(self, message: Message) -> bool:
        """Whether a message needs a newer model, which is taken in after `delay` steps."""
        is_new = message.get("model", self.model_version) != self.model_version
        return is_new and not message["replace"] and self.new_steps < self._delay

    def _answer(self, message: Message) -> None:
        if "model" in message:
            self._take_in(message["model"], None if message["replace"] else message["changed"])
        match message["kind"]:
            case "turn":
                self._begin_turn(message)
            case "write":
                assert self._attachment is not None
                if self._deadline is not None and self._momentum is not None:
                    self._momentum.rescale(carry=message["carry"], counts=message["counts"])
                self._handover.write(self._attachment, self._turn_steps)
                has_gradient = self._handover.write_gradient(self._attachment)
                self._connection.tell("written", gradient=has_gradient)
            case "undo":
                self._handover.undo()
                self._connection.tell("undone")
            case "evaluate":
                self._connection.tell("figures", **self._peer.evaluated())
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
                self._peer.finished = True
                self._peer.reason = message["reason"]
                say(f"finished: {self._peer.reason}")
                self._disconnect()
                forget(self._peer)
            case "closed":
                self._disconnect()

    def _begin_turn(self, message: Message) -> None:
        self._peer.round = message["round"]
        self._peer.rounds = message["rounds"]
        self._peer.round_s = message.get("seconds", 0.0)
        self._turn_steps = message["steps"]
        self._delay = message["delay"]
        self._peer.steps = self._peer.rounds * self._turn_steps
        if self._peer.round == self._peer.rounds > 1 and self._advises:
            seconds = self._peer.round_s
            length = f"{seconds:g} s" if seconds else f"{self._turn_steps} more steps"
            say(
                f"the last round begins. After {length}, peer.finished"
                " is true: save your model then"
            )
        if message.get("discards") and self._optimizers is not None:
            self._optimizers.drop_momentum()
        self._begin_momentum(message.get("mu", 0.0))
        assert self._attachment is not None
        self._handover.take_correction(self._attachment, is_zero=not message.get("corrected"))
        if self._privately is not None:
            self._begin_private_turn(self._privately, message)
        if self._peer.round_s:  # after the momentum, whose hook has to see the script's own rate
            self._rate_share.begin_turn(message["share"], self._handover.exchanged())
            if self._optimizers is None:
                self._step_share.begin_turn(message["share"])
        self._start_clock()
        self._awaits_turn = False
        self._is_new_turn = True

    def _start_clock(self) -> None:
        seconds = self._peer.round_s
        self._deadline = Deadline(seconds, self._ranks) if seconds else None

    def _take_in(self, model: int, changed: Ranges | None) -> None:
        """Continue from the learner's model of this version. None: take in the whole model, and
        drop the steps since `done`."""
        if model == self.model_version or self._attachment is None:
            return
        if changed is None and self._momentum is not None:
            self._momentum.forget()
        keeps_steps = changed is not None and self.new_steps > 0
        self._handover.take_in(self._attachment, changed, keeps_steps=keeps_steps)
        self.model_version = model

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

    @property
    def _attachment(self) -> Attachment | None:
        return self._connection.attachment

    def connect(self, attachment: Attachment) -> None:
        """Begin with the learner's first turn."""
        facts = attachment.facts
        self._connection.attachment = attachment
        self.model_version = -1
        self._peer.part = facts["part"]
        self._peer.parts = facts["parts"]
        self._handover.on_attached(attachment)
        if facts["starts"]:
            self._handover.write_first(attachment)
            self._connection.tell("ready")
        self.new_steps = 0
        self.losses = Losses()
        self._awaits_turn = True
        self._is_paused = False
        self._held = None
        self._listen(wait=True)

    def _attach_again(self) -> None:
        """The connection was lost. Without a daemon, train alone until the next attempt."""
        try:
            attachment = self._connection.attach_again(patiently=self._privately is not None)
            if attachment is not None:
                self.connect(attachment)
            else:
                self.new_steps = 0
                self.losses = Losses()
                self._awaits_turn = False
                self._start_clock()
        except Refused as error:  # another job, which this script does not fit
            self._peer.finished = True
            self._peer.reason = str(error)
            say(f"finished: {error}")

    def _disconnect(self) -> None:
        self._connection.drop()
        self._handover.end_correction()
        self._rate_share.end_turn()
        self._step_share.end_turn()
        self._held = None
        self._is_paused = False
