"""Compares the members' final models, and counts in how many rounds each member has taken part.

Each member posts a notice on the topic FINAL: MERGING when its rounds are done, then the hashes of
its final model. Only equal hashes count as the same model.

Rules kept here:
- members are compared by their *shared* tensors, which they exchange. Personal layers and counters
  may differ;
- an *older* member has finished a stored run with 0.3, and posted no such notice. Its final
  statement is used instead, which has only the hash of the whole model;
- a model prevails by its members' rounds, so that idle members and late joiners cannot outvote a
  member that has trained. In a tie, the model that was posted first prevails. All members compute
  this from the same notices;
- a model that an owner has imported after the end never prevails.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field, replace

from daemon.job.life import State
from daemon.job.posting.notices import Notices
from daemon.job.provenance.statements import Statement
from daemon.job.state.attendance import Rounds
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.notice_values import MERGING, FinalHashes
from daemon.job.state.run_table import Owner
from daemon.job.state.topics import FINAL, STATEMENT, UNMIXED
from gossipd.messages import NO_MESSAGE, Message
from learner.job.merging import why_models_differ
from learner.job.settings import Job
from learner.protocol.messages import ModelHashed

MAX_LISTED = 16  # members in a sentence


@dataclass(frozen=True, slots=True)
class FinalModel(FinalHashes):
    """A member's final model, and when it has posted it."""

    at: int  # Unix time


@dataclass(slots=True)
class Comparison:
    """The ids of the other members of a run, by how their models compare with this peer's."""

    same: list[str] = field(default_factory=list)
    different: list[str] = field(default_factory=list)
    unknown: list[str] = field(default_factory=list)  # live, but without a final hash so far
    # Members that went offline before they had a final hash.
    away: list[str] = field(default_factory=list)
    has_own_tensors: bool = False  # whether some of `same` differ in tensors that are not shared

    @property
    def is_equal(self) -> bool:
        """Whether all members that are not `away` have this peer's shared tensors."""
        return bool(self.same) and not (self.different or self.unknown)


class FinalModels:
    """Posts and reads the notices about the end of a job's current run."""

    def __init__(self, local: LocalPeer, notices: Notices) -> None:
        self._local = local
        self._notices = notices

    # This peer.

    def post_merging(self) -> None:
        """Tell the others that this peer has done its rounds."""
        self._post(MERGING)

    def post_model(self, hashed: ModelHashed, rounds: int, *, unmixed_rounds: int) -> None:
        """Tell the others the hashes of this peer's final model. `rounds` is the number of rounds
        in which this peer took steps, and `unmixed_rounds` how many of them no partner has used.
        """
        self._notices.publish(UNMIXED, unmixed_rounds, run=self._local.progress.run, at_once=True)
        self._post(FinalHashes(hashed.shared_sha256, hashed.sha256, rounds))

    def withdraw(self) -> None:
        """Tell the others that this peer's model may change again."""
        self._post(None)

    def _post(self, end: FinalHashes | str | None) -> None:
        # Send it at once, because `gossipd run` stops its daemon right after the run's end.
        self._notices.publish(FINAL, end, run=self._local.progress.run, at_once=True)

    # The others.

    def posted(self) -> dict[str, FinalModel]:
        """Return the final models by member, including this peer's."""
        return {
            notice.peer: FinalModel(end.shared_sha256, end.sha256, end.rounds, notice.proof.at)
            for notice, end in self._notices.read_signed(FINAL, self._local.progress.run)
            if isinstance(end, FinalHashes)
        }

    def merging(self) -> set[str]:
        """Return the other members that take part in the merge, and have no final model yet."""
        local = self._local
        ends = self._notices.read(FINAL, local.progress.run)
        peers = {peer for peer, end in ends.items() if end == MERGING}
        # `left_out` has the members that do not train this run.
        return (peers & local.trainers.live_others()) - local.members.left_out

    def training(self) -> set[str]:
        """Return the other members that are known to have rounds left, and to train them."""
        local = self._local
        run = local.progress.run
        peers = {peer for peer, statement in self._statements().items() if not statement.is_final}
        # For neighbours, use their reported states, which are more recent than statements. But a
        # neighbour that is still loading the job (STARTING) may train afterwards, so it stays as
        # its statement says.
        for peer, state in local.view.states().items():
            if state.run == run and state.life.takes_part:
                peers.add(peer)
            elif state.life is not State.STARTING:
                peers.discard(peer)
        return (peers & local.trainers.live_others()) - local.members.left_out - self.done()

    def done(self) -> set[str]:
        """Return the members that have said that their rounds are done."""
        return {notice.peer for notice in self._notices.about(FINAL.name, self._local.progress.run)}

    def prevailing(self) -> dict[str, int]:
        """Return the members that hold the prevailing model, each with the rounds that it has
        trained.
        """
        local = self._local
        models = self._models_with_older_members()
        # No member can claim more rounds than the job has.
        holders_by_model: defaultdict[str, dict[str, int]] = defaultdict(dict)
        job_rounds = local.progress.position.rounds
        for peer, model in models.items():
            holders_by_model[model.shared_sha256][peer] = min(model.rounds, job_rounds)

        def rank(holders: dict[str, int]) -> tuple[int, int, str]:
            first_at = min(models[peer].at for peer in holders)
            return sum(holders.values()), -first_at, min(holders)

        # A candidate needs a live holder, and a holder with rounds. An imported model is posted
        # with 0 rounds, so it is no candidate.
        candidates = [
            holders
            for holders in holders_by_model.values()
            if any(holders.values()) and any(map(local.overlay.members.is_live, holders))
        ]
        return max(candidates, key=rank, default={})

    def _models_with_older_members(self) -> dict[str, FinalModel]:
        """Return the result of `posted()`, plus the older members that have one of those models.

        Their statements have only the hash of the whole model. The hash of its shared tensors is
        known only if another member has posted the same model.
        """
        models = self.posted()
        by_hash = {model.sha256: model for model in models.values()}
        for peer, statement in self._older_statements().items():
            if statement.model_sha256 in by_hash:
                models[peer] = replace(by_hash[statement.model_sha256], rounds=statement.rounds)
        return models

    def compare(self) -> Comparison | None:
        """Compare the others' final models with this peer's; None while it has none."""
        local = self._local
        models = self.posted()
        own_model = models.get(local.overlay.my_id)
        if own_model is None:
            return None
        older_statements = self._older_statements()
        live = local.trainers.live_others()
        members = {
            *models,
            *self._statements(),
            *local.members.interrupted,
            *(live - local.members.left_out),
        }
        comparison = Comparison()
        for peer in sorted(members - {local.overlay.my_id}):
            if peer in models and models[peer].shared_sha256 == own_model.shared_sha256:
                comparison.same.append(peer)
                comparison.has_own_tensors |= models[peer].sha256 != own_model.sha256
            elif (
                peer in older_statements and older_statements[peer].model_sha256 == own_model.sha256
            ):
                comparison.same.append(peer)
            elif peer in models or peer in older_statements:
                comparison.different.append(peer)
            elif peer in live:
                comparison.unknown.append(peer)
            else:
                comparison.away.append(peer)
        return comparison

    def verdict(self, job: Job) -> Message:
        """Build the message that says whether all members have this peer's final model. It is empty
        before the end, or without other members.
        """
        comparison = self.compare()
        if comparison is None or not comparison.is_equal or comparison.away:
            return self.differences(job)
        same = "the same shared weights" if comparison.has_own_tensors else "the same model"
        return Message(f"all peers have {same}", page=f"all sites have {same}")

    def differences(self, job: Job) -> Message:
        """Say who is not known to have this peer's final model, and why; empty if all have it."""
        comparison = self.compare()
        if comparison is None:
            return NO_MESSAGE
        names_of = self._local.names_of
        cause = why_models_differ(job, is_merged=self._local.ends_with_merge(job))
        if cause and (comparison.different or comparison.unknown):
            return Message(
                f"the peers' models may differ, because {cause}",
                page="the sites' models may differ, because this study does not make them equal",
            )
        clauses = []
        if comparison.different:
            clauses.append(f"the model is another one at {names_of(comparison.different)}")
        if comparison.unknown:
            clauses.append(f"the final model is not confirmed by {names_of(comparison.unknown)}")
        if comparison.away:
            clauses.append(f"the run has ended without {names_of(comparison.away)}")
        return Message("; ".join(clauses))

    def rounds_by_member(self) -> dict[str, Rounds]:
        """Count the rounds of the live members with a learner, and of all that have trained."""
        local = self._local
        completed_rounds = local.progress.position.round
        statements = self._statements()
        # Each source is more exact than the one before, and overwrites it.
        counts = dict.fromkeys(local.trainers.live_others(), 0)
        counts |= {peer: statement.rounds for peer, statement in statements.items()}
        counts |= {peer: model.rounds for peer, model in self.posted().items()}
        unmixed = self._notices.read(UNMIXED, local.progress.run)
        for peer, earlier in self._continued_rounds(statements.values()).items():
            # Rounds that were repeated alone come on top of the completed ones.
            max_rounds = completed_rounds + unmixed.get(peer, 0)
            counts[peer] = min(max_rounds, counts.get(peer, 0) + earlier)
        # A member without any statement has not trained, and so counts as ended.
        unconfirmed = {peer for peer, statement in statements.items() if not statement.is_final}
        unconfirmed -= self.posted().keys()
        by_member = {}
        for peer, count in counts.items():
            has_ended = peer not in unconfirmed
            alone = min(count, unmixed[peer]) if has_ended and peer in unmixed else None
            by_member[peer] = Rounds(trained=count, alone=alone, has_ended=has_ended)
        return by_member

    def trained_rounds(self) -> int:
        """Return the rounds that have trained the model. After the run's end, these include the
        rounds that this peer has repeated alone, which do not advance its round number.
        """
        local = self._local
        outcome = local.run_table.outcome_of(local.progress.run)
        return local.progress.position.round if outcome is None else outcome.trained_rounds

    def participation(self) -> str:
        """Build the sentence that says in how many rounds a partner has used each member's update;
        '' if there was no round, or no other member could take part.

        The numbers are those of the run's record, which `gossipctl job runs` shows. A member that
        is not in the record is listed by its own report.
        """
        local = self._local
        outcome = local.run_table.outcome_of(local.progress.run)
        rounds = self.trained_rounds()
        owners = [] if outcome is None else outcome.owners
        reports = self.rounds_by_member()
        recorded = {owner.peer for owner in owners}
        if len(recorded | reports.keys()) < 2 or not rounds:
            return ""
        # If the run went on without the others, the record counts an owner's rounds alone too.
        present = {owner.peer for owner in owners if not (owner.missing or owner.is_pending)}
        entries = [
            _as_recorded(owner, reports.get(owner.peer), has_model=present <= {owner.peer})
            for owner in owners
        ]
        entries += [
            _as_reported(local.name_of(peer), reports[peer]) for peer in reports.keys() - recorded
        ]
        entries.sort()
        more = f", and {len(entries) - MAX_LISTED} more" if len(entries) > MAX_LISTED else ""
        return f"who took part in the {rounds} rounds: {', '.join(entries[:MAX_LISTED])}{more}"

    def _continued_rounds(self, statements: Iterable[Statement]) -> dict[str, int]:
        """Return each member's rounds in the earlier versions of the job that this run continues
        without restarting its round count.
        """
        local = self._local
        # `position.earlier` is above 0 if this run has taken an earlier model, but counts its
        # rounds from 0.
        if local.progress.position.earlier:
            return {}
        # `inherited` lists all members' rounds in the earlier model. Each statement and this peer's
        # tally has such a list. If they disagree, the highest number wins: it is sorted last.
        parts = [part for statement in statements for part in statement.inherited]
        if (tally := local.contribution.tally) is not None:
            parts += tally.inherited
        return {part.peer: part.rounds for part in sorted(parts, key=lambda part: part.rounds)}

    def _older_statements(self) -> dict[str, Statement]:
        """Return the final statements of the members that have posted nothing on FINAL."""
        peers_with_notice = {
            notice.peer for notice in self._notices.of_all(FINAL.name, self._local.progress.run)
        }
        return {
            peer: statement
            for peer, statement in self._statements().items()
            if statement.is_final and peer not in peers_with_notice
        }

    def _statements(self) -> dict[str, Statement]:
        """Return the statement of each member that has trained."""
        return self._notices.read(STATEMENT, self._local.progress.run)


def _as_recorded(owner: Owner, report: Rounds | None, *, has_model: bool) -> str:
    """Word an owner's rounds. `has_model` is true if the run's model is this owner's alone."""
    bound = "at least " if owner.is_pending and owner.rounds else ""
    entry = f"{owner.name} in {bound}{owner.rounds or 'none'}"
    if report is None or report.alone is None:
        return entry
    counted_alone = min(report.alone, owner.rounds - (report.trained - report.alone))
    if has_model and counted_alone > 0:
        return f"{entry} ({counted_alone} of them alone)"
    return _with_unmixed(entry, report.trained - owner.rounds)


def _as_reported(name: str, report: Rounds) -> str:
    """Word a member's own count. Before its end, or with an older release, it has only the rounds
    with steps."""
    if report.trained and report.alone is None:
        bound = "" if report.has_ended else "at least "
        return f"{name} trained {bound}{report.trained}"
    alone = report.alone or 0
    entry = f"{name} in {report.trained - alone or 'none'}"
    return _with_unmixed(entry, alone)


def _with_unmixed(entry: str, rounds: int) -> str:
    """The member need not have been alone in these rounds: its first turn after a join usually
    comes too late for the others' exchange."""
    return f"{entry} (and trained {rounds} that no partner mixed)" if rounds > 0 else entry
