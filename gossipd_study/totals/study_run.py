"""Compute a run's answer from totals, whose terms come from the learner or the owner's script.

Rules kept here:
- a new learner or script begins at the first total, and gets the stored ones again;
- a site that fails tells the others. They go on waiting, because its owner may mend it;
- the answer is stored before this site says that it has ended, and signs it. The sites' signatures
  are stored with the run, and outlive their notices;
- until all sites have ended, this one keeps its totals and links to all, whatever the topology.
  A script's totals stay until the next run, because they are all that is left of its answer.
"""

from __future__ import annotations

import json
import time
from pathlib import Path
from typing import Any

import msgspec
import trio

from daemon.job.exchange.mixing_graph import topology_of
from daemon.job.life import State
from daemon.job.posting.notices import Notices
from daemon.job.posting.posted_job import PostedJob
from daemon.job.processes.learner_process import Learner, LearnerFailed
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.roster import Standing
from daemon.job.state.run_table import job_key
from daemon.job.training.extension import OpenTable, Stage, Verdict
from daemon.storage.job_store import JobStore
from daemon.storage.stale_state import are_totals_unknown
from daemon.storage.store import StoreFailed
from gossipd.messages import NO_MESSAGE, Message, Remedy
from gossipd_study.answer.in_short import of_study, regression_failure, study_message
from gossipd_study.totals.approved_records import ApprovedRecords
from gossipd_study.totals.exchange import WAYS, Totals
from gossipd_study.totals.group import FixedGroup
from gossipd_study.totals.integers import REPEAT, TotalFailed
from gossipd_study.totals.journal import TIMES_KEY, Journal
from gossipd_study.totals.other_groups import LAST_GROUP
from gossipd_study.totals.signatures import Proof, fingerprint_of
from gossipd_study.totals.threshold import threshold_for_totals
from learner.job.analysis import why_too_many_terms
from learner.metadata.totals import has_answer
from learner.protocol.messages import Compute, Computed, TakeTotal
from overlay.topology.mixing_graph import Choice

TABLES_KEY = "table_sizes"  # in the store: the sites and the sizes of each Table 1 of the job
MAX_TABLES = 256  # overflow rule: the oldest are forgotten
AGAIN = Remedy(
    "to try again: gossipctl train stop, then gossipctl train start",
    page="to try again, stop gossipd and open it again",
)
OUTSIDE = Message(
    "this member is not among those that compute the totals", "ask a site of the study"
)
NOT_IN_BACKUP = Message(
    "the totals of this run have ended, and this site's backup lacks their answer",
    "ask another site for it",
    REPEAT,
)
BY_SCRIPT = Message("the owners' script has computed its own totals, and has the results")
TOO_FEW = Message(
    "too few sites count for you", Remedy("run: gossipctl job approve", page="approve them")
)
NEVER_WITHOUT = "they go on when all sites are there"
OR_WITHOUT = Remedy(
    f"{NEVER_WITHOUT}. Otherwise: gossipctl job repeat --without NAME",
    page=f"{NEVER_WITHOUT}. Otherwise the founder can start the study anew with other sites",
)


def stored_answer(store: JobStore, run: str) -> dict[str, Any]:
    """Return a run's answer, as `gossipd_study.answer.stored` describes it; {} if there is none."""
    answer: dict[str, Any] = json.loads(store.get(_key(run), "{}"))
    return answer


def answer_times(store: JobStore) -> dict[str, float]:
    """Return when each of a job's runs got its answer, as Unix time. Release 0.3.0 kept none."""
    times: dict[str, float] = json.loads(store.get(TIMES_KEY, "{}"))
    return times


def stored_proof(store: JobStore, run: str) -> Proof:
    """Return the signatures of a run's answer that have reached this site."""
    return msgspec.json.decode(store.get(_proof_key(run), "{}"), type=Proof)


def _proof_key(run: str) -> str:
    return f"record signatures {run}"


def _key(run: str) -> str:
    return f"record answer {run}"


class StudyRun:
    """The totals and the answer of a run that has totals, across the restarts of its learner."""

    ways = WAYS  # what its totals may send

    def __init__(
        self,
        local: LocalPeer,
        notices: Notices,
        posted: PostedJob,
        folder: Path,
        records: ApprovedRecords,
    ) -> None:
        self._local = local
        self.job = posted.job
        self.run = posted.run
        self.records = records
        self._journal = Journal(folder, posted.run)
        self.group = FixedGroup(local, notices, posted, self._journal)
        self.totals = Totals(local, self.group, self._journal)
        self._take(stored_answer(local.store, posted.run))
        self._proof = stored_proof(local.store, posted.run)
        self._failure = NO_MESSAGE
        self._scope = trio.CancelScope()
        self._asked: tuple[int, bytes, str] | None = None  # by the script
        self._given: bytes | TotalFailed | None = None  # to it

    def _take(self, answer: dict[str, Any]) -> None:
        self.answer = answer
        self._fingerprint = fingerprint_of(answer)
        if answer.get("standing") == "ahead":
            self._local.progress.ahead_in = self.run

    # In the background.

    async def keep(self, open_table: OpenTable) -> None:
        """Keep the links and the journal as long as they are needed. Returns after `close`."""
        with self._scope:
            async with trio.open_nursery() as nursery:
                if self.will_compute:
                    nursery.start_soon(self.records.preview, open_table)
                await self._journal.tidy(is_needed=True)
                if self.job.statistics.script:
                    nursery.start_soon(self._serve_script)
                nursery.start_soon(self._keep_signatures)
                await self._link_until_all_end()
                await self._journal.tidy(is_needed=self.job.statistics.script)
                await trio.sleep_forever()

    def close(self) -> None:
        """End `keep`, because another run has begun."""
        self.collect_signatures()
        self._scope.cancel()

    async def _keep_signatures(self) -> None:
        while True:
            self._sign()  # also after a crash, a change of key or an upgrade
            self.collect_signatures()
            await self._local.news()

    def _sign(self) -> None:
        """Tell the other sites that this one has ended, and with which answer, if it has one."""
        if self.answer and (site := self.group.own):
            fingerprint = msgspec.structs.replace(self._fingerprint, site=site)
            self.group.tell(ended_after=self.answer["totals"], answer=fingerprint)

    def collect_signatures(self) -> None:
        """Store the signatures that have arrived, once this site has the answer."""
        if not self.answer:
            return
        signed = self._proof.signed | self.group.signed_answers()
        if signed != self._proof.signed:
            self._proof = Proof(self._local.overlay.signer.authority, signed)
            text = msgspec.json.encode(self._proof, order="sorted").decode()
            self._local.remember({_proof_key(self.run): text})

    async def _link_until_all_end(self) -> None:
        overlay = self._local.overlay
        group = self.group
        has_changed = False
        while not self._scope.cancel_called and self._unfinished():
            is_fixed = group.own and group.states()[group.own].group
            if is_fixed and self.job.gossip.topology != "complete":
                if overlay.graph.choice != Choice("complete"):
                    overlay.set_topology(Choice("complete"))
                has_changed = True
            await self._local.news()
        if has_changed and not self._scope.cancel_called:
            overlay.set_topology(topology_of(self.job.gossip))

    def _unfinished(self) -> tuple[str, ...]:
        return tuple(
            site for site, state in self.group.states().items() if state.ended_after is None
        )

    # Terms from the learner.

    @property
    def needs_learner(self) -> bool:
        """Whether this site has yet to compute the job's evaluation or statistics."""
        return has_answer(self.job) and not (self.answer or self._failure or self._is_outside)

    @property
    def will_compute(self) -> bool:
        """Whether the run's learners may still add terms."""
        return has_answer(self.job) and not self.answer

    @property
    def follows_earlier_totals(self) -> bool:
        """Whether this site may have sent totals in an earlier run, and none yet in this one."""
        has_begun = self.answer or self._journal.has("keys")
        store = self._local.store
        may_have_sent = bool(store.get(LAST_GROUP)) or are_totals_unknown(store)
        return may_have_sent and not has_begun

    def try_again(self) -> bool:
        """Forget a failure. Returns whether there was one."""
        self.records.forget_question()
        if has_failed := bool(self._failure):
            self._fail(NO_MESSAGE)
        return has_failed

    async def compute(self, learner: Learner) -> None:
        """Wait for the end of training, and compute the answer. Raises LearnerDied."""
        if not self.will_compute:
            return
        local = self._local
        group = self.group
        self._fail(NO_MESSAGE)
        while self._is_outside or not self._is_due:
            await local.news()
        try:
            await self.totals.join()
            own = group.sites.index(group.own)
            threshold = await threshold_for_totals(local, self.job, self.run)
            first = Compute(group.sites, own, threshold, group.version, self._earlier_tables())
            (reply, terms) = await learner.call(first, Computed)
            number = 0
            while not reply.answer:
                total = await self.totals.add(number, bytes(terms))
                reply, terms = await learner.call(TakeTotal(), Computed, [total])
                number += 1
            await self.end(json.loads(reply.answer))
        except TotalFailed as error:
            self._fail(Message.of(error))
        except (LearnerFailed, StoreFailed, OSError) as error:
            self._fail(Message.of(error).with_remedies(AGAIN))

    def _earlier_tables(self) -> tuple[tuple[int, ...], ...]:
        """Return the sizes of each Table 1 that this site has computed with other sites."""
        tables = json.loads(self._local.store.get(TABLES_KEY, "[]"))
        return tuple(tuple(sizes) for sites, sizes in tables if set(sites) != set(self.group.sites))

    @property
    def _is_due(self) -> bool:
        progress = self._local.progress
        if not self.job.trains:
            return progress.start.has_begun or self.job.statistics.script
        is_alone_for_good = (
            progress.state is State.FINISHED_ALONE and not progress.ending.may_resume
        )
        return progress.state is State.FINISHED or is_alone_for_good

    @property
    def _is_outside(self) -> bool:
        """Whether this member is outside the group.

        So is a member that has replaced another one, or was restored, after the end."""
        states = self.group.states()
        own = self.group.own
        if self._has_lost_answer:
            return True
        if not own or states[own].key or not any(state.ended_after for state in states.values()):
            return not own
        return not self.answer and not self._journal.has("keys")

    @property
    def _has_lost_answer(self) -> bool:
        """Whether this member has ended this run, by its own notice, and has nothing left of it.

        The answer is stored before that notice is sent, so older state must have come back."""
        state = self.group.states().get(self.group.own)
        has_ended = state is not None and state.ended_after is not None
        return has_ended and not self.answer and not self._journal.has("keys")

    async def end(self, answer: dict[str, Any]) -> None:
        """Store and sign the answer: this site needs no more totals. Raises StoreFailed."""
        sites = self.group.sites
        store = self._local.store
        count = self.totals.count
        answer = answer | {"sites": list(sites), "masked": len(sites) > 2, "totals": count}
        kept = {} if self.job.trains else {job_key(self.run): self.job.to_json()}
        kept[TIMES_KEY] = json.dumps(answer_times(store) | {self.run: time.time()})
        if table := answer.get("table_one"):
            tables = json.loads(store.get(TABLES_KEY, "[]"))
            tables.append([sites, [size for size in table["records"] if size]])
            kept[TABLES_KEY] = json.dumps(tables[-MAX_TABLES:])
        await store.in_thread(store.put, kept | {_key(self.run): json.dumps(answer)})
        self._take(answer)
        self._sign()
        self._local.report("study.answered", {"run": self.run, "totals": count})

    def _fail(self, reason: Message) -> None:
        self._failure = reason
        self.group.tell(has_failed=bool(reason))
        if reason:
            self._local.report("study.failed", {"run": self.run, "reason": str(reason)})

    # Terms from a script.

    async def total_for_script(self, number: int, terms: bytes, label: str) -> bytes:
        """As `Totals.add`, but the work goes on if the caller is cancelled. Raises TotalFailed."""
        asked = number, terms, label
        if self._asked != asked:
            self._asked = asked
            self._given = None
            self._local.touch()
        while self._given is None or self._asked != asked:
            await self._local.news()
        outcome = self._given
        self._asked = None
        self._given = None
        if isinstance(outcome, TotalFailed):
            raise outcome
        return outcome

    async def _serve_script(self) -> None:
        while True:
            asked = self._asked
            async with trio.open_nursery() as nursery:
                if asked is not None:
                    nursery.start_soon(self._add_for_script, asked)
                while self._asked is asked:
                    await self._local.news()
                nursery.cancel_scope.cancel()

    async def _add_for_script(self, asked: tuple[int, bytes, str]) -> None:
        self._fail(NO_MESSAGE)
        outcome: bytes | TotalFailed
        try:
            outcome = await self.totals.add(*asked)
        except (TotalFailed, OSError) as error:
            outcome = TotalFailed(Message.of(error))
            self._fail(Message.of(error))
        if self._asked is asked:
            self._given = outcome
            self._local.touch()

    # For the owner.

    def stage(self) -> Stage:
        """Say how far the answer is."""
        group = self.group
        if self.answer:
            reason = BY_SCRIPT if self.job.statistics.script else NO_MESSAGE
            return Stage("done", reason, self._unfinished())
        if self._is_outside:
            return Stage("none", NOT_IN_BACKUP if self._has_lost_answer else OUTSIDE)
        if self._failure:
            return Stage("failed", self._failure.prefixed("the study's totals have failed here: "))
        if failed := tuple(site for site, state in group.states().items() if state.has_failed):
            reason = Message(
                f"the totals have failed at {', '.join(failed)}",
                Remedy(
                    "gossipctl status at that site says why, and what to do",
                    page="the page of that site says why, and what to do",
                ),
            )
            return Stage("failed", reason, failed)
        if not self._is_due and not self.job.statistics.script:
            text = "training has not ended" if self.job.trains else "the study has not begun"
            return Stage("not yet", Message(text, Remedy("see: gossipctl status", page="")))
        awaited = tuple(sorted(self.totals.awaited) if group.keys else group.without_key())
        if absent := [f"{site} ({why})" for site in awaited if (why := self._why_absent(site))]:
            remedy = OR_WITHOUT if len(group.sites) - len(absent) >= 2 else NEVER_WITHOUT
            reason = Message(f"the study's totals wait for {', '.join(absent)}", remedy)
            return Stage("waiting", reason, awaited)
        if not group.keys and group.lacks_approval:
            return Stage("waiting", TOO_FEW)
        text = "the sites compute the study's totals"
        needs = f", and the next waits for the computer of {', '.join(awaited)}" if awaited else ""
        if count := self.totals.count:  # 0 until a restarted learner or script has replayed one
            progress = f"{count} are complete{needs}"
            message = Message(text, progress, "how many it takes depends on the data")
            return Stage("computing", message, awaited)
        return Stage("computing", Message(text + needs), awaited)

    def verdict(self) -> Verdict | None:
        """Return the answer in words; None until there is one."""
        if not self.answer:
            return None
        short = of_study(self.answer)
        judges_model = bool(short.figures and self.answer.get("evaluation"))
        return Verdict(short.tone, study_message(self.answer), judges_model)

    def regression_warning(self) -> Message:
        """Warn of a regression with too many terms, unless the verdict says so."""
        warning = why_too_many_terms(self.job)
        if not warning or not self.answer:
            return warning
        failure = regression_failure(self.answer)
        # The verdict on a model leaves the regression out.
        return NO_MESSAGE if failure.text in study_message(self.answer).text else failure

    def _why_absent(self, name: str) -> str:
        roster = self._local.progress.start.roster
        return next((s.state for s in roster if s.name == name and s.state != Standing.READY), "")
