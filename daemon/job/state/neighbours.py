"""What the neighbours have reported about their training (`LocalPeer.view`).

Each neighbour reports its `TrainState`, and announces each round. From these reports, `View` finds
this peer's partners, its peers to follow, and its donors.

This module does no I/O, and its clock is an argument. Rules kept here:
- each peer chooses its partners once per round, and tells them. A message is mixed only if its
  sender chose the receiver, and did not continue without it. So on an undirected graph, two peers
  mix each other's messages or neither, unless a message is lost. That keeps the mixing matrix
  symmetric;
- after a lost link, a neighbour's reports stay valid for RETURN_S, so that the peers can connect
  again and go on with their transfers.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Container, Iterable
from dataclasses import dataclass, field

from daemon.job.life import State
from daemon.job.state.messages import (
    MIX,
    NOTHING,
    SLOW,
    Announce,
    Conditions,
    InHistory,
    MergeStep,
    Passed,
    Shared,
    TrainState,
)
from daemon.job.state.network_splits import leads
from daemon.job.state.waiting import SILENT_S

KEPT_ANNOUNCEMENTS = 4  # for each neighbour, the announcements of this many rounds are kept
RETURN_S = 5.0  # a dial over a slow connection takes up to 3 s
# The most earlier rounds that a neighbour can claim. This peer adds its own rounds and sends the
# sum on, which must stay below a note's limit of 2**53.
MAX_EARLIER = 2**52


class DuplicateAnnouncement(Exception):
    """A neighbour announced the same round twice."""


@dataclass(slots=True)
class Neighbour:
    """What a neighbour last reported about its training. Times are those of the `View`'s clock, in
    seconds.
    """

    state: TrainState | None = None  # None until it has reported a state
    heard_at: float = 0.0  # when it last reported its state or announced a round
    # When it announced its last round; before its first round, when it was first heard.
    announced_at: float = 0.0
    work_s: float = 0.0  # the time between its last two announcements
    # Its last announcements, by round.
    announced: dict[int, Announce] = field(default_factory=dict)
    passed: set[int] = field(default_factory=set)  # rounds that it continued without this peer
    # The last round in which this peer chose it as a partner, and was not chosen by it.
    unreturned_round: int = -1
    slow: bool = False  # it finds the connection to this peer too slow for a round
    # When these reports expire; infinity while the link is up.
    valid_until: float = math.inf
    shared: Shared | None = None  # its metrics, if its owner shares them
    merging: MergeStep | None = None  # its last step in the merge
    conditions: Conditions | None = None  # its last ones, in a job with a plan
    history: InHistory | None = None  # its last status in a sliced exchange
    # Whether it may repeat its last announcement, because the link is new.
    may_repeat: bool = False

    @property
    def is_linked(self) -> bool:
        """Whether its link is up."""
        return self.valid_until == math.inf

    def is_in_run(self, run: str) -> bool:
        """Whether its last reported state belongs to this run."""
        return self.state is not None and self.state.run == run

    def progress(self, run: str) -> int:
        """Return a lower bound of the rounds that the neighbour has completed; −1 if it is in
        another run.
        """
        if self.state is None or self.state.run != run:
            return -1
        # A neighbour that announces round n has completed round n - 1. That can be newer than its
        # last state.
        return max(self.state.round, max(self.announced, default=0) - 1)

    @property
    def earlier(self) -> int:
        """The number of rounds in which earlier runs trained its model."""
        # `trained` counts the rounds of all runs, and `round` only those of this run.
        reported = 0 if self.state is None else self.state.trained - self.state.round
        return min(max(0, reported), MAX_EARLIER)


class View:
    """What all neighbours reported about their training."""

    def __init__(
        self,
        is_blocked: Callable[[str], bool] = lambda peer: False,
        clock: Callable[[], float] = lambda: 0.0,
    ) -> None:
        """Reports of peers that the owner has blocked are kept, because a block can be removed. But
        no method returns them.
        """
        self.is_blocked = is_blocked
        self._clock = clock
        self._reports: dict[str, Neighbour] = {}

    @property
    def _neighbours(self) -> dict[str, Neighbour]:
        """The reports that have not expired, of the neighbours that are not blocked."""
        return {
            peer: report
            for peer in self._reports
            if (report := self._valid_report(peer)) is not None
        }

    def _valid_report(self, peer: str) -> Neighbour | None:
        report = self._reports.get(peer)
        if report is None or self.is_blocked(peer):
            return None
        # `_is_valid` checks this too. Checking it here saves two calls on a hot path.
        is_linked = report.valid_until == math.inf
        return report if is_linked or self._is_valid(report) else None

    def _is_valid(self, report: Neighbour) -> bool:
        return report.is_linked or self._clock() < report.valid_until

    def on_state(self, peer: str, state: TrainState, now: float = 0.0) -> bool:
        """Record a neighbour's state. Returns whether its learner has restarted, which makes its
        earlier reports invalid.
        """
        neighbour = self._reports.setdefault(peer, Neighbour())
        if not self._is_valid(neighbour):
            neighbour = Neighbour()
            self._reports[peer] = neighbour
        neighbour.valid_until = math.inf
        has_restarted = not neighbour.is_in_run(state.run) or state.life is State.STARTING
        if has_restarted:
            neighbour = Neighbour(announced_at=now)
            self._reports[peer] = neighbour
        neighbour.state = state
        neighbour.heard_at = now
        return has_restarted

    def on_announce(self, peer: str, note: Announce, now: float = 0.0) -> bool:
        """Record a neighbour's announcement of a round. Returns False if it belongs to another run.
        Raises DuplicateAnnouncement, except for one identical repetition over a new link.
        """
        neighbour = self._reports.setdefault(peer, Neighbour())
        if not neighbour.is_in_run(note.run):
            return False
        if neighbour.may_repeat and note == neighbour.announced.get(note.round):
            neighbour.may_repeat = False
            return True
        if note.round in neighbour.announced:
            raise DuplicateAnnouncement(f"round {note.round} announced again")
        neighbour.announced[note.round] = note
        neighbour.slow = note.pair == SLOW
        neighbour.heard_at = now
        neighbour.work_s = now - neighbour.announced_at
        neighbour.announced_at = now
        for old in sorted(neighbour.announced)[:-KEPT_ANNOUNCEMENTS]:
            del neighbour.announced[old]
        return True

    def on_passed(self, peer: str, note: Passed) -> None:
        """Record that a neighbour continued without this peer's message of a round."""
        neighbour = self._reports.get(peer)
        if neighbour is not None and neighbour.is_in_run(note.run):
            neighbour.passed.add(note.round)
            neighbour.passed = set(sorted(neighbour.passed)[-KEPT_ANNOUNCEMENTS:])
            neighbour.slow = neighbour.slow or note.slow

    def on_conditions(self, peer: str, note: Conditions) -> None:
        neighbour = self._reports.get(peer)
        if neighbour is not None and neighbour.is_in_run(note.run):
            neighbour.conditions = note

    def conditions(self, peer: str) -> Conditions | None:
        """The last conditions that a neighbour has sent."""
        neighbour = self._valid_report(peer)
        return None if neighbour is None else neighbour.conditions

    def on_history(self, peer: str, note: InHistory) -> None:
        neighbour = self._reports.get(peer)
        if neighbour is not None and neighbour.is_in_run(note.run):
            neighbour.history = note
            if note.status.is_open or note.status.is_downloading:
                neighbour.slow = False  # it tries the connection again
                neighbour.conditions = None  # it will not announce their round

    def history(self, peer: str) -> InHistory | None:
        """The last status that a neighbour has sent about a sliced exchange."""
        neighbour = self._valid_report(peer)
        return None if neighbour is None else neighbour.history

    def blocked_by_others(self) -> set[str]:
        """Return the beginnings of the ids that any neighbour has blocked."""
        blocked: set[str] = set()
        for peer in self.states():
            if (note := self.history(peer)) is not None:
                blocked.update(note.blocked)
        return blocked

    def skips_planned_round(self, peer: str, note: Announce) -> bool:
        """Whether `note` skips a round for which the neighbour has sent its conditions, and which
        it has neither announced nor completed."""
        planned = self.conditions(peer)
        if planned is None or planned.run != note.run or self.announced(peer, planned.round):
            return False
        return self.round_of(peer) < planned.round < note.round

    def on_missing(self, peer: str, number: int) -> None:
        """Record that a partner's message of round `number` is missing. If that partner has not
        chosen this peer, this sets its `unreturned_round`, which `peers_to_follow` uses.
        """
        note = self.announced(peer, number)
        neighbour = self._valid_report(peer)
        if neighbour is not None and (note is None or note.pair == NOTHING):
            neighbour.unreturned_round = number

    def on_merging(self, peer: str, note: MergeStep) -> None:
        neighbour = self._reports.get(peer)
        if neighbour is not None and neighbour.is_in_run(note.run):
            neighbour.merging = note

    def merging(self, peer: str) -> MergeStep | None:
        """The last model that a neighbour has offered in the merge."""
        neighbour = self._valid_report(peer)
        return None if neighbour is None else neighbour.merging

    def on_shared(self, peer: str, note: Shared) -> None:
        neighbour = self._reports.get(peer)
        if neighbour is not None and neighbour.is_in_run(note.run):
            neighbour.shared = note

    def shared(self, peer: str) -> dict[str, float | None]:
        """A neighbour's accuracy and loss; None if it does not tell them."""
        neighbour = self._valid_report(peer)
        note = neighbour.shared if neighbour is not None else None
        return {"accuracy": note.accuracy if note else None, "loss": note.loss if note else None}

    def has_passed(self, peer: str, number: int) -> bool:
        """Whether a neighbour continued without this peer's message of round `number`."""
        neighbour = self._valid_report(peer)
        return neighbour is not None and number in neighbour.passed

    def is_slow(self, peer: str) -> bool:
        """Whether a neighbour finds the connection to this peer too slow for a round."""
        neighbour = self._valid_report(peer)
        return neighbour is not None and neighbour.slow

    def heard_at(self, peer: str) -> float:
        """When a neighbour last reported its state or announced a round."""
        neighbour = self._valid_report(peer)
        return neighbour.heard_at if neighbour is not None else 0.0

    def on_linked(self, peer: str) -> None:
        """Record a new link to a neighbour. The neighbour will repeat its last announcement."""
        if peer in self._reports:
            self._reports[peer].may_repeat = True

    def on_lost(self, peer: str) -> None:
        """Let the reports of a live neighbour expire after RETURN_S, because its link was lost."""
        if peer in self._reports:
            self._reports[peer].valid_until = self._clock() + RETURN_S

    def lost_for_s(self, peer: str) -> float:
        """How long a neighbour has had no link, 0 if it has one."""
        neighbour = self._valid_report(peer)
        if neighbour is None or neighbour.is_linked:
            return 0.0
        return self._clock() - (neighbour.valid_until - RETURN_S)

    def forget(self, peer: str) -> None:
        """A neighbour has left or is no longer one: delete its reports."""
        self._reports.pop(peer, None)

    def state(self, peer: str) -> TrainState | None:
        """The state that a neighbour last reported."""
        neighbour = self._valid_report(peer)
        return neighbour.state if neighbour is not None else None

    def round_of(self, peer: str) -> int:
        """The number of rounds that a neighbour has completed at least, 0 if unknown."""
        neighbour = self._valid_report(peer)
        if neighbour is None or neighbour.state is None:
            return 0
        return max(0, neighbour.progress(neighbour.state.run))

    def is_ready(self, peer: str) -> bool:
        """Whether a neighbour trains, or would train if enough peers were present."""
        state = self.state(peer)
        return state is not None and state.life.is_ready

    def states(self) -> dict[str, TrainState]:
        """The last reported state of every neighbour."""
        return {
            peer: neighbour.state
            for peer, neighbour in sorted(self._neighbours.items())
            if neighbour.state is not None
        }

    def offers(self, peer: str, number: int) -> bool:
        """Whether a neighbour's message of round `number` is available for this peer to mix."""
        note = self.announced(peer, number)
        neighbour = self._valid_report(peer)
        return (
            note is not None
            and note.pair == MIX
            and neighbour is not None
            and number not in neighbour.passed
        )

    def epoch(self, peer: str, number: int) -> int | None:
        """Return the digest of the participating peers that a neighbour announced for a round; None
        if it has not announced the round.
        """
        note = self.announced(peer, number)
        return note.epoch if note is not None else None

    def announced(self, peer: str, number: int) -> Announce | None:
        """A neighbour's announcement of a round, None if there is none."""
        neighbour = self._valid_report(peer)
        return neighbour.announced.get(number) if neighbour is not None else None

    def last_announced(self, peer: str) -> int:
        """The newest round that a neighbour has announced, or 0."""
        neighbour = self._valid_report(peer)
        return max(neighbour.announced, default=0) if neighbour else 0

    def has_announced(self, peer: str) -> bool:
        """Whether a neighbour has announced any round since its learner started."""
        neighbour = self._valid_report(peer)
        return neighbour is not None and bool(neighbour.announced)

    def early_s(self, partners: Collection[str], number: int, now: float) -> float:
        """How long ago more than half of the partners had announced a round, 0 if they have not."""
        since_s = [
            now - neighbour.announced_at
            for peer in partners
            if (neighbour := self._valid_report(peer)) is not None
            and max(neighbour.announced, default=0) == number
        ]
        # Example: of 3 partners, two announced 5 s and 2 s ago. The result is 2 s.
        half = len(partners) // 2
        return sorted(since_s, reverse=True)[half] if len(since_s) > half else 0.0

    def work_s(self, peer: str) -> float:
        """How long a neighbour needs for a round, or has worked on this one so far; 0 if it is
        silent."""
        neighbour = self._valid_report(peer)
        now = self._clock()
        if neighbour is None or now > neighbour.heard_at + SILENT_S:
            return 0.0
        return max(neighbour.work_s, now - neighbour.announced_at)

    def progress(self, run: str, *, max_byzantine: int = 0) -> int:
        """The highest number of rounds that a neighbour of this run has completed, −1 without
        neighbours. The `max_byzantine` highest reports may be false and are ignored."""
        reported = sorted(
            (neighbour.progress(run) for neighbour in self._neighbours.values()), reverse=True
        )
        return reported[max_byzantine] if len(reported) > max_byzantine else -1

    def earlier(self, peer: str) -> int:
        """The number of rounds in which earlier runs trained a neighbour's model."""
        neighbour = self._valid_report(peer)
        return 0 if neighbour is None else neighbour.earlier

    def training(self, peer: str) -> int:
        """A lower bound of the training in a neighbour's model; 0 if it has told none."""
        neighbour = self._valid_report(peer)
        if neighbour is None or neighbour.state is None:
            return 0
        # As with its round, an announcement can be newer than its last state.
        announced = (note.training for note in neighbour.announced.values())
        return max([neighbour.state.training, *announced])

    def is_loading(self, run: str) -> bool:
        """Whether a neighbour of this run is loading a trained model."""
        return any(
            state.run == run and state.life is State.STARTING and state.trained
            for state in self.states().values()
        )

    def partners(
        self,
        own_state: TrainState,
        linked: Iterable[str],
        *,
        lead: float,
        left_out: Container[str] = (),
    ) -> tuple[str, ...]:
        """Return the partners for the round after `own_state.round`.

        They are the `linked` peers that train the same run with a compatible model, and have
        announced that round or are at most `lead` rounds ahead or behind (`tolerated_lead`;
        infinity in async mode). `left_out` lists the neighbours that this peer did not choose in
        its last round.
        """
        return tuple(
            peer
            for peer in sorted(linked)
            if (state := self.state(peer)) is not None
            and state.run == own_state.run
            and own_state.fits(state)
            and self._takes_part(peer, own_state, lead, was_left_out=peer in left_out)
        )

    def finished(self, own_state: TrainState, linked: Iterable[str]) -> tuple[str, ...]:
        """The `linked` peers that have finished the same run with a compatible model."""
        return tuple(
            peer
            for peer in sorted(linked)
            if (state := self.state(peer)) is not None
            and state.run == own_state.run
            and state.life.is_finished
            and own_state.fits(state)
        )

    def prepare_otherwise(self, own_state: TrainState) -> dict[str, int]:
        """Return the neighbours of this run whose preparation is incompatible, each with its
        version. Their models are not mixed.
        """
        return {
            peer: state.preparation
            for peer, state in self.states().items()
            if state.run == own_state.run and not own_state.prepares_like(state)
        }

    def _takes_part(
        self, peer: str, own_state: TrainState, lead: float, *, was_left_out: bool
    ) -> bool:
        neighbour = self._reports[peer]
        assert neighbour.state is not None
        if own_state.round + 1 in neighbour.announced:
            return True
        if not neighbour.state.life.is_active or neighbour.merging is not None:
            return False
        rounds_behind = own_state.round - neighbour.progress(own_state.run)
        last_announcement = neighbour.announced.get(max(neighbour.announced, default=0))
        # Choose a neighbour again if it is just one round too far behind, and still chooses this
        # peer. Such a neighbour does not see that it is behind, so it will not jump ahead. If both
        # wait for a common partner, their distance could otherwise stay for the rest of the run.
        if (
            was_left_out
            and rounds_behind == lead + 1
            and last_announcement is not None
            and last_announcement.pair == MIX
        ):
            return True
        return abs(rounds_behind) <= lead

    def may_announce(self, peer: str, run: str, number: int) -> bool:
        """Whether a neighbour is still training in a round, and may yet announce it."""
        neighbour = self._valid_report(peer)
        if neighbour is None or number in neighbour.announced or number in neighbour.passed:
            return False
        state = neighbour.state
        is_active = state is not None and state.run == run and state.life.is_active
        return is_active and neighbour.merging is None and neighbour.progress(run) < number

    def peers_to_follow(self, own_state: TrainState, *, lead: float, rounds: int) -> dict[str, int]:
        """Return the peers to follow, each with its round. `rounds` is the job's total number.

        These are the neighbours that are more than `lead` rounds ahead. One exception, after a
        network split: a small group that is far ahead follows the large group (`leads`).
        """
        peers_to_follow = {}
        for peer, neighbour in sorted(self._neighbours.items()):
            state = neighbour.state
            round = neighbour.progress(own_state.run)
            if state is None or state.run != own_state.run or not own_state.fits(state):
                continue
            if not state.life.gives_model:
                continue
            is_untrained = round + neighbour.earlier == 0
            if not neighbour.is_linked or is_untrained or _has_run_ahead_alone(state):
                continue
            # A neighbour that is ahead, and did not choose this peer in this peer's last round,
            # does not wait for this peer. So it will complete its announced round. Count that round
            # too, or an equally fast peer would never catch up with it.
            is_ahead = round > own_state.round
            will_complete_round = is_ahead and neighbour.unreturned_round == own_state.round
            expected_round = round + 1 if will_complete_round else round
            # `company` is the size of a peer's side of a network split.
            if leads(
                expected_round,
                state.company,
                my_round=own_state.round,
                my_size=own_state.company,
                lead=lead,
                rounds=rounds,
            ):
                peers_to_follow[peer] = round
        return peers_to_follow

    def donors(
        self, own_state: TrainState, min_round: int, *, trained: bool = True
    ) -> tuple[str, ...]:
        """Return the neighbours that have completed `min_round` rounds, and can give a model that
        is compatible with this peer's. If `trained` is true, the model must have been trained, in
        this run or in an earlier run.
        """
        min_trained = 1 if trained else 0
        return tuple(
            peer
            for peer, neighbour in sorted(self._neighbours.items())
            if neighbour.state is not None
            and neighbour.state.life.gives_model
            and own_state.fits(neighbour.state)
            and (progress := neighbour.progress(own_state.run)) >= min_round
            and progress + neighbour.earlier >= min_trained
        )


def _has_run_ahead_alone(state: TrainState) -> bool:
    """Whether a peer has finished without partners, and does not know the size of its group
    (`company`), as after a restart. Its round number says nothing about the others."""
    return not state.company and state.life is State.FINISHED_ALONE


def tolerated_lead(period: int) -> int:
    """How many rounds a neighbour may be ahead before this peer counts as left behind.

    Partners wait for each other. If the graph changes from round to round, two neighbours may be
    partners only once in a `period`, and so drift that many rounds apart. The lead stays below
    KEPT_ANNOUNCEMENTS, so that a leading neighbour's announcement of this peer's round is not lost.
    """
    return min(period, KEPT_ANNOUNCEMENTS - 1)
