"""Defines `Exchange`, through which a round sends its message and gets those of its partners.

To add an exchange, derive a class and list it in `daemon.job.round.modes`.

A round calls `before_training`, trains, calls `encode`, and mixes what `gathering` has collected.
The exchange decides what it offers, what it fetches and waits for, and in how many phases. It can
send its own commands to the learner between the phases.

Every exchange keeps these rules:
- it tells its neighbours about each round, by `Announce` or `LocalPeer.send_state`. Otherwise they
  take this peer to be behind, and it is no longer their partner;
- it limits its own waiting, or says why it waits. No other code notices that `gathering` hangs,
  because this peer reports that it is working meanwhile.

In plain gossip, each peer has its own model, and a round that does not count still trains that
model. If the exchange is all or nothing, such a round is discarded: the peer returns to the joint
model, and the round has no result and uses up none of the job's rounds.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Awaitable, Callable, Collection
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import ClassVar, Protocol, runtime_checkable

import trio

from daemon.job.exchange.inbox import Gathered
from daemon.job.exchange.outbox import Outgoing, TakeModel
from daemon.job.processes.learner_process import Learner
from daemon.job.state.gate import AllowedMessages
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.messages import Note
from gossipd.api.metrics import ExchangePlan
from gossipd.messages import NO_MESSAGE, Message
from gossipd.system.scratch import IN_MEMORY, Scratch
from learner.job.damping import UNKNOWN
from learner.job.plans import MAX_OWNERS, UNPLANNED, Turn
from learner.job.settings import Job
from learner.job.streaming import Leg
from learner.protocol.channel import Buffer
from learner.protocol.messages import Configured, LocalDone, Mixed
from overlay.transfer.data_link import Blob
from overlay.wire.messages import Want


@dataclass(frozen=True, slots=True)
class Setup:
    """The arguments from which an exchange is built."""

    local: LocalPeer
    learner: Learner
    nursery: trio.Nursery  # for transfers in the background; it ends with the learner
    run: str
    job: Job
    configured: Configured  # the learner's reply to Configure
    take_model: TakeModel
    scratch: Scratch = IN_MEMORY  # for passing copies of the model
    # These are functions, because the leader may announce them after the run has begun: whether the
    # run has a plan, whether a small network mixes on the complete graph, and up to which size.
    has_plan: Callable[[], bool] = lambda: False
    mixes_with_all: Callable[[], bool] = lambda: False
    max_owners: Callable[[], int] = lambda: MAX_OWNERS


@dataclass(frozen=True, slots=True)
class Trained:
    """The result of a round's local training."""

    round: int
    # None if the message stays in the learner. Also None in async jobs, which make it after mixing.
    message: Outgoing | None
    # The duration of the local training.
    local_s: float
    # True if this peer has lost its partners. It then sends nothing, and repeats the round.
    is_cut_off: bool
    # Whether the run would end now. An exchange that can wait without a limit then gives up.
    is_run_over: Callable[[], bool] = lambda: False
    is_idle: bool = False  # True if the round has taken no training step (`learner.job.lags`)
    damping: float = UNKNOWN  # for the partners (`learner.job.damping`)
    # The partner of a joint model whose influence is measured in this round, or ''.
    judged: str = ""
    # Waits for the work that runs beside the exchange. Only then may the learner's state change.
    finish_side_work: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint


@dataclass(frozen=True, slots=True)
class Averaged:
    """The result of a round's mixing."""

    gathered: Gathered  # without the bytes of the messages
    mixed: Mixed  # the learner's reply
    message: Outgoing | None  # in async jobs, the next message for the neighbours


@runtime_checkable
class NeedsGroup(Protocol):
    """An exchange that discards a round's work unless this peer is in a sum group."""

    def why_wait(self) -> str:
        """Return the reason why training the next round would be in vain, to show it to the user;
        '' if it would not be.

        The answer may have changed whenever `LocalPeer.changed` returns.
        """


@runtime_checkable
class SpansRounds(Protocol):
    """An exchange whose transfers may take several rounds, and are added apart from `mix`."""

    async def add_completed(self) -> tuple[str, ...]:
        """Between two rounds: add the completed exchanges to the model, and return their peers.
        Raises LearnerFailed, LearnerDied."""


class History:
    """What a round asks of the sliced exchange, which keeps one joint model, and brings peers to it
    by itself. The answers here are those of a peer without a history."""

    @property
    def joint_partners(self) -> tuple[str, ...]:
        """The members with which this peer makes the next joint model."""
        return ()

    @property
    def is_turn_begun(self) -> bool:
        """Whether a partner that has this peer's joint model has ended the next turn's steps."""
        return False

    @property
    def is_replaying(self) -> bool:
        """Whether this turn has no steps, and only mixes an exchange that this peer has missed."""
        return False

    @property
    def catches_up(self) -> bool:
        """Whether the exchange itself brings this peer to its partners' model and round."""
        return False

    @property
    def follows_history(self) -> bool:
        """Whether a history's joint model will replace any other model of this peer."""
        return False

    # Streaming (`learner.job.streaming`).

    @property
    def leg(self) -> Leg | None:
        """The steps before this exchange; None if they are the whole turn."""
        return None

    @property
    def ends_turn(self) -> bool:
        """After `encode`: whether this exchange is expected to be the last of its turn."""
        return True

    @property
    def is_within_turn(self) -> bool:
        """After `on_mixed`: whether the turn has a further leg."""
        return False

    async def before_leg(self, number: int) -> None:
        """Like `Exchange.before_training`, for such a leg."""


class Exchange:
    """Sends and receives the models in all rounds of one run. The defaults suit gossip without a
    plan."""

    # Whether neighbours are in the same round. If so, a peer that falls behind catches up.
    lockstep: ClassVar[bool]
    # Whether all members have the same model after each round, and no other model ever leaves a
    # peer. A peer that was away then takes the model of one neighbour and never keeps its own, and
    # the run needs no merge.
    is_all_or_nothing: ClassVar[bool] = False
    # The kinds of message that this exchange sends. `daemon.job.state.gate` allows only these, and
    # those that every job may send.
    allowed_messages: ClassVar[AllowedMessages]
    epoch = 0  # a digest of the participating peers, set by `before_training`
    history = History()

    @abstractmethod
    def __init__(self, setup: Setup) -> None: ...

    @property
    @abstractmethod
    def lead(self) -> int:
        """How many rounds a neighbour may be ahead before this peer counts as left behind."""

    @property
    def turn(self) -> Turn:
        """The current turn, which `before_training` has chosen."""
        return UNPLANNED

    @property
    def warning(self) -> Message:
        """Names the members that keep disturbing the plan."""
        return NO_MESSAGE

    # Whose model this peer has to take.

    def doubts(self, peer: str) -> bool:
        """Whether the round that this neighbour reports is implausible. This peer then jumps to
        that round only together with another neighbour's report."""
        return False

    def peers_to_follow(self) -> tuple[str, ...]:
        """Return the neighbours whose model this peer has to take before its next round.

        Neighbours that are simply in a later round need not be listed. This is for an exchange
        that has other evidence of an outdated model, so the neighbours may even be in this peer's
        round. The exchange calls `LocalPeer.touch` when such peers appear, also in a pause and
        after the last round."""
        return ()

    def on_not_given(self, peer: str) -> None:
        """Leave a peer out of `peers_to_follow` for a while, because it gave no usable model."""

    # The steps. Each may raise LearnerFailed or LearnerDied.

    async def prepare(self, last_plan: ExchangePlan | None) -> None:
        """Do slow work before this peer first reports that it is ready. `last_plan` is that of the
        run's last stored round."""

    async def take_up_model(self) -> None:
        """Tell an all-or-nothing exchange that the learner has a model that does not come from a
        round of this peer: the run's first model, a neighbour's model, or the model of a new
        script.

        Before the first call, this peer has no model to give, and no `peers_to_follow`.
        """

    @abstractmethod
    async def before_training(self, number: int) -> bool:
        """Begin round `number`. Returns whether the participating peers have changed since the last
        round."""

    def on_steps_begin(self) -> None:
        """Called right before the learner gets the command for the steps. So a task that starts
        here reaches the learner in a break of these steps."""

    async def encode(self, done: LocalDone, message: Buffer) -> Buffer:
        """Return the message to send, from the learner's reply to the turn."""
        return message

    @abstractmethod
    def gathering(self, trained: Trained) -> AbstractAsyncContextManager[Gathered]:
        """Exchange this round's messages with the neighbours. Within the block, the caller lets the
        learner mix them, and calls `on_mixed`."""

    @abstractmethod
    def on_mixed(self, trained: Trained, averaged: Averaged) -> None:
        """Take the result of the mixing."""

    @abstractmethod
    async def finish_run(self) -> bool:
        """After the last round, complete what is open. Returns whether this changed the model."""

    # Changes at this peer, between two rounds.

    @abstractmethod
    def on_model_replaced(self) -> None:
        """Discard this peer's earlier messages, because its model was replaced."""

    def on_model_fetched(self, donors: Collection[str], model: Buffer) -> None:
        """Called when the `donors`' models have replaced this peer's. `model` is one of them."""

    @abstractmethod
    def on_rounds_skipped(self, rounds: int) -> None:
        """Called when this peer has jumped ahead by `rounds` rounds, and kept its own model."""

    # Messages and requests from neighbours, at any time.

    @abstractmethod
    async def provide(self, peer: str, want: Want) -> Blob:
        """Return the blob that a neighbour requests, such as a round's message, or the model for a
        joining peer.

        If `want.ahead` is set, the request may wait until its blob exists. Raises FetchFailed.
        """

    @abstractmethod
    def on_note(self, peer: str, note: Note) -> None:
        """Handle a neighbour's note about this run. Kinds of note that the exchange does not use
        are ignored.
        """

    def on_linked(self, peer: str) -> None:
        """Called when there is a new link to a neighbour, which may have missed notes."""

    def on_lost(self, peer: str) -> None:
        """Called when a neighbour has left, was blocked, or is no longer a neighbour."""

    def on_restarted(self, peer: str) -> None:
        """Called when a neighbour's learner has restarted."""
