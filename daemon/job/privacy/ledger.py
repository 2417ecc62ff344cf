"""Counts the private steps that all jobs take on this peer's data, and limits their ε.

Each round asks the ledger before it trains. A *noise schedule* (`NoiseScheduled`) says with how
much noise, and for how many more rounds, a run may train. Its `steps` are those of one round,
`noise` is the noise multiplier, and `rate` is the sampling rate.

Until a script has attached, the schedule has the rate 0, and the learner takes no step with it.
Apart from all steps, the owner can *declare* an ε as spent, as after a restore from a backup.

Rules kept here:
- the steps of a round are written to disk before the learner takes them. After `kill -9` at any
  moment the ledger has at least what was spent; a round that is repeated counts again. With
  `training.delay`, a round is counted during the previous round's exchange, because its first steps
  are taken then;
- if a limit is reached, or the ledger cannot be written, the round rests, and so reveals nothing;
- after a restore (`daemon.storage.stale_state`), private training waits until the owner states how
  much was spent since the backup;
- jobs that train at the same time share the owner's limit. A new schedule cannot use the budget
  that other jobs have already reserved;
- if a run sends something that ε does not cover, this is recorded too (UNCOUNTED), so that its ε is
  not shown as a complete guarantee.
"""

from __future__ import annotations

import math
from contextlib import suppress

from daemon.config.settings import PrivacySettings
from daemon.job.privacy.ancestors import ancestors
from daemon.job.processes.learner_process import Learner
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.spent import declared
from daemon.storage.job_store import JobStore
from daemon.storage.stale_state import EPSILON_UNKNOWN
from daemon.storage.store import PrivateSteps, StoreFailed
from gossipd.messages import ASK_OPERATOR, NO_MESSAGE, Message, Remedy
from learner.job.settings import Job
from learner.protocol.messages import CountPrivacy, NoiseScheduled, PrivacyCounted, ScheduleNoise

# A key in the store, followed by a run's name: the causes why ε does not cover the whole run,
# separated by spaces.
UNCOUNTED = "record uncounted "
# The causes: steps without noise, which scripts could take up to 0.8.0, and the weights of an
# imported file.
SCRIPT = "script"
IMPORT = "import"

UNSURE = Message(
    "this data directory is from a backup or snapshot, which does not know what was spent since",
    Remedy(
        "private training waits until you say it: gossipctl privacy confirm EPSILON",
        page=f"private training waits: {ASK_OPERATOR} to confirm the spent budget",
    ),
)


class Ledger:
    """Counts the private steps of one run, and enforces the budgets."""

    def __init__(
        self, local: LocalPeer, learner: Learner, *, run: str, job: Job, owner: PrivacySettings
    ) -> None:
        self._local = local
        self._store = local.store
        self._learner = learner
        self._run = run
        self._job = job
        self._owner = owner  # its `epsilon` is the owner's limit over all jobs; 0 for no limit
        self._schedule: NoiseScheduled | None = None  # None until the next round makes one
        self._rounds_left = 0  # how many more rounds the limits allow
        self._is_counted = True  # False while the schedule has the rate 0
        self._unwritten: set[str] = set()  # causes for UNCOUNTED that are not stored yet
        self._reschedules = 0  # counts the calls of `reschedule`
        # The round whose steps were counted before that round began; 0 for none.
        self._counted_ahead = 0
        self.warning = NO_MESSAGE  # why the last round could not train; empty if it could

    @property
    def is_spent(self) -> bool:
        """Whether the limits allow no further round."""
        return self._schedule is not None and self._is_counted and not self._rounds_left

    def reschedule(self) -> None:
        """Discard the schedule, because the counted steps or the limits have changed."""
        self._schedule = None
        self._reschedules = self._reschedules + 1

    def release(self) -> None:
        """Give the reserved budget back to the other jobs, because this run has stopped."""
        self._local.reserved_steps.pop(self._run, None)

    async def note_uncounted(self, cause: str) -> None:
        """Record that something not covered by ε enters the run's model. If the write fails, the
        store reports the error and the next round tries again."""
        self._unwritten.add(cause)
        # Remove the ε from this peer's statement.
        self._local.contribution.on_noise_scheduled(None)
        await self._write_uncounted()

    async def _write_uncounted(self) -> None:
        store = self._store
        new = set(self._unwritten)
        with suppress(StoreFailed):
            causes = sorted({*await store.in_thread(uncounted, store, self._run), *new})
            await store.in_thread(store.put, {UNCOUNTED + self._run: " ".join(causes)})
            self._unwritten -= new

    async def on_steps(self) -> None:
        """Repeat a failed write of `note_uncounted`. Call this after a round's steps, before their
        result is sent.
        """
        if self._unwritten:
            await self._write_uncounted()

    async def unsure(self) -> Message:
        """Return UNSURE if private training must wait after a restore; else an empty message."""
        store = self._store
        if not self._job.privacy.active or not await store.in_thread(store.get, EPSILON_UNKNOWN):
            return NO_MESSAGE
        return UNSURE

    async def rests(self, number: int, *, has_ended: bool = False) -> bool:
        """Whether round `number` rests. If it does not, its steps are written to the ledger now.

        `has_ended` is true if the training script has ended, and so takes no steps. Raises
        LearnerFailed, LearnerDied.
        """
        if not self._job.privacy.active:
            return False
        counted_round = self._counted_ahead
        self._counted_ahead = 0
        if counted_round == number:  # `count_ahead` has written its steps already
            return False
        if has_ended or self._job.rests(number):  # the last `privacy.settle` rounds only mix
            return True
        reason = await self._spend(number)
        if reason and reason != self.warning:
            self._local.report("privacy.spent", {"round": number, "reason": str(reason)})
        self.warning = reason
        return bool(reason)

    async def count_ahead(self, number: int) -> bool:
        """Whether round `number` may take steps before it begins. If so, all of its steps are in
        the ledger, and `rests` does not count them again. Raises LearnerFailed, LearnerDied."""
        if await self.rests(number):
            return False
        self._counted_ahead = number
        return True

    async def _spend(self, number: int) -> Message:
        """Write the steps of a round to the ledger. Returns why the round must not train, or an
        empty message if it may.
        """
        store = self._store
        # The lock keeps two jobs from reserving the same unused budget.
        while self._schedule is None:
            async with self._local.reserved_steps.lock:
                reschedules = self._reschedules
                new_schedule = await self._make_schedule(number)
                # If the owner has changed the ledger meanwhile, the new schedule is outdated, and
                # the loop makes another.
                if reschedules == self._reschedules:
                    self._schedule = new_schedule
                    self._rounds_left = new_schedule.rounds
                    self._reserve(new_schedule)
        schedule = self._schedule
        self._is_counted = _has_counted_steps(schedule)
        if not self._is_counted:
            return NO_MESSAGE
        if not self._rounds_left:
            return schedule.reason or self._why_spent()
        taken = PrivateSteps(self._run, schedule.noise, schedule.rate, schedule.steps)
        try:
            await store.in_thread(store.add_private_steps, taken)
        except StoreFailed as error:
            return Message(
                f"the ledger of private training cannot be written, so nothing is trained: {error}"
            )
        # A restored snapshot would lack these steps. So leave a mark at the other members, by which
        # this peer would notice the restore (`daemon.snapshots`).
        self._local.timeline.mark_soon()
        self._rounds_left -= 1
        self._reserve(schedule)
        return NO_MESSAGE

    def _reserve(self, schedule: NoiseScheduled) -> None:
        """Tell the other jobs which steps this run will still take."""
        steps = schedule.steps * self._rounds_left if _has_counted_steps(schedule) else 0
        self._local.reserved_steps[self._run] = PrivateSteps(
            self._run, schedule.noise, schedule.rate, steps
        )

    async def _make_schedule(self, number: int) -> NoiseScheduled:
        """Ask the learner how many more rounds the budgets allow, and with how much noise. Also
        update the ε in this peer's statement.
        """
        store = self._store
        owner = self._owner
        # Read the reserved steps before the spent steps. A round that happens in between is then
        # counted twice, instead of being missed.
        reservations = self._local.reserved_steps.values()
        reserved = [entry for entry in reservations if entry.steps and entry.run != self._run]
        taken = [*await store.in_thread(store.private_steps), *reserved]
        steps = tuple(
            (entry.run == self._run, entry.noise, entry.rate, entry.steps) for entry in taken
        )
        declared_by_run = await store.in_thread(declared, store)
        # Lower the owner's limit by the ε that the owner has declared as spent, apart from the
        # counted steps. The result must stay above 0, because 0 means no limit.
        limit = max(1e-6, owner.epsilon - sum(declared_by_run.values())) if owner.epsilon else 0.0
        command = ScheduleNoise(
            round=number,
            taken=steps,
            epsilon=limit,
            delta=owner.delta,
            declared=declared_by_run.get(self._run, 0.0),
        )
        schedule, _ = await self._learner.call(command, NoiseScheduled)
        self._local.contribution.on_noise_scheduled(
            await self._epsilon_of_model(schedule) if _has_counted_steps(schedule) else None
        )
        return schedule

    async def _epsilon_of_model(self, schedule: NoiseScheduled) -> float | None:
        """Return an upper bound of the ε that the final model will have for this peer's records,
        including the runs that it continues; None if something in them was not counted.
        """
        store = self._store
        runs = {self._run, *await store.in_thread(ancestors, store, self._run)}
        if await store.in_thread(lambda: any(uncounted(store, run) for run in runs)):
            return None
        taken = [entry for entry in await store.in_thread(store.private_steps) if entry.run in runs]
        declared_by_run = await store.in_thread(declared, store)
        spending_runs = {*declared_by_run, *(entry.run for entry in taken)}
        has_ancestor_spent = any(run != self._run and run in runs for run in spending_runs)
        # If only this run has spent anything, the job's own ε is the bound. Otherwise compose the
        # steps of all these runs, including the steps that this run will still take.
        if not has_ancestor_spent:
            return self._job.privacy.epsilon
        steps = [(entry.noise, entry.rate, entry.steps) for entry in taken]
        if schedule.rounds:
            steps.append((schedule.noise, schedule.rate, schedule.steps * schedule.rounds))
        counted, _ = await self._learner.call(CountPrivacy(tuple(steps)), PrivacyCounted)
        epsilon = counted.epsilon + sum(declared_by_run.get(run, 0) for run in runs)
        # Round up to two decimals. More would reveal something about the number of records.
        return math.ceil(100 * epsilon) / 100

    def _why_spent(self) -> Message:
        spent = Message(
            "the privacy budget is spent: this peer trains no more, and goes on to mix",
            page="the privacy budget is spent: this site trains no more, and goes on to mix",
        )
        if self._owner.epsilon:
            limit = f"your limit for all studies is ε = {self._owner.epsilon:g}"
            return spent.with_remedies(Remedy("see gossipctl privacy", page=limit))
        return spent.with_remedies(f"the job's limit is ε = {self._job.privacy.epsilon:g}")


def _has_counted_steps(schedule: NoiseScheduled) -> bool:
    return bool(schedule.rate)


def uncounted(store: JobStore, run: str) -> list[str]:
    """Return why a run has revealed more than its counted steps: SCRIPT, IMPORT, both or none."""
    return store.get(UNCOUNTED + run).split()
