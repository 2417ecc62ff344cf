"""One round of a run: local training, exchange with the neighbours, mixing, metrics.

The neighbours can fetch a round's message before it is evaluated. Long work pauses between batches,
so that the owner can pause training, checkpoints are saved, and other commands are answered.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from itertools import repeat
from typing import Any, TypeVar

import trio

from daemon.job.exchange.async_rounds import AsyncExchange
from daemon.job.exchange.edges import Exchanged
from daemon.job.exchange.inbox import Gathered
from daemon.job.exchange.outbox import Outgoing
from daemon.job.exchange.rounds import RoundExchange
from daemon.job.monitors.convergence import Convergence
from daemon.job.monitors.course import Course
from daemon.job.monitors.early_end import Patience
from daemon.job.monitors.evaluator import Evaluator
from daemon.job.monitors.pace import ALONE, LINE, WORK, Pace
from daemon.job.privacy.leak_meter import LeakMeter
from daemon.job.privacy.ledger import Ledger
from daemon.job.processes.learner_process import Learner
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.progress import repeats, size_after
from daemon.job.state.trust import NOT_FINITE, Trust
from daemon.job.state.waiting import REPORT_S
from daemon.job.training.checkpoints import Checkpoints
from daemon.job.training.spectral_gap import SpectralGap
from daemon.job.training.twins import TWINS, Twins
from learner.job.reasons import ENDED, SLOW_LINE, SLOW_WORK, joined
from learner.job.settings import Job, Robust
from learner.protocol.channel import Buffer
from learner.protocol.messages import (
    Command,
    Configured,
    LocalDone,
    Meet,
    Met,
    Mix,
    Mixed,
    Reply,
    RunLocal,
    ScriptTold,
    TellScript,
    Working,
)
from learner.protocol.shared_memory import Payload

R = TypeVar("R", bound=Reply)
Exchange = RoundExchange | AsyncExchange

# If the learner has finished no batch for this long, this peer no longer reports that it is
# working, and its neighbours continue without it. One batch of a large model may take minutes.
STUCK_S = 600.0


# After this time without a step, the owner of a training script is told.
NO_STEP_S = 60.0
NO_STEP = (
    "the training script has done no step for a minute; it has to call peer.step() after each"
    " optimizer step"
)


SCRIPT_ENDED = "the training script has ended in round {} of {}; its last model is mixed"

# What the job's author is told of a slow peer.
SLOW = {LINE: SLOW_LINE, WORK: SLOW_WORK}
# In the store: the last runs that this peer has trained with others.
TOGETHER, KEPT_RUNS = "together", 20


class Rounds:
    """Runs the rounds of one run, one after the other."""

    def __init__(
        self,
        local: LocalPeer,
        learner: Learner,
        exchange: Exchange,
        checkpoints: Checkpoints,
        nursery: trio.Nursery,
        *,
        job: Job,
        ready: Configured,
        history: Sequence[Mapping[str, Any]],
        lies: bool,
        ledger: Ledger,
    ) -> None:
        """`history`: the stored metrics of the run's last rounds; `lies`: this peer attacks its
        neighbours, for tests of robustness. `ledger` says which rounds train."""
        self._ledger = ledger
        run = local.progress.run
        self._leaks = LeakMeter(local, learner, run=run, job=job, ready=ready)
        self._local, self._learner, self._exchange = local, learner, exchange
        self._checkpoints, self._job, self._lies = checkpoints, job, lies
        self._size_bytes = ready.message_bytes
        now = trio.current_time()
        self.evaluator = Evaluator(local, learner, job.training, ready)
        self._spectral_gap = SpectralGap(nursery)
        self._twins = Twins()
        self.converged = Convergence(job.training)
        self.pace = Pace(
            job, self._size_bytes, local.progress.author, has_partners=local.others() > 0
        )
        self.pace.remember(history)
        self._course = Course(ready.test_samples)
        self._course.remember(history)
        can_evaluate = job.trains_script or ready.test_samples > 0
        self._patience = Patience(local, job.training, can_evaluate=can_evaluate)
        self._patience.remember(history)
        if ready.device_warning:
            self.pace.warnings["device"] = ready.device_warning
            data = {"kind": "device", "round": ready.round, "reason": ready.device_warning}
            local.report("train.warning", data)
        self.repeats = repeats(history)  # how often this peer, cut off, has done its round again
        self.ended = ""  # in which round the training script has ended, if it has
        self.exchanged: list[str] = []  # neighbours of exchanges over several rounds, just added
        self._moved_at, self._done_before = now, 0
        self._is_exchanging = False
        self.newest: Mapping[str, Any] = history[-1] if history else {}  # metrics
        self._show_pace()

    async def run(self, number: int) -> None:
        """Run round `number`. It is complete only if it counts (`progress`). Raises LearnerFailed
        or LearnerDied."""
        local, exchange = self._local, self._exchange
        started, traffic = trio.current_time(), local.overlay.traffic()
        await self.add_exchanges(exchange.take_completed())
        restart = exchange.begin(number)
        lie_to = tuple(sorted(local.overlay.links)) if self._lies else ()
        rests = await self._ledger.rests(number, has_ended=bool(self.ended))
        done, vectors = await self._work(RunLocal(number, restart, lie_to, rests), LocalDone)
        if done.steps:
            await self._ledger.on_steps()
        if not done.ended:
            self.ended = ""
        elif not self.ended:
            self.ended = SCRIPT_ENDED.format(number, self._job.training.rounds)
        self.evaluator.begin(number + self.repeats, done.steps, done.seconds)
        partners = self.partners()
        is_counted = self._counts(partners)
        is_attacked = not rests and self._leaks.is_due(number)
        async with trio.open_nursery() as nursery:
            if is_attacked:
                nursery.start_soon(self._leaks.begin)
            nursery.start_soon(self.evaluator.before_mixing)
            self._is_exchanging = True  # the exchange has its own time limits
            if is_counted:
                if vectors:
                    exchange.offer(number, Outgoing.split(vectors, self._size_bytes, lie_to))
                gathered = await exchange.exchange(number, done.seconds)
            else:
                gathered = exchange.without_partners()
            self._is_exchanging = False
        if self._job.trains_script and done.steps:
            await self._look_for_twins(vectors, gathered)
        judged = self.evaluator.whom_to_judge(gathered.received)
        mixed, vectors = await self._mix(number, gathered, is_counted=is_counted, judged=judged)
        exchange.settle(gathered, mixed)
        if vectors and is_counted:  # async: the message is the result of the mixing
            exchange.offer(number, Outgoing.split(vectors, self._size_bytes, lie_to))
        gathered = gathered.without_messages()
        if is_attacked:
            await self._leaks.end(number)
        if is_counted:
            local.progress.round, self.repeats = number, 0
            exchange.finish(number)
        else:
            self.repeats += 1
        self._remember_company(partners, trio.current_time() - started)
        await self.evaluator.after_mixing(judged)
        figures = {
            **self._measured(done, gathered, mixed),
            "round_s": trio.current_time() - started,
            "bytes_sent": local.overlay.traffic().data_sent - traffic.data_sent,
            "bytes_received": local.overlay.traffic().data_received - traffic.data_received,
        }
        self._patience.add(number, figures)
        self._warn(number, figures, done.seconds, gathered)
        self._record(number, figures)
        self.converged.add(mixed.change, mixed.distance)

    def _measured(self, done: LocalDone, gathered: Gathered, mixed: Mixed) -> dict[str, Any]:
        """The metrics of a round's work, exchange, mixing and evaluations."""
        figures, graph = gathered.figures(), self._local.overlay.graph
        seen = self.evaluator.figures()
        return {
            **figures,
            "loss": done.loss if done.loss is not None else mixed.loss,
            **seen,
            "consensus_distance": mixed.distance,
            "change": mixed.change,
            **final_weights(self._job, gathered, mixed),
            **update_trust(self._local.trust, self._job.robust, gathered, mixed),
            "reported": {**done.figures, **seen["reported"]} or None,
            "mixed": figures["mixed"] + len(self.exchanged),
            "exchanged": self.exchanged,
            "merged": None,
            "spectral_gap": self._spectral_gap.newest(
                graph, self._job.gossip.mixing, self._exchange.epoch
            ),
            "local_s": done.seconds,
            "mix_s": mixed.seconds,
        }

    def partners(self) -> tuple[str, ...]:
        """The neighbours that train this run with this peer. In async mode, a peer that was cut off
        first takes up the round of the others."""
        local, exchange = self._local, self._exchange
        mine, linked = local.train_state(), local.overlay.links.keys()
        if exchange.lockstep:
            return local.view.partners(mine, linked, lead=exchange.lead)
        leaders = self.leaders() if self.repeats else {}
        ahead = {peer for peer, round in leaders.items() if round > mine.round}
        return local.view.partners(mine, linked - ahead, lead=math.inf)

    def leaders(self) -> dict[str, int]:
        """The rounds of the neighbours whose round this peer takes up."""
        mine, rounds = self._local.train_state(), self._job.training.rounds
        return self._local.view.leaders(mine, lead=self._exchange.lead, rounds=rounds)

    def _counts(self, partners: Sequence[str]) -> bool:
        """Whether the current round counts (see `progress`). With leaders, this peer takes up
        their round next."""
        mine, view = self._local.train_state(), self._local.view
        if partners or not self._local.progress.was_joint:
            return True
        return view.progress(mine.run) > mine.round and not self.leaders()

    def _remember_company(self, partners: Sequence[str], round_s: float) -> None:
        """Record with how many others this peer trains."""
        local, progress = self._local, self._local.progress
        progress.company = size_after(progress.company, local.trainers(), round_s)
        if partners and not progress.was_joint:
            progress.was_joint = True
            runs = [*local.store.get(TOGETHER).split(), progress.run][-KEPT_RUNS:]
            local.remember({TOGETHER: " ".join(runs)})

    async def add_exchanges(self, completed: Sequence[Exchanged]) -> None:
        """Add completed exchanges over several rounds to the model."""
        self.exchanged = []
        for exchanged in completed:
            command = Meet(exchanged.peer, exchanged.offer.version)
            reply, _ = await self._learner.call(command, Met, [exchanged.mine, exchanged.theirs])
            if reply.rejected:
                detail = "in an exchange over several rounds"
                self._local.trust.refuse(exchanged.peer, NOT_FINITE, detail)
            else:
                self.exchanged.append(exchanged.peer)

    async def report_work(self) -> None:
        """During long rounds, tell the neighbours regularly that this peer is working."""
        while True:
            await trio.sleep(REPORT_S)
            is_working = self._is_exchanging or trio.current_time() - self._moved_at < STUCK_S
            if self._local.progress.state == "training" and is_working:
                self._local.send_state()

    async def _mix(
        self, number: int, gathered: Gathered, *, is_counted: bool, judged: str
    ) -> tuple[Mixed, Buffer]:
        """Mix what was gathered. In async jobs, the result is the message for the neighbours. The
        learner keeps the message of the neighbour to be `judged`."""
        payload: list[Payload] = [r.vectors for r in gathered.received.values()]
        command = Mix(
            number,
            gathered.own_weight,
            tuple(gathered.weights[peer] for peer in gathered.received),
            len(gathered.steps),
            senders=tuple(gathered.received),
            sizes=tuple(memoryview(vectors).nbytes for vectors in payload),
            copies=gathered.copies,
            counts=is_counted,
            judged=judged,
        )
        payload += [*gathered.earlier, *gathered.steps]
        return await self._work(command, Mixed, payload)

    async def _work(
        self, command: Command, answer: type[R], payload: Sequence[Payload] = ()
    ) -> tuple[R, Buffer]:
        """Send a command for long work, which pauses between batches."""
        self._moved_at = trio.current_time()
        return await self._learner.call(command, answer, payload, between=self._between_batches)

    async def _between_batches(self, working: Working) -> None:
        local = self._local
        local.progress.step, local.progress.steps = working.done, working.steps
        if local.pause:
            await self._pause()
        is_idle = self._job.trains_script and trio.current_time() - self._moved_at > NO_STEP_S
        self.enter_training(NO_STEP if is_idle else "")
        if working.done != self._done_before:  # a training script can be stuck in a step
            self._moved_at, self._done_before = trio.current_time(), working.done
        if self._checkpoints.is_due():
            await self._checkpoints.save()

    async def _look_for_twins(self, vectors: Buffer, gathered: Gathered) -> None:
        mine = gathered.earlier or repeat(vectors)
        theirs = ((peer, one.vectors) for peer, one in gathered.received.items())
        if (twin := self._twins.compare(zip(mine, theirs, strict=False))) is not None:
            await self.warn("twins", TWINS.format(self._local.name_of(twin)))

    async def warn(self, kind: str, reason: str) -> None:
        """Tell the owner, also in the training script's terminal, unless this is known."""
        if self.pace.warnings.get(kind) == reason:
            return
        self.pace.warnings[kind] = reason
        data = {"kind": kind, "round": self._local.progress.round, "reason": reason}
        self._local.report("train.warning", data)
        await self._learner.call(TellScript("say", reason), ScriptTold)

    def enter_training(self, reason: str = "") -> None:
        """Enter the state `training`; without a script, the reason says so."""
        self._local.enter("training", self.ended or reason, ENDED if self.ended else "")

    async def _pause(self) -> None:
        """Wait until the owner continues; a training script waits as well."""
        if self._job.trains_script:
            await self._learner.call(TellScript("pause"), ScriptTold)
        while pause := self._local.pause:
            self._local.enter("paused", pause)
            await self._local.changed()
        if self._job.trains_script:
            await self._learner.call(TellScript("resume"), ScriptTold)

    def _warn(
        self, number: int, figures: dict[str, Any], local_s: float, gathered: Gathered
    ) -> None:
        early_s, exchange_s = gathered.early_s, gathered.exchange_s
        self.pace.has_partners |= self._local.others() > 0
        if self._course.add(number, figures):
            data = {"kind": "worse", "round": number, "reason": self._course.warning}
            self._local.report("train.warning", data)
        for kind in self.pace.add(figures, local_s=local_s, early_s=early_s, exchange_s=exchange_s):
            data = {"kind": kind, "round": number, "reason": self.pace.warnings[kind]}
            self._local.report("train.warning", data)
        self._show_pace()

    def _show_pace(self) -> None:
        progress = self._local.progress
        progress.worse = self._course.warning
        warnings = self._ledger.warning, progress.worse, *self.pace.warnings.values()
        progress.warnings = [*filter(None, warnings)]
        progress.alone_rounds = self.pace.alone_rounds
        found = [SLOW[kind] for kind in self.pace.warnings if kind in SLOW]
        if progress.slow != joined(found):
            progress.slow = joined(found)
            self._local.touch()

    def record_merge(self, figures: Mapping[str, Any]) -> None:
        """After the merge, the last round's metrics anew. Who trained alone before, for example
        over a slow connection, has now mixed with the others."""
        self.repeats = self.pace.alone_rounds = 0
        self.pace.warnings.pop(ALONE, None)
        self._show_pace()
        self._record(self._local.progress.round, {**self.newest, **figures})

    def _record(self, number: int, figures: dict[str, Any]) -> None:
        local, self.newest = self._local, figures
        # The figures of the last evaluation stay until the next one.
        newest = {k: value for k, value in figures.items() if value is not None}
        if figures.get("reported"):
            newest["reported"] = local.progress.figures.get("reported", {}) | figures["reported"]
        local.progress.figures |= newest
        local.progress.took(figures["round_s"])
        if not self._job.privacy.active:  # a loss on the records tells something about them
            local.share_metrics()
        local.events.add("train.round", {"round": number, **figures})
        local.rounds.add(local.progress.run, number, figures)


def final_weights(job: Job, gathered: Gathered, mixed: Mixed) -> dict[str, Any]:
    """The metrics of the mixing weights, if a robust rule or the algorithm (by ages, by losses)
    changed those of `gathered`."""
    if mixed.weights is None or job.traits.pushes:
        return {}
    used = dict(zip(gathered.received, mixed.weights, strict=True))
    return {
        "own_weight": 1.0 - sum(used.values()),
        "weights": {peer: round(weight, 6) for peer, weight in used.items()},
    }


def update_trust(trust: Trust, robust: Robust, gathered: Gathered, mixed: Mixed) -> dict[str, Any]:
    """Record in `trust` whose messages were refused or were rejected by a robust rule. Returns the
    metrics of this."""
    senders = tuple(gathered.received)
    refused = [senders[index] for index in mixed.rejected]
    for peer in refused:
        trust.refuse(peer, NOT_FINITE, f"in round {mixed.round}")
    if not robust.active:
        return {}
    trust.check_tolerance(len(gathered.partners), robust.liars)
    if mixed.weights is None:
        return {}
    used = dict(zip(senders, mixed.weights, strict=True))
    trust.add_round({p: gathered.weights[p] for p in used if p not in refused}, used)
    return {"dropped": sum(not weight for weight in used.values())}
