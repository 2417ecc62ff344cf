"""Writes this peer's ballot, with only those scores that its owner's rules let it show.

The ballot is a stored notice, and the choice has no other state. So it survives a restart.

Rules kept here:
- the script's argument `best` is its owner's consent to show that one metric, of joint models only;
- the threshold for small cells applies as to a run's final scores (`daemon.job.scripts.scores`);
- with secure aggregation, the number of records is rounded, as that of the training records is;
- if the number of records changes, the earlier scores are of other data, and are taken back;
- they are also taken back if the script scores other weights. An average may equal the model during
  its warm-up, and the best model must not be chosen among those first rounds alone;
- an owner that withdraws from the job takes its ballot back (`daemon.job.posting.withdrawals`).
"""

from __future__ import annotations

from collections.abc import Container
from typing import Any

from msgspec.structs import replace

from daemon.job.best.ballots import BALLOT, MAX_ENTRIES, Ballot, Entry, Place
from daemon.job.posting.notices import Notices
from daemon.job.scripts.scores import remember_shown, why_not_shown
from daemon.job.state.local_peer import LocalPeer
from gossipd.tasks.withholding import SETTING
from learner.job.settings import Job
from learner.job.sizes import MAX_RECORDS, about
from learner.protocol.messages import CandidateScored

UNKNOWN_COUNT = (
    f"the number of its records is not known to be {{}} or more ({SETTING}). Let `evaluate` return"
    ' it too, as in {{"{}": …, "records": 500}}'
)
NO_WEIGHT = (
    "gossipd cannot count the records of your evaluation, so your score counts as one record. Let"
    ' `evaluate` return their number too, as in {{"{}": …, "records": 500}}'
)


class OwnBallot:
    """This peer's ballot in one run. `value` is None unless its script has the argument `best`."""

    def __init__(
        self, local: LocalPeer, notices: Notices, job: Job, *, run: str, layout: str
    ) -> None:
        self._local = local
        self._notices = notices
        self._job = job
        self._run = run
        self._layout = layout
        stored = notices.read(BALLOT, run).get(local.overlay.my_id)
        # After a script has unfrozen further layers, the earlier candidates no longer fit.
        self.value = stored if stored is None or stored.layout == layout else self._new(stored.by)
        self.warning = ""
        """What the owner has to know about the last score, or ''."""
        self.scores_other_weights = False
        """Whether the script has scored other weights in place of the last candidate."""

    def _new(self, by: str) -> Ballot:
        return Ballot(by, self._layout)

    def begin(self, by: str) -> None:
        """Begin anew with another metric. '' withdraws the ballot."""
        self.value = self._new(by) if by else None

    def reopen(self) -> None:
        """Take back the end and the verdict, because this peer trains again."""
        assert self.value is not None
        self.value = self.value.reopened(self._local.overlay.my_id)

    def change(self, **fields: Any) -> None:
        assert self.value is not None
        self.value = replace(self.value, **fields)

    def publish(self) -> None:
        # The run goes on for a moment after a withdrawal.
        has_withdrawn = self._local.overlay.my_id in self._local.progress.withdrawals
        shown = None if has_withdrawn else self.value
        self._notices.publish(BALLOT, shown, run=self._run, at_once=True)

    def enter(self, place: Place, scored: CandidateScored) -> bool:
        """Add the answer for a candidate. Returns whether it has a score."""
        assert self.value is not None
        entries = [entry for entry in self.value.entries if entry.place != place]
        score = scored.score if scored.score is not None and self._may_show(scored) else None
        records = self.value.records if score is None else self._weight_of(scored)
        self.scores_other_weights = scored.is_of_other_weights
        if records != self.value.records or scored.is_of_other_weights:
            entries = [replace(entry, score=None) for entry in entries]
        earlier = self.value.entry_at(place)
        was_closed = earlier is not None and earlier.was_closed
        is_held = not scored.why_unwritten
        entries.append(Entry(place, scored.sha256, scored.sketch, score, is_held, was_closed))
        entries.sort(key=lambda entry: (entry.is_held, entry.place))
        self.change(records=records, entries=tuple(entries[-MAX_ENTRIES:]))
        return score is not None

    def note_presence(self, round: int, *, span: int) -> None:
        """Note that this peer has completed `round`, and was present in the last `span` rounds."""
        assert self.value is not None
        has_gap = not round - span <= self.value.last_round <= round
        if has_gap or not span:
            self.change(first_round=round - span + 1)
        self.change(last_round=round)

    def note_closed(self, places: Container[Place]) -> None:
        assert self.value is not None
        before = self.value.entries
        entries = tuple(
            replace(entry, was_closed=True) if entry.place in places else entry for entry in before
        )
        newly_closed = sum(entry.place in places and not entry.was_closed for entry in before)
        self.change(entries=entries, closed=self.value.closed + newly_closed)

    def let_go(self, dropped: Container[Place], *, still_needed: Container[Place]) -> None:
        """Stop holding the `dropped` candidates. Keep the scores that are `still_needed`."""
        assert self.value is not None
        entries = (
            replace(entry, is_held=False) if entry.place in dropped else entry
            for entry in self.value.entries
        )
        self.change(
            entries=tuple(one for one in entries if one.is_held or one.place in still_needed)
        )

    def _weight_of(self, scored: CandidateScored) -> int:
        records = max(1, scored.records)
        return min(MAX_RECORDS, about(records) if self._job.privacy.secure_aggregation else records)

    def _may_show(self, scored: CandidateScored) -> bool:
        assert self.value is not None
        local = self._local
        name = self.value.by[1:]
        groups, *class_counts = scored.counts
        if scored.is_lower_bound and groups >= local.min_records:
            groups = scored.records  # the bound changes with the score, and this number does not
        if scored.is_lower_bound and groups < local.min_records:
            reason = UNKNOWN_COUNT.format(local.min_records, name) if local.min_records > 1 else ""
        else:
            reason = why_not_shown(local, self._job, name, (groups, *class_counts))
        if reason:
            self.warning = f"your {name} does not count for the best model so far: {reason}"
            return False
        self.warning = "" if scored.records else NO_WEIGHT.format(name)
        remember_shown(local, self._job, groups)
        return True
