"""Describes in words how a run's time is spent, what its bottleneck is, and what would help.

`daemon.job.state.time_use` has the measurements. The job's status, the progress display of
`gossipd run` and the closing lines in a script's terminal all take their texts from here.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import assert_never

from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.time_use import MIN_LOST_S, Limit
from daemon.job.state.waiting import MIN_RATE
from gossipd.api.training import TimeUse
from gossipd.quantities import data_size, factor_in_words, plan_in_words
from learner.job.combinations import allows_clock
from learner.job.planning import GOOD_SHARE, MIN_MESSAGE_BYTES
from learner.job.plans import why_no_plan
from learner.job.settings import Job
from overlay.identity.ids import short

SEE_MANUAL = "see gossipd manual bandwidth"
# A connection is named as the bottleneck if all other connections are this many times as fast.
SLOWER = 2


def shorter_waits(job: Job) -> str:
    """Return the change of the job's settings that would let fast peers wait less for slow ones."""
    # Rounds already have a fixed duration, so a single step must take longer than a round.
    if job.training.round_s:
        return "a longer training.round_s"
    if allows_clock(job):
        return "training.round_s"
    if job.privacy.secure_aggregation:
        return "a smaller model"
    return 'training.mode = "async"'


class TimeReport:
    """Describes the current run of a job."""

    def __init__(self, local: LocalPeer, job: Job, *, has_plan: bool) -> None:
        self._local = local
        self._job = job
        self._has_plan = has_plan
        # `_use.whole` sums up the whole run, and `_use.usual_plan` is the median of recent plans.
        self._use = local.progress.time_use

    def to_json(self, *, is_over: bool, told_slow: Collection[str] = ()) -> TimeUse:
        """Return the value of the key `time` in the job's status.

        The fraction of time in steps and the bottleneck refer to the recent rounds, or to the whole
        run if it `is_over`. `told_slow` lists the members that have reported that their connections
        are too slow for a round.
        """
        time_use = self._use
        upgrade_advice = self._upgrade_advice()
        limit, remedy = self._limit_and_remedy(time_use.limit(is_over=is_over))
        slow_peers = {*time_use.slow_peers, *told_slow} - {self._local.overlay.my_id}
        return {
            "steps_share": time_use.judged(is_over=is_over).share,
            "rounds": time_use.judged(is_over=is_over).rounds,
            "bytes_sent": time_use.whole.bytes_sent,
            "bytes_received": time_use.whole.bytes_received,
            "plan": time_use.usual_plan if is_over else time_use.plan,
            "step_factor": time_use.step_factor,
            "whole_models": upgrade_advice if upgrade_advice and self._would_compress() else "",
            "limit": limit,
            "advice": remedy,
            "too_slow": self._too_slow(slow_peers) if slow_peers else "",
        }

    def last_lines(self) -> list[str]:
        """Return the lines to print at the end of a run. A short run without a plan gets no
        summary.
        """
        time = self.to_json(is_over=True)
        share = time["steps_share"]
        lines = []
        if share is not None and (time["plan"] or self._use.whole.total_s >= MIN_LOST_S):
            line = (
                f"steps took {100 * share:.0f} % of the time; sent {data_size(time['bytes_sent'])},"
                f" received {data_size(time['bytes_received'])}"
            )
            lines.append(f"{line}; plan: {plan_in_words(time['plan'])}" if time["plan"] else line)
        if scaled := factor_in_words(time["step_factor"]):
            lines.append(f"the last steps were {scaled}")
        if time["whole_models"] and time["whole_models"] not in time["advice"]:
            lines.append(f"whole models were sent: {time['whole_models']}")
        if time["limit"]:
            lines.append(f"the run was limited by {time['limit']}; {time['advice']}")
        if time["too_slow"]:
            lines.append(time["too_slow"])
        return lines

    def _limit_and_remedy(self, limit: Limit | None) -> tuple[str, str]:
        """Return the bottleneck in words, and a remedy. Both are '' without a bottleneck."""
        local = self._local
        match limit:
            case None:
                return "", ""
            case Limit.TRANSFERS:
                return self._slowest_line(), self._transfer_remedy()
            case Limit.PARTNERS:
                # The partner for whose steps this peer has waited longest.
                slowest = next(iter(local.progress.waits.shares_by_peer()), None)
                # If rounds wait for each other, a partner that gets its models late also ends its
                # steps late. So the real cause is its line.
                if slowest is not None and slowest == self._slowest_sender():
                    return self._slowest_line(), self._transfer_remedy()
                who = "other peers" if slowest is None else local.name_of(slowest)
                return f"the steps of {who}", self._submit_with(shorter_waits(self._job))
            case Limit.OWN_WORK:
                change = f"a higher training.evaluate_every, or {self._longer_rounds()}"
                return "mixing and evaluating at this peer", self._submit_with(change)
            case _:
                assert_never(limit)

    def _slowest_sender(self) -> str | None:
        """Return the member whose messages travel far more slowly than all others', if any."""
        if plan := self._use.usual_plan:
            return plan["slowest"]
        links = self._local.overlay.links
        rates = {peer: rate for peer, link in links.items() if (rate := link.speeds.received)}
        ranked = sorted(rates, key=rates.__getitem__)
        is_clear = len(ranked) > 1 and SLOWER * rates[ranked[0]] < rates[ranked[1]]
        return ranked[0] if is_clear else None

    def _slowest_line(self) -> str:
        """Name the slow line in words, or the transfers in general if no line stands out."""
        local = self._local
        slowest = self._slowest_sender()
        if slowest == local.overlay.my_id:
            return "this peer's line"
        if slowest is not None:
            return f"the line of {local.name_of(slowest)}"
        if partners := local.progress.results.metrics.get("weights"):  # mixing weights, by partner
            return f"the transfers between this peer and {local.names_of(partners)}"
        return "the transfers of models"

    def _transfer_remedy(self) -> str:
        job = self._job
        local = self._local
        if self._use.trouble:  # a warning of the exchange (`measurements.troubles`)
            return self._use.trouble
        if obstacle := why_no_plan(job):
            remedy = f"{self._submit_with(self._longer_rounds())} ({obstacle} allows no plan)"
        elif remedy := self._upgrade_advice():
            if not self._has_plan:
                remedy += ", and plan.auto = true in the job"
        elif block_advice := self._block_advice():
            remedy = block_advice
        elif job.plan.is_fixed:
            remedy = self._submit_with("plan.auto = true in place of its fixed plan")
        elif self._has_plan and self._use.usual_plan and job.privacy.secure_aggregation:
            remedy = (
                "a secure sum is not compressed, and the run's length and the owners' numbers of"
                " records limit its turns. A faster line helps (check overlay.upload_limit), or"
                " fewer trained weights (LoRA)"
            )
        elif self._has_plan and self._use.usual_plan:
            remedy = (
                "the plan saves what it can without harm to the model. A faster line helps"
                " (check overlay.upload_limit), or fewer trained weights (LoRA), or a larger batch"
            )
        elif self._has_plan or local.progress.model.size_bytes < MIN_MESSAGE_BYTES:
            # The plan has chosen not to compress, or the model is too small for compression.
            remedy = self._submit_with(self._longer_rounds())
        else:
            remedy = self._submit_with("plan.auto = true")
        return f"{remedy}; {SEE_MANUAL}"

    def _would_compress(self) -> bool:
        """Whether the plan would compress if all partners could."""
        if self._job.privacy.secure_aggregation:
            return False
        is_large = self._local.progress.model.size_bytes >= MIN_MESSAGE_BYTES
        loses_much_time = (self._use.whole.share or 1.0) < GOOD_SHARE
        return self._job.plan.bits > 0 or (self._has_plan and is_large and loses_much_time)

    def _upgrade_advice(self) -> str:
        """Say which members need an upgrade before the plan can take effect; '' if none does."""
        if names := ", ".join(map(self._local.name_of, self._use.without_kernels)):
            return (
                f"compression needs numba, which cannot be loaded at {names} (see learner.log"
                " there); run pip install --upgrade numba, and restart gossipd"
            )
        return ""

    def _block_advice(self) -> str:
        """Say which blocked members keep the plan from compressing; '' if none does."""
        plan = self._use.plan
        is_compressed = plan is not None and plan["bits"] > 0
        if is_compressed or not self._would_compress():
            return ""
        local = self._local
        blocked_by_others = local.view.blocked_by_others()
        blocked = [
            peer
            for peer in local.overlay.links
            if local.trust.blocks(peer) or short(peer) in blocked_by_others
        ]
        if not blocked:
            return ""
        return f"compression needs all owners to block {local.names_of(blocked)}, or none"

    def _too_slow(self, peers: Collection[str]) -> str:
        text = f"the connection to {self._local.names_of(peers)} is too slow for a round"
        if self._has_plan and self._local.progress.model.size_bytes >= MIN_MESSAGE_BYTES:
            rate = f"{8e-6 * MIN_RATE:g} Mbit/s"
            return f"{text} (below {rate}), so rounds go on without it; it needs a faster line"
        return f"{text}, so most rounds go on without it; {self._transfer_remedy()}"

    def _longer_rounds(self) -> str:
        """Return the change of the job's settings that makes rounds longer."""
        training = self._job.training
        if training.round_s:
            return "a longer training.round_s"
        return f"more training.{'local_epochs' if training.local_epochs else 'local_steps'}"

    def _submit_with(self, change: str) -> str:
        return f"{self._local.progress.leader_name or 'you'} can submit the job with {change}"
