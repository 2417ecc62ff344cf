"""Enters into a run's outcome who has trained the run, who was missing, and why.

The *owners of a run* are this peer and the members that have trained it. The previous run's owners
and the members that have announced a script (the topic SCRIPT) are *expected*. They are owners too,
unless they are revoked or blocked, have withdrawn, or were dropped from the member table.

Rules kept here:
- an owner is *missing* if it took part in less than MIN_FRACTION of the most active owner's rounds.
  So a single lost exchange of models does not mark a run as incomplete;
- each owner logs whom it has mixed in which rounds, and posts that at its end (the topic PARTNERS).
  These logs give every owner's rounds (`daemon.job.state.attendance`);
- rounds in which a network split has cut the owner's group off from the others do not count;
- a peer without partners repeats its round. If the run ends like that, the repeats are rounds of
  the run, in which no other owner took part. If its partners return, its repeats are in the model
  on top of the run's rounds. An owner with many more than another counts as missing too;
- the owners are fixed at the run's end. What they tell later still completes their entries, until
  the next run begins. But a missing owner stays missing, because it may have trained another model
  meanwhile;
- in a run without rounds, an owner is missing unless it has evaluated the model;
- another owner's evaluation score is entered only if it was measured on the same final model as
  this peer's. Once entered, it stays.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Set
from dataclasses import dataclass

import msgspec
import trio

from daemon.job.life import Activity, State
from daemon.job.posting.final_models import FinalModels
from daemon.job.posting.left_out import withdrawal_codes
from daemon.job.posting.notices import Notices
from daemon.job.scripts.scores import SharedScores
from daemon.job.state import mixed_rounds
from daemon.job.state.attendance import Rounds, main_trainer, mixed_partners, rounds_taken_part
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.mixed_rounds import MixedRounds
from daemon.job.state.round_result import RoundResult
from daemon.job.state.run_table import Owner, is_in_table, last_owners
from daemon.job.state.topics import (
    PARTNERS,
    REASON,
    SCORES,
    SCRIPT,
    STATEMENT,
    STEPS_SHARE,
    UNMIXED,
)
from learner.job import reasons
from learner.job.plans import has_steady_partners
from learner.job.settings import Job
from overlay.identity.ids import short
from overlay.wire.entries import State as MemberState

# A guess. If an owner misses the last third of a run, the accuracy on its classes falls by 13
# points.
MIN_FRACTION = 0.9
# A lost exchange, or a lead over slower partners, makes a healthy peer repeat up to so many rounds.
FEW_REPEATS = 4
MAX_OWNERS = 200  # overflow rule: with more owners, the missing owners are entered first
# A guess at how much later than this peer the others have evaluated their final models.
LAST_NOTICES_S = 5.0
# As long as a learner waits for its script's evaluation.
EVALUATION_S = 600.0
SCORES_POLL_S = 1.0  # no event says that `training.start_wait_s` is over
NOT_IN_TIME = "its script did not come in time"
HAS_LEFT = "its daemon has stopped"
IS_AWAY = "its daemon does not answer"
WAS_ALONE = "its updates reached no partner"
CAME_LATE = "it has joined late, or was away for a while"
WAS_SPLIT_OFF = "but its group was split off from the others in {} of them"
TRAINED_ON_ALONE = "but it has trained {} more alone"
NO_REPORT = Rounds(trained=0, alone=None, has_ended=False)


@dataclass(frozen=True, slots=True)
class _Absence:
    """Why a member has stopped training, and after which round."""

    reason: str
    round: int  # 0 if it was not seen training before


@dataclass(slots=True)
class _Repeats:
    """How often this peer was seen to repeat its current round alone."""

    all: int = 0
    idle: int = 0  # those without steps


class RunOwners:
    """Tracks the owners of one run. It does nothing for a job whose runs are not in the table of
    runs (`run_table`).

    `follow` runs in the background, and `see_round` is called after each round. At the run's end,
    `post` sends this peer's notices, and then `enter` stores an entry (`Owner`) for each owner.
    """

    def __init__(self, local: LocalPeer, notices: Notices, job: Job) -> None:
        self._local = local
        self._notices = notices
        self._job = job
        self._run = local.progress.run
        self._final_models = FinalModels(local, notices)
        self._scores = SharedScores(local, notices)
        # By id: the names of the previous run's owners, and of the members that were expected
        # since.
        self._expected = {owner.peer: owner.name for owner in last_owners(local.run_table)}
        # By member: its last absence, and for how many rounds that has lasted.
        self._absences: dict[str, _Absence] = {}
        self._absent_rounds = Counter[str]()
        # The members that had a reason for not training at the last check.
        self._absent: Set[str] = set()
        self._seen: set[str] = set()  # the members that this peer has seen train
        # The members that trained in the last round that this object has seen.
        self.training: set[str] = set()
        self._last_round = 0  # the number of that round
        self._repeats = _Repeats()
        self._added_rounds = 0  # the repeats that count as rounds of the finished run

    def see_round(self, result: RoundResult, *, is_alone: bool) -> bool:
        """Note which members have trained a round. Returns whether all owners have. `is_alone` is
        true if this peer has mixed with no other for unusually long.
        """
        if not is_in_table(self._job):
            return False
        local = self._local
        stopped = local.members.left_out | local.members.ended
        training = {
            peer
            for peer in self.trained() - stopped
            if local.overlay.members.is_live(peer) and not local.view.lost_for_s(peer)
        }
        training.discard(self._me)
        if not local.progress.ending.has_script_ended:
            training.add(self._me)
        # Count the rounds since the last call. That can be 0 if a round is repeated, or several if
        # a slow peer in an async job skips rounds. The first call counts the rounds of its own
        # result.
        previous_round = self._last_round or result.round - result.span
        for peer in self._absent - training:
            self._absent_rounds[peer] += max(0, result.round - previous_round)
        self._log_partners(result, is_alone=is_alone)
        if result.round <= local.progress.position.round:
            self._repeats = _Repeats()
        else:
            self._repeats.all += 1
            if local.progress.ending.has_script_ended:
                self._repeats.idle += 1
        self._seen |= training
        self.training = training
        self._last_round = result.round
        return self._owners() <= training

    def _log_partners(self, result: RoundResult, *, is_alone: bool) -> None:
        """Enter a round's partners into the log. A round that this peer sits out has none."""
        if (tally := self._local.contribution.tally) is None:
            return
        partners = mixed_partners(result, self._job).union(result.exchanged or ())
        do_exchanges_fail = is_alone and result.neighbours
        if not do_exchanges_fail:
            partners |= self._between_exchanges(result)
        names = () if result.sits_out else set(map(short, partners))
        # A repeat has the number of the round before it, so enter it as a further round.
        is_repeat = result.round > self._local.progress.position.round
        last = result.round + (self._repeats.all if is_repeat else 0)
        mixed_rounds.add(tally.mixed_rounds, names, first=last - result.span + 1, last=last)

    def _between_exchanges(self, result: RoundResult) -> set[str]:
        """Return the partners that need no exchange in this round, because the job lets a later
        one carry its steps.
        """
        if has_steady_partners(self._job):
            is_in_background = self._job.exchanges_over_rounds and result.plan is None
            return set(result.slow_peers) if is_in_background else set()
        view = self._local.view
        own_state = self._local.train_state()
        linked = self._local.overlay.links
        training = view.partners(own_state, linked, lead=math.inf)
        merging = [peer for peer in linked if view.merging(peer) is not None]
        return {*training, *merging, *view.finished(own_state, linked)}

    def _logs(self) -> dict[str, MixedRounds]:
        """Return the members' logs, by the beginning of their ids."""
        logs = {short(peer): log for peer, log in self._notices.read(PARTNERS, self._run).items()}
        if (tally := self._local.contribution.tally) is not None:
            logs[short(self._me)] = tally.mixed_rounds  # it may be too large for a notice
        return logs

    def post(self) -> str:
        """Send the others this peer's scores of the finished run, and the fraction of its time in
        training steps.

        Returns why the scores are withheld although the user has chosen to show them, or ''.
        """
        if not is_in_table(self._job):
            return ""
        why_withheld = self._scores.post(self._job)
        tally = self._local.contribution.tally
        if tally is not None and len(tally.mixed_rounds) <= mixed_rounds.MAX_PARTNERS:
            self._notices.publish(PARTNERS, tally.mixed_rounds, run=self._run, at_once=True)
        steps_fraction = self._local.progress.time_use.whole.share
        # The fraction is unknown if no round has run since this daemon started. Then do not
        # overwrite an earlier notice. But always send one, because the others wait for it
        # (`_about_to_post`).
        if (
            steps_fraction is not None
            or self._notices.read(STEPS_SHARE, self._run).get(self._me) is None
        ):
            self._notices.publish(STEPS_SHARE, steps_fraction or 0.0, run=self._run, at_once=True)
        return why_withheld

    async def until_all_have_evaluated(self) -> None:
        """In a run without rounds, wait for the expected members' scores. A script that has not
        attached gets `training.start_wait_s`, as it would before a first round."""
        local = self._local
        attached_until = trio.current_time() + self._job.training.start_wait_s

        def awaited() -> set[str]:
            self._note_expected()
            missing = local.members.expected - self._have_posted()
            is_late = trio.current_time() >= attached_until
            return set(missing & local.members.ready if is_late else missing)

        with trio.move_on_at(attached_until + EVALUATION_S):
            while peers := awaited():
                reason = f"the scores of {local.names_of(peers)} have not come yet"
                with local.doing(Activity(State.WAITING, reason)):
                    while awaited() == peers:
                        with trio.move_on_after(SCORES_POLL_S):
                            await local.news()

    def _have_posted(self) -> set[str]:
        """Return the members that have called `post`."""
        return {self._me, *self._notices.read(STEPS_SHARE, self._run)}

    async def enter(self, repeats: int) -> None:
        """Store the owners of the finished run, after a short wait for their last notices.
        `repeats` says how often this peer has repeated its last round alone.
        """
        if not is_in_table(self._job):
            return
        repeats -= self._repeats.idle
        # In a healthy run, a peer may take one more round before it learns of an early end.
        self._added_rounds = repeats if repeats > 1 else 0
        with trio.move_on_after(LAST_NOTICES_S):
            while self._about_to_post() or (self._gone() and self._still_ending()):
                await self._local.news()
        self._note_expected()
        self._update(self._owners())

    async def follow(self) -> None:
        """Track why members do not train, and complete the stored `Outcome` after the run's end,
        until cancelled.
        """
        local = self._local
        seen_versions: object = None
        min_records = local.min_records
        while is_in_table(self._job):
            if not local.progress.state.is_finished:
                self._note_expected()
                if local.progress.position.round:
                    self._note_reasons()
            topics = (STATEMENT, UNMIXED, PARTNERS, SCORES, STEPS_SHARE)
            versions = [self._notices.version(topic.name) for topic in topics]
            versions.append(local.overlay.members.version)  # an awaited member may have died
            if local.progress.state.is_finished and versions != seen_versions:
                seen_versions = versions
                self._update(peers=set())
            # The threshold for small cells decides which scores may be sent.
            if local.min_records != min_records:
                min_records = local.min_records
                self._scores.post(self._job)
            await local.news()

    @property
    def _me(self) -> str:
        return self._local.overlay.my_id

    def trained(self) -> set[str]:
        """Return the members that have sent a statement about this run, and so have trained it."""
        return {notice.peer for notice in self._notices.about(STATEMENT.name, self._run)}

    def _note_expected(self) -> None:
        """Remember the members whose scripts are expected now. This is done early, because a script
        that crashes withdraws its notice.
        """
        for notice in self._notices.about(SCRIPT.name, ""):
            if notice.peer not in self._expected:
                self._expected[notice.peer] = self._local.name_of(notice.peer)

    def _owners(self) -> set[str]:
        local = self._local
        table = local.overlay.members
        expected = self._expected.keys() - local.progress.withdrawals.keys()
        members = {
            peer
            for peer in expected
            if table.get(peer) is not None and peer not in table.revocations
        }
        return {peer for peer in members if not local.ignores(peer)} | self.trained() | {self._me}

    def _still_ending(self) -> set[str]:
        """Return the other members that still train or merge."""
        return self._final_models.training() | self._final_models.merging()

    def _gone(self) -> set[str]:
        """Return the members that have trained, and will not report their rounds themselves."""
        reporting = self._final_models.posted().keys() | self._still_ending()
        return self.trained() - reporting - {self._me}

    def _about_to_post(self) -> set[str]:
        """Return the members that have their final models, but have not called `post` yet."""
        local = self._local
        # A member sends UNMIXED with its final model, and STEPS_SHARE in `post`.
        ending = self._notices.read(UNMIXED, self._run).keys() & local.trainers.live_others()
        return ending - self._have_posted() - local.members.left_out

    def _note_reasons(self) -> None:
        """Remember the reason of each member that has newly stopped training. Later reasons during
        the same absence do not replace it.
        """
        current = self._current_reasons()
        for peer in current.keys() - self._absent:
            round = self._last_round if peer in self._seen else 0
            self._absences[peer] = _Absence(current[peer], round)
            self._absent_rounds[peer] = 0
        self._absent = current.keys()

    def _current_reasons(self) -> dict[str, str]:
        """Return, by member, why it does not train now, in words."""
        codes = self._notices.read(REASON, self._run) | withdrawal_codes(self._local, self._notices)
        return {peer: reasons.text_of(code, ()) for peer, code in codes.items()}

    def _update(self, peers: set[str]) -> None:
        """Update the stored entries of the owners. If there are no entries yet, create them for
        `peers`, which may be empty.
        """
        local = self._local
        outcome = local.run_table.outcome_of(self._run)
        if outcome is None:
            return
        has_shared_hash = bool(outcome.shared_sha256)
        if not has_shared_hash or not (outcome.owners or peers):
            return
        new = [Owner(peer=peer, name=self._name_of(peer)) for peer in peers]
        # `replace` without changes makes a copy.
        owners = [msgspec.structs.replace(owner) for owner in outcome.owners] or new
        with_repeats = min(outcome.round + self._added_rounds, self._job.training.rounds)
        if self._job.training.rounds:
            self._count_and_mark_missing(owners, max(outcome.trained_rounds, with_repeats))
        else:
            self._mark_not_evaluated(owners)
        scores = self._notices.read(SCORES, self._run)
        steps_fractions = self._notices.read(STEPS_SHARE, self._run)
        for owner in owners:
            owner.steps_share = steps_fractions.get(owner.peer) or owner.steps_share
            shown = scores.get(owner.peer)
            if shown is not None and shown.shared_sha256 == outcome.shared_sha256:
                owner.metrics = shown.metrics
                owner.records = shown.records
        owners.sort(key=lambda owner: (not owner.missing, owner.name, owner.peer))
        local.run_table.change_outcome(self._run, owners=owners[:MAX_OWNERS])

    def _name_of(self, peer: str) -> str:
        is_known = self._local.overlay.members.get(peer) is not None
        name = self._local.name_of(peer)
        return name if is_known else self._expected.get(peer, name)

    def _mark_not_evaluated(self, owners: list[Owner]) -> None:
        """Set `missing` in a run without rounds. An owner that evaluates later is no longer so."""
        have_posted = self._have_posted()
        current_reasons = self._current_reasons()
        for owner in owners:
            if owner.peer in have_posted:
                owner.missing = ""
            elif not owner.missing:
                is_live = self._local.overlay.members.is_live(owner.peer)
                owner.missing = current_reasons.get(owner.peer, NOT_IN_TIME if is_live else IS_AWAY)

    def _count_and_mark_missing(self, owners: list[Owner], last_round: int) -> None:
        """Set each owner's `rounds`. If they are too few, set its `missing` to the reason."""
        reports = self._final_models.rounds_by_member()
        logs = self._logs()
        is_steady = has_steady_partners(self._job)
        unmarked = [owner for owner in owners if not owner.missing]
        for owner in unmarked:
            report = reports.get(owner.peer, NO_REPORT)
            active = last_round - self._absent_rounds[owner.peer]
            rounds = rounds_taken_part(
                short(owner.peer), report, logs, is_steady=is_steady, active=active
            )
            if report.alone is None:  # an older release may have stored a count without a log
                rounds = max(rounds, owner.rounds)
            owner.rounds = min(last_round, rounds)
        known_rounds = [
            *(owner.rounds for owner in owners),
            *(report.trained for report in reports.values()),
        ]
        most_rounds = min(last_round, max(known_rounds))
        needed_rounds = MIN_FRACTION * most_rounds
        # Unless the run has gone on with another owner, the model holds all steps of its trainer,
        # even those that no partner has mixed. In a tie, or if it is gone, that is this peer.
        trainer = main_trainer(reports, last_round=last_round)
        if not trainer or trainer in self._gone():
            trainer = self._me
        others = [owner for owner in unmarked if owner.peer != trainer]
        if trainer in reports and not any(owner.rounds >= needed_rounds for owner in others):
            for owner in unmarked:
                if owner.peer == trainer:
                    owner.rounds = min(last_round, reports[trainer].trained)
        self._mark_missing(unmarked, reports, last_round, most_rounds, needed_rounds)

    def _mark_missing(
        self,
        unmarked: list[Owner],
        reports: dict[str, Rounds],
        last_round: int,
        most_rounds: int,
        needed_rounds: float,
    ) -> None:
        """Set `missing` or `is_pending` for each owner with fewer than `needed_rounds`.

        `most_rounds` are the rounds of the most active owner.
        """
        # These members have not reported all their rounds yet. Their logs may also name an owner
        # that is gone.
        pending = self._still_ending() | self._about_to_post()
        if pending:
            pending |= self._gone()
        split_off = mixed_rounds.rounds_split_off(self._logs())
        for owner in unmarked:
            split_rounds = min(owner.rounds, split_off[short(owner.peer)])
            if split_rounds and owner.rounds - split_rounds < needed_rounds:
                # Name the split if it has cost at least as many rounds as all other causes, or if
                # the owner would have had enough rounds without it.
                is_main_cause = split_rounds >= last_round - owner.rounds
                if is_main_cause or owner.rounds >= needed_rounds:
                    owner.missing = WAS_SPLIT_OFF.format(split_rounds)
                    owner.is_pending = False
                    continue
            has_too_few_rounds = owner.rounds < needed_rounds
            owner.is_pending = has_too_few_rounds and owner.peer in pending
            trained = reports.get(owner.peer, NO_REPORT).trained
            if not has_too_few_rounds and self._outweighs_others(owner.peer, reports, last_round):
                owner.is_pending = bool(pending)  # they may report as many rounds
                if not pending:
                    owner.extra_rounds = trained - owner.rounds
                    owner.missing = TRAINED_ON_ALONE.format(owner.extra_rounds)
            elif has_too_few_rounds and not owner.is_pending:
                # It was alone if it has trained enough and was never seen absent, and its rounds
                # alone explain at least half of the rounds that it lacks.
                was_alone = trained >= max(needed_rounds, (most_rounds + owner.rounds) / 2)
                was_alone &= not self._absent_rounds[owner.peer]
                owner.missing = WAS_ALONE if was_alone else self._why_missing(owner, last_round)

    def _outweighs_others(self, peer: str, reports: dict[str, Rounds], last_round: int) -> bool:
        """Whether an owner's rounds alone give it far more rounds than the run and another owner
        have. Owners that were all cut off for as long still have equal parts in the model."""
        report = reports.get(peer, NO_REPORT)
        of_others = [other.trained for member, other in reports.items() if member != peer]
        # In an async job that ends early, a quicker owner is beyond this peer's last round.
        training = self._job.training
        run_rounds = training.rounds if training.mode == "async" else last_round
        usual_rounds = max(run_rounds, min(filter(None, of_others), default=0))
        on_top = min(report.alone or 0, report.trained - usual_rounds)
        return on_top > FEW_REPEATS and usual_rounds < MIN_FRACTION * (usual_rounds + on_top)

    def _why_missing(self, owner: Owner, last_round: int) -> str:
        peer = owner.peer
        table = self._local.overlay.members
        absence = self._absences.get(peer)
        if absence is not None and not absence.round and peer in self._seen:
            absence = None  # its script had only not begun yet
        if peer not in self._absent and not table.is_live(peer):
            absence = None  # it had returned from that absence before it went offline
        # The last absence began too late to explain half of the rounds that the owner lacks. So
        # most of them were lost earlier.
        if absence is not None and last_round - absence.round < (last_round - owner.rounds) / 2:
            return CAME_LATE
        earlier_reason = absence.reason if absence else CAME_LATE
        if peer in self.training:  # it was back in the last round
            explains_most = self._absent_rounds[peer] >= (last_round - owner.rounds) / 2
            return f"for a while: {earlier_reason}" if absence and explains_most else CAME_LATE
        # It has given a reason, has ended, or is still online. Prefer its current reason.
        if absence or peer in self._final_models.posted() or table.is_live(peer):
            return self._current_reasons().get(peer, earlier_reason)
        # It has gone offline without giving a reason.
        states = {member.entry.peer_id: member.state for member in table.members()}
        return HAS_LEFT if states.get(peer) is MemberState.LEFT else IS_AWAY
