"""Defines `Exchange`, the interface through which a round sends its model and gets those of its
neighbours. To add an exchange, write a class and list it in `round.modes`.

A round calls `before_training`, trains, and calls `average`. The exchange decides everything in
between: what it offers, what it fetches and waits for, and in how many phases. It can send its own
commands to the learner between the phases.

Every exchange keeps these rules:
- it tells its neighbours about each round, by `Announce` or `LocalPeer.send_state`. Otherwise they
  take this peer to be behind, and it is no longer their partner;
- it limits its own waiting, or says why it waits. While `average` runs, this peer reports that it
  is working;
- `average` calls `mix` exactly once, because this completes the round in the learner.

In gossip each peer has its own model, and a round that does not count still trains it. If an
exchange `is_joint`, all members have one model, and a round that does not count is discarded: the
peer returns to that model, and the round has no result and uses up none of the job's rounds.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import ClassVar, Protocol, runtime_checkable

import trio

from daemon.job.exchange.inbox import Gathered
from daemon.job.exchange.outbox import Outgoing, TakeModel
from daemon.job.processes.learner_process import Learner
from daemon.job.state.gate import AllowedMessages
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.messages import Note
from learner.job.plans import Turn
from learner.job.settings import Job
from learner.protocol.channel import Buffer
from learner.protocol.messages import Configured, LocalDone, Mixed
from overlay.transfer.data_link import Blob
from overlay.wire.messages import Want


@dataclass(frozen=True, slots=True)
class Setup:
    """What an exchange is built from."""

    local: LocalPeer
    learner: Learner
    nursery: trio.Nursery  # for transfers in the background; it ends with the learner
    run: str
    job: Job
    configured: Configured  # the learner's reply to Configure
    take_model: TakeModel
    has_plan: Callable[[], bool] = lambda: False  # by now; the job's author may tell it later


@dataclass(frozen=True, slots=True)
class Trained:
    """The result of a round's local training."""

    round: int
    message: Outgoing | None  # None if it follows the mixing (async), or stays in the learner
    local_s: float
    is_cut_off: bool  # this peer has lost its partners: it sends nothing, and repeats the round
    # Whether the run would end now. An exchange that can wait without a limit then gives up.
    is_run_over: Callable[[], bool] = lambda: False
    is_idle: bool = False  # the round has taken no step (`idle_peers`)


@dataclass(frozen=True, slots=True)
class Averaged:
    """The result of a round's mixing."""

    gathered: Gathered  # without the bytes of the messages
    mixed: Mixed  # the learner's reply
    counts: bool
    message: Outgoing | None  # in async jobs, the next message for the neighbours


class Mixer(Protocol):
    """Gives a round's messages to the learner."""

    async def __call__(self, gathered: Gathered, *, counts: bool) -> Averaged:
        """Mix them into the model. Unless the round `counts`, it is repeated with new batches.
        Raises LearnerFailed, LearnerDied."""


@runtime_checkable
class NeedsGroup(Protocol):
    """An exchange that discards a round's work unless this peer is in a group."""

    def why_wait(self) -> str:
        """Why this peer would train the next round in vain, for its owner; '' if it would not.
        `LocalPeer.changed` returns when that may have changed."""


@runtime_checkable
class SpansRounds(Protocol):
    """An exchange whose transfers may take several rounds, and are added apart from `mix`."""

    async def add_completed(self) -> tuple[str, ...]:
        """Between two rounds: add the completed exchanges to the model, and return their peers.
        Raises LearnerFailed, LearnerDied."""


@runtime_checkable
class PlansTurns(Protocol):
    """An exchange that chooses the length of each turn, and the form of its message."""

    turn: Turn | None
    """Set by `before_training`. None for an ordinary round, whose steps make its message."""

    async def encode(self, done: LocalDone) -> Buffer:
        """After the steps of a `turn`, return its message. Raises LearnerFailed, LearnerDied."""


class Exchange(Protocol):
    """The exchanges of one run."""

    # Whether neighbours are in the same round. If so, a peer that falls behind catches up.
    lockstep: ClassVar[bool]
    # Whether all members have the same model after each round, and no other one leaves a peer. A
    # peer that was away then takes one donor's model and never keeps its own, and no merge runs.
    is_joint: ClassVar[bool]
    # The streams, notes and notices that its runs send. All others are closed (`state.gate`).
    allowed_messages: ClassVar[AllowedMessages]
    epoch: int  # a digest of the participating peers, set by `before_training`

    def __init__(self, setup: Setup) -> None: ...

    @property
    def lead(self) -> int:
        """How many rounds a neighbour may be ahead before this peer counts as left behind."""

    def leaders(self) -> tuple[str, ...]:
        """Return the neighbours whose model this peer has to take before its next round.

        Only an exchange that knows more than their round numbers returns any, so they may be in
        this peer's round. The exchange calls `LocalPeer.touch` when leaders appear, also in a pause
        and after the last round."""

    def on_not_given(self, peer: str) -> None:
        """One of the `leaders` did not give a usable model. Leave it out of `leaders` for a
        while."""

    # The steps. Each may raise LearnerFailed or LearnerDied.

    async def take_up_model(self) -> None:
        """Tell a joint exchange that the learner has a model that no round of this peer has made:
        the run's first model, a donor's, or that of a new script. Before the first call, this peer
        has no model to give, and no `leaders`."""

    async def before_training(self, number: int) -> bool:
        """Begin round `number`. Returns whether the participating peers have changed since the last
        round."""

    async def average(self, trained: Trained, mix: Mixer) -> Averaged:
        """Exchange this round's messages with the neighbours, and return the result of `mix`."""

    async def finish_run(self) -> bool:
        """After the last round, complete what is open. Returns whether this changed the model."""

    # Changes at this peer, between two rounds.

    def on_model_replaced(self) -> None:
        """This peer's earlier messages no longer belong to its model."""

    def on_rounds_skipped(self, rounds: int) -> None:
        """This peer has jumped ahead by so many rounds, with its own model."""

    # Messages and requests from neighbours, at any time.

    async def provide(self, peer: str, want: Want) -> Blob:
        """The blob that a neighbour requests, also the model for a joining peer. A request
        `ahead` may wait until its blob exists. Raises FetchFailed."""

    def on_note(self, peer: str, note: Note) -> None:
        """A neighbour's message about this run. Kinds that the exchange does not use are
        ignored."""

    def on_linked(self, peer: str) -> None:
        """There is a new link to a neighbour, which may have missed messages."""

    def on_lost(self, peer: str) -> None:
        """A neighbour has left, was blocked, or is no longer a neighbour."""

    def on_restarted(self, peer: str) -> None:
        """A neighbour's learner has restarted."""
