"""Computes the best model from the voters' ballots, without I/O.

Theory of operation. A voter *holds* each candidate as a file until it is beaten for good. It scores
every candidate that another voter holds. Usually it has had that model itself, up to rounding.
Otherwise it fetches the file: after a late start, an absence, or on a graph where the models
differ. A candidate is *closed* when all voters that still train have answered for it.

Rules kept here:
- a round in which an awaited voter was present, but which it has not evaluated, is *skipped*: it is
  no candidate. So no file travels between voters with the same joint models, whatever their
  schedules do. A candidate that was closed once is never skipped, because its rivals may be gone;
- two candidates are compared only by the voters that have scored both, weighted by their records;
- a candidate is beaten for good only by one that all its scorers have scored. So the best model
  from before an owner was lost stays, and is compared again if that owner returns;
- a voter that cannot store a candidate still answers for it, and the others hold the file;
- of equal scores, the earlier candidate wins;
- the first voter that has all answers gives the verdict, and the others copy it. A verdict for
  which more voters have waited prevails, so one that was given alone binds no group;
- if training goes on after a verdict, the chosen model is a candidate again.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass
from typing import Annotated

import msgspec
from msgspec.structs import replace

from daemon.job.monitors.evaluations import MAX_PLAIN, MAX_TIME_FRACTION, WITH_COMPARISONS
from daemon.job.state import topics
from daemon.job.state.notice_values import MAX_NAME_LENGTH, json_codec
from learner.job.sizes import MAX_RECORDS
from learner.metadata.model_figures import comparable

MAX_ENTRIES = 64  # in a ballot. Overflow rule: the oldest that it does not hold are left out
MAX_OWNERS = 200  # in a verdict
MAX_EVERY = 1 << 30
# Sketches of one model differ by less than this after rounding in float32, which is 1e-7 for each
# operation. A round of fine-tuning can change a model by as little as 1e-5.
MAX_SKETCH_DISTANCE = 2e-6
NO_SKETCH = (0.0,) * 4  # of a file that the voter has yet to score

Sha256 = Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{64}\Z")]  # it is also a file's name


class Place(msgspec.Struct, frozen=True, order=True, array_like=True):
    """When a candidate was made. The final model follows the model of its last round."""

    round: Annotated[int, msgspec.Meta(ge=0, le=MAX_EVERY)]
    is_final: bool = False

    @property
    def key(self) -> str:
        """The name under which the script keeps the candidate's personal tensors."""
        return f"{self.round} final" if self.is_final else str(self.round)


class Entry(msgspec.Struct, frozen=True, array_like=True):
    """A voter's answer for a candidate. `score` is None if it has none that it may show.
    `was_closed` is true once the voter has seen the candidate closed."""

    place: Place
    sha256: Sha256
    sketch: Annotated[tuple[float, ...], msgspec.Meta(min_length=4, max_length=4)]
    score: float | None
    is_held: bool = True
    was_closed: bool = False

    def is_same_model(self, other: Entry) -> bool:
        is_near = math.dist(self.sketch, other.sketch) <= MAX_SKETCH_DISTANCE
        return is_near or self.sha256 == other.sha256


class Verdict(msgspec.Struct, frozen=True):
    """A chosen candidate. `score` is the mean of the `owners`, which are ids. `voters` have waited
    for this verdict; it is 0 for a choice that is not final."""

    place: Place
    sha256: Sha256
    score: float
    owners: Annotated[tuple[str, ...], msgspec.Meta(max_length=MAX_OWNERS)]
    voters: int = 0

    def is_same_choice(self, other: Verdict | None) -> bool:
        """Whether both give the same file of the best model."""
        return other is not None and replace(other, voters=self.voters) == self


class Ballot(msgspec.Struct, frozen=True):
    """A voter's notice.

    - `by`: the metric, after "+" if higher is better, else after "-";
    - `layout`: the digest of the model's tensors;
    - `records`: the weight of its scores;
    - `every`: the rounds between two candidates that keep its evaluations within their time;
    - `first_round`, `last_round`: the latest rounds in which it was present without a gap;
    - `has_ended`: whether it has done its rounds, and offered its final model;
    - `verdict`: the verdict, once it holds that model, or has failed to store it;
    - `closed`: how many of its entries it has seen closed.
    """

    by: Annotated[str, msgspec.Meta(pattern=r"\A[+-].", max_length=1 + MAX_NAME_LENGTH)]
    layout: str
    records: Annotated[int, msgspec.Meta(ge=1, le=MAX_RECORDS)] = 1
    every: Annotated[int, msgspec.Meta(ge=1, le=MAX_EVERY)] = 1
    entries: Annotated[tuple[Entry, ...], msgspec.Meta(max_length=MAX_ENTRIES)] = ()
    first_round: int = 1
    last_round: int = 0
    has_ended: bool = False
    verdict: Verdict | None = None
    closed: int = 0

    def entry_at(self, place: Place) -> Entry | None:
        return next((entry for entry in self.entries if entry.place == place), None)

    def has_skipped(self, place: Place) -> bool:
        was_present = self.first_round <= place.round <= self.last_round
        return was_present and not place.is_final and self.entry_at(place) is None

    def held_files(self) -> set[str]:
        """Return the SHA-256 of each model that this voter can give."""
        files = {entry.sha256 for entry in self.entries if entry.is_held}
        return files if self.verdict is None else files | {self.verdict.sha256}

    def reopened(self, voter: str) -> Ballot:
        """Return `voter`'s ballot for further rounds, with the chosen model as a candidate."""
        if (verdict := self.verdict) is None:
            return replace(self, has_ended=False)
        answer = self.entry_at(verdict.place)
        # The voter came after the verdict, or an earlier release has dropped its answer.
        if answer is None or voter not in verdict.owners:
            answer = Entry(verdict.place, verdict.sha256, NO_SKETCH, None)
        chosen = replace(answer, sha256=verdict.sha256, is_held=True, was_closed=True)
        entries = (*(entry for entry in self.entries if entry.place != verdict.place), chosen)
        return replace(self, entries=entries[-MAX_ENTRIES:], has_ended=False, verdict=None)


BALLOT = topics.BALLOT.with_codec(json_codec(Ballot))


@dataclass(frozen=True, slots=True)
class Candidate:
    """A candidate that a live voter holds.

    - `sha256`: of the copy that all export. The voters' own copies may differ by rounding;
    - `answers`: by voter, its score or None.
    """

    place: Place
    sha256: str
    answers: Mapping[str, float | None]

    @property
    def scorers(self) -> set[str]:
        return {voter for voter, score in self.answers.items() if score is not None}


class Tally:
    """The ballots of one moment, all for the same metric and layout."""

    def __init__(self, ballots: Mapping[str, Ballot], *, live: Set[str], awaited: Set[str]) -> None:
        """`live` members can give their files. The answers of `awaited` members are waited for."""
        self.ballots = ballots
        self.awaited = ballots.keys() & awaited
        # The awaited voters that have no verdict yet. Only they still score candidates.
        self.undecided = {voter for voter in self.awaited if ballots[voter].verdict is None}
        self._live = live
        by_place: dict[Place, dict[str, Entry]] = {}
        for voter, ballot in ballots.items():
            for entry in ballot.entries:
                by_place.setdefault(entry.place, {})[voter] = entry
        self.skipped = {
            place
            for place, entries in by_place.items()
            if any(ballots[voter].has_skipped(place) for voter in self.undecided)
            and not any(entry.was_closed for entry in entries.values())
        }
        places = sorted(by_place.keys() - self.skipped)
        candidates = (self._candidate_of(by_place[place]) for place in places)
        self.candidates = [candidate for candidate in candidates if candidate is not None]

    def _candidate_of(self, entries: Mapping[str, Entry]) -> Candidate | None:
        """Of different models of one place, take the one that most voters have."""
        copies = [
            entry for voter, entry in entries.items() if entry.is_held and voter in self._live
        ]
        if not copies:
            return None
        chosen = min(
            copies, key=lambda copy: (-sum(map(copy.is_same_model, entries.values())), copy.sha256)
        )
        answers = {
            voter: entry.score for voter, entry in entries.items() if chosen.is_same_model(entry)
        }
        return Candidate(chosen.place, chosen.sha256, answers)

    @property
    def every(self) -> int:
        """The rounds between two candidates, which the slowest evaluation decides."""
        return max((self.ballots[voter].every for voter in self.undecided), default=1)

    def may_come(self, place: Place) -> bool:
        """Whether an undecided voter has yet to reach a place, and so may still offer its model."""
        ballots = (self.ballots[voter] for voter in self.undecided)
        return any(
            not ballot.has_ended and (place.is_final or ballot.last_round < place.round)
            for ballot in ballots
        )

    def is_closed(self, candidate: Candidate) -> bool:
        return self.undecided <= candidate.answers.keys()

    def newest_closed(self) -> Place | None:
        return max((one.place for one in self.candidates if self.is_closed(one)), default=None)

    def best(self) -> Candidate | None:
        """Return the best candidate up to the newest closed one; None if none has a score."""
        newest = self.newest_closed()
        best = None
        for candidate in self.candidates:
            is_considered = newest is not None and candidate.place <= newest and candidate.scorers
            if is_considered and (best is None or self._beats(candidate, best)):
                best = candidate
        return best

    def is_beaten_for_good(self, candidate: Candidate, *, holder: str) -> bool:
        """Whether a closed candidate has lost against one that `holder` holds."""
        held = {entry.place for entry in self.ballots[holder].entries if entry.is_held}
        return self.is_closed(candidate) and any(
            rival.place in held - {candidate.place}
            and self.is_closed(rival)
            and candidate.scorers <= rival.scorers
            and self._beats(rival, candidate)
            for rival in self.candidates
        )

    def _beats(self, first: Candidate, second: Candidate) -> bool:
        common = first.scorers & second.scorers
        if not common:  # a score is better than none, and a later owner's than an earlier owner's
            return (bool(first.scorers), first.place) > (bool(second.scorers), second.place)
        gain = comparable(self.mean(first, common)) - comparable(self.mean(second, common))
        if gain == 0:
            return first.place < second.place
        is_higher_better = self.ballots[min(common)].by.startswith("+")
        return (gain > 0) == is_higher_better

    def mean(self, candidate: Candidate, voters: Iterable[str]) -> float:
        """Average some voters' scores of a candidate, weighted by their records."""
        pairs = [(candidate.answers[voter] or 0.0, self.ballots[voter].records) for voter in voters]
        total = sum(records for _, records in pairs)
        # `fsum` makes the result independent of the voters' order.
        return math.fsum(score * (records / total) for score, records in pairs)

    def as_verdict(self, candidate: Candidate, *, voters: int = 0) -> Verdict:
        owners = sorted(candidate.scorers)
        score = self.mean(candidate, owners)
        return Verdict(candidate.place, candidate.sha256, score, tuple(owners[:MAX_OWNERS]), voters)

    @property
    def is_complete(self) -> bool:
        """Whether all undecided voters have ended, and have answered for every candidate."""
        have_ended = all(self.ballots[voter].has_ended for voter in self.undecided)
        return have_ended and all(map(self.is_closed, self.candidates))

    def verdict(self) -> Verdict | None:
        """Return the verdict that prevails or is due; None while there is none."""
        given = [
            ballot.verdict
            for voter, ballot in self.ballots.items()
            if ballot.verdict is not None and voter in self._live
        ]
        prevailing = max(given, key=_rank, default=None)
        voters = len(self.undecided)
        if prevailing is not None and prevailing.voters >= voters:
            return prevailing
        if not self.is_complete:
            return None
        best = self.best()
        return None if best is None else self.as_verdict(best, voters=voters)

    def copy_of(self, candidate: Candidate) -> Entry:
        """Return an entry with the candidate's file."""
        entries = (ballot.entry_at(candidate.place) for ballot in self.ballots.values())
        return next(entry for entry in entries if entry and entry.sha256 == candidate.sha256)

    def donors(self, sha256: str) -> list[str]:
        """List the live voters that hold a file."""
        holders = (voter for voter, ballot in self.ballots.items() if sha256 in ballot.held_files())
        return sorted(voter for voter in holders if voter in self._live)


def _rank(verdict: Verdict) -> tuple[object, ...]:
    return verdict.voters, len(verdict.owners), verdict.place, verdict.sha256, verdict.score


def rounds_between(cost_s: float, round_s: float) -> int:
    """Return after how many rounds of `round_s` the next candidate may come, if one costs `cost_s`.

    It is a power of two. So voters that know different numbers for a moment still share the rounds
    of the larger one.
    """
    # Now and then, an evaluation also judges a partner.
    cost_s *= (MAX_PLAIN + WITH_COMPARISONS) / (MAX_PLAIN + 1)
    rounds = cost_s / (MAX_TIME_FRACTION * round_s) if round_s > 0 else 1.0
    return min(MAX_EVERY, 1 << math.ceil(math.log2(max(1.0, rounds))))
