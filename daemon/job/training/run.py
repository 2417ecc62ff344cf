"""One run of a job at this peer, from the first model to the last round.

Theory of operation. A run starts from the average of the neighbours' models, or from its own if
this peer has trained with them before (`Bootstrapper`), then repeats rounds (`Rounds`). A lockstep
(sync) round waits for its partners while they work or their messages arrive; an async round mixes
the messages that have arrived. The learner pauses between batches, so API calls and joining peers
can get a snapshot, an evaluation, an export or a checkpoint at any time. Only replacing the model
waits for the end of the round.

Rules kept here:
- a joining peer is `bootstrapping` until it has the average: it neither sends messages nor is it
  mixed;
- below `min_peers`, training waits and continues automatically when enough peers are present;
- a peer that was away takes up the round of the others (`progress`). It keeps its model, which
  the next exchange mixes with theirs, if the algorithm can mix models that have trained apart. Then
  no model is fetched, and what each peer has learnt counts as much as before;
- a peer that should have mixed with others and did not reports this at the end.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, TypeVar

import trio

from daemon.config.settings import PrivacySettings
from daemon.job.exchange.async_rounds import AsyncExchange
from daemon.job.exchange.inbox import BYTES_PER_VALUE
from daemon.job.exchange.rounds import RoundExchange
from daemon.job.merging.exchange import STREAM as MERGE
from daemon.job.merging.exchange import MergeExchange
from daemon.job.merging.merge import MergeAtEnd
from daemon.job.monitors.best_model import BestModel
from daemon.job.monitors.pace import ALONE
from daemon.job.posting.board import PostedJob
from daemon.job.privacy.ledger import IMPORT, Ledger
from daemon.job.processes.learner_process import (
    Between,
    Learner,
    LearnerDied,
    LearnerFailed,
    run_in,
)
from daemon.job.processes.reach import readable, written_for
from daemon.job.state.local_peer import LocalPeer, about
from daemon.job.state.neighbours import ACTIVE_STATES
from daemon.job.training import preparation
from daemon.job.training.bootstrap import (
    TENSORS,
    Bootstrapper,
    Donation,
    ModelDownloads,
    model_parts,
    of_other_layout,
)
from daemon.job.training.checkpoints import Checkpoints
from daemon.job.training.round import Exchange, Rounds
from learner.job.reasons import ENDED
from learner.protocol.channel import Buffer
from learner.protocol.messages import (
    AwaitScript,
    Command,
    Configured,
    Export,
    Exported,
    Import,
    Imported,
    Reply,
    ScriptAttached,
    ScriptTold,
    Snapshot,
    SnapshotTaken,
    TellScript,
)
from learner.protocol.shared_memory import Payload
from overlay.transfer.data_link import Blob, FetchFailed
from overlay.wire.messages import Want

R = TypeVar("R", bound=Reply)
Exchanges = tuple[Exchange | MergeExchange, ...]

# States in which this peer has no model or message of this run to give.
NOT_SERVING = ("starting", "bootstrapping", "failed")
# Rounds without a partner after which a training script's layers are compared with the others'.
MISSED_ROUNDS = 2
PREPARATION = "preparation"  # a kind of warning
OTHER_LAYERS = (
    "this peer's script trains other layers than that of {}, so their models are not mixed."
    " Unfreeze the same layers in the same round at all peers, for example by peer.steps_done"
)
# A peer that failed to catch up with its neighbours trains on its own model this long, then
# retries.
CATCH_UP_RETRY_S = 30.0
# A peer that continues a run waits at most this long for the first links. Without them it would do
# short rounds alone.
FIRST_LINK_S = 10.0


class Run:
    """Trains one posted job with a learner that is ready."""

    def __init__(
        self,
        local: LocalPeer,
        posted: PostedJob,
        learner: Learner,
        nursery: trio.Nursery,
        *,
        ready: Configured,
        folder: Path,
        tensors: Payload = b"",
        history: Sequence[Mapping[str, Any]] = (),
        was_joint: bool = False,
        lies: bool = False,
        await_script: Between | None = None,
        owner: PrivacySettings = PrivacySettings(),  # noqa: B008 (frozen)
    ) -> None:
        """`ready` and `tensors`: the learner's reply to Configure; `folder` has the run's
        checkpoints; `history`, `lies` as in Rounds.
        `was_joint`: this peer has trained the model with others.
        `owner`: the owner's limits over all jobs.
        `await_script` is called regularly while the learner waits for a training script."""
        self._local, self._job, self._learner, self._nursery = local, posted.job, learner, nursery
        self._ready, self._await_script, self._folder = ready, await_script, folder
        self._tensors = tensors
        self._round_lock = trio.Lock()  # held during a round, so that the model is not replaced
        self._catch_up_at = 0.0
        self._links_until = trio.current_time() + FIRST_LINK_S if was_joint else -math.inf
        self.run = posted.run
        job = posted.job
        self.exchange = (RoundExchange if job.training.mode == "sync" else AsyncExchange)(
            local,
            nursery,
            run=self.run,
            job=job,
            ready=replace(ready, samples=about(ready.samples)),
            take_model=self._take_model,
        )
        self._merging = MergeAtEnd(local, learner, run=self.run, job=job, ready=ready, lies=lies)
        self.merging = self._merging.exchange
        self.exchanges: Exchanges = (self.exchange, self.merging)
        self.checkpoints = Checkpoints(local, learner, job=job)
        self._best = BestModel(local, learner, folder, job.training.best_by)
        local.progress.was_joint = was_joint
        self._report_start()
        self.ledger = Ledger(local, learner, run=self.run, job=job, owner=owner)
        self._rounds = Rounds(
            local,
            learner,
            self.exchange,
            self.checkpoints,
            nursery,
            job=job,
            ready=ready,
            history=history,
            lies=lies,
            ledger=self.ledger,
        )

    def _report_start(self) -> None:
        """Report the model and round from which this run starts."""
        local, ready, progress = self._local, self._ready, self._local.progress
        progress.round, progress.rounds = ready.round, self._job.training.rounds
        progress.samples = ready.samples
        progress.layout, progress.layout_text = ready.layout, ready.layout_text
        progress.model_bytes = BYTES_PER_VALUE * ready.dimension
        progress.earlier = ready.trained - ready.round
        progress.is_ready = True
        if ready.round:
            self._restart_sums()
        if ready.continues:
            data = {"run": ready.continues, "round": ready.round, "trained": ready.trained}
            local.report("train.continued", data)
        elif ready.round:
            local.report("train.resumed", {"round": ready.round})

    async def train(self) -> None:
        """Train all rounds, then enter the state `finished`. Returns if the run has to begin anew
        from its checkpoint: the others are at an earlier round, or return to a job that was
        finished without them."""
        try:
            await self._train()
        finally:
            self.ledger.release()

    async def _train(self) -> None:
        local, training = self._local, self._job.training
        progress = local.progress
        self._nursery.start_soon(self._rounds.report_work)
        bootstrapper = Bootstrapper(
            local,
            self._learner,
            run=self.run,
            job=self._job,
            ready=self._ready,
            tensors=self._tensors,
        )
        await self._bootstrap(bootstrapper)
        reason = self._why_already_finished()
        while not self._is_over():
            await self._wait_until_ready()
            await self._check_layout(bootstrapper)
            if leaders := self._leaders(bootstrapper):
                if max(map(local.view.round_of, leaders)) < progress.round:
                    await self.checkpoints.save()
                    return
                if await self._catch_up(bootstrapper, leaders):
                    continue
            before = progress.round
            if await self._complete_round(before + 1):
                completed = progress.round if progress.round > before else None
                await self._best.see(before + 1, self._rounds.newest)
                await self.checkpoints.end_round(completed)
        self.ledger.release()
        if self._ends_early:
            reason = f"no model has got better for {training.patience} rounds"
            self._rounds.repeats = self._rounds.pace.alone_rounds = 0  # nobody was missing
        if self._have_scripts_ended:
            reason = f"all training scripts have ended, after {progress.round} rounds"
            self._rounds.repeats = self._rounds.pace.alone_rounds = 0  # nobody was missing
        await self._rounds.add_exchanges(await self.exchange.finish_run())
        if self._rounds.exchanged:
            self._rounds.pace.alone_rounds = 0
            result = await self._rounds.evaluator.evaluate()
            progress.figures |= {"accuracy_after": result.accuracy, "test_loss": result.test_loss}
        if self._job.merges or (self._job.can_merge and self._is_merging_ordered):
            async with self._round_lock:
                merged = await self._merging.run(bootstrapper.start_from)
            if merged is not None:
                self._rounds.record_merge(merged)
                await self._best.see(progress.round, merged)
        await self.checkpoints.save()
        if self._job.trains_script:
            done = reason or f"{progress.round} of {training.rounds} rounds are done"
            await self._learner.call(TellScript("finish", done), ScriptTold)
        self._finish(reason)
        await self._until_others_return()

    @property
    def _is_merging_ordered(self) -> bool:
        return self._local.merges_for_all and not self._job.training.merge

    def _is_over(self) -> bool:
        """Whether the job's rounds are done: by all, or as many by this peer alone."""
        done = self._local.progress.round + self._rounds.repeats
        is_over = done >= self._job.training.rounds or self._ends_early
        return is_over or self._is_done() or self._have_scripts_ended

    @property
    def _ends_early(self) -> bool:
        """Whether no peer's model has got better for long (`evaluation.early_end`). In async jobs
        peers are in different rounds, so each ends at once."""
        progress = self._local.progress
        is_last = progress.round >= progress.last_round or not self.exchange.lockstep
        return is_last and progress.last_round > 0

    @property
    def _have_scripts_ended(self) -> bool:
        """Whether nobody trains any more."""
        return bool(self._rounds.ended) and self._local.others_ended

    async def _until_others_return(self) -> None:
        """After a job that this peer finished alone, wait until it can go on with others. A
        training script has ended, so it does not go on."""
        local, rounds = self._local, self._job.training.rounds
        is_over = self._is_done() or self._ends_early or local.progress.round >= rounds
        if self._job.trains_script or is_over:
            await trio.sleep_forever()
        met = self._finished_alone()
        while not self._rounds.partners() and self._finished_alone() <= met:
            if self._rounds.leaders():
                return
            await local.changed()

    def _finished_alone(self) -> set[str]:
        """The neighbours that have finished this job alone as well."""
        states = self._local.view.states().items()
        return {p for p, s in states if (s.run, s.state) == (self.run, "finished alone")}

    async def _check_layout(self, bootstrapper: Bootstrapper) -> None:
        """In the first round, peers may have begun at the same time with different models. Later, a
        training script may have unfrozen layers that the others do not train."""
        local = self._local
        await self._warn_of_preparation()
        if local.progress.round == 0:
            async with self._layout_errors():
                await bootstrapper.check_layout(local.train_state())
        elif self._job.trains_script and self._rounds.repeats >= MISSED_ROUNDS:
            mine, me = local.train_state(), local.overlay.my_id
            if (other := of_other_layout(local.view, mine, me)) is not None:
                await self._rounds.warn("layers", OTHER_LAYERS.format(local.name_of(other)))

    async def _warn_of_preparation(self) -> None:
        """Warn while a neighbour prepares its data by another version."""
        local, mine = self._local, self._local.train_state()
        others = local.view.prepare_otherwise(mine) if mine.trained else {}
        if (peer := next(iter(others), None)) is None:
            self._rounds.pace.warnings.pop(PREPARATION, None)
            return
        found = preparation.difference(local.name_of(peer), others[peer], mine.preparation)
        await self._rounds.warn(PREPARATION, "; ".join(found))

    @asynccontextmanager
    async def _layout_errors(self) -> AsyncIterator[None]:
        """Refuse a training script whose model is not the network's; its owner can start another
        one. Without a script, the job or this peer's data must change."""
        try:
            yield
        except LearnerFailed as error:
            if not self._job.trains_script:
                raise
            await self._learner.call(TellScript("refuse", str(error)), ScriptTold)
            raise LearnerFailed("script", str(error)) from None

    async def _complete_round(self, number: int) -> bool:
        """Run round `number`. Returns False if it has to be repeated, because the training script
        has ended; another one is attached then."""
        try:
            async with self._round_lock:
                await self._rounds.run(number)
        except LearnerFailed as error:
            if error.kind != "script":
                raise
            await self._learner.call(AwaitScript(), ScriptAttached, between=self._await_script)
            self.ledger.replan()  # another script may be private in another way
            return False
        return True

    async def _bootstrap(self, bootstrapper: Bootstrapper) -> None:
        """Choose the first model and round: the neighbours' average, or this peer's own model."""
        mine = self._local.train_state()
        async with self._layout_errors():
            await bootstrapper.wait_for_neighbours(mine)
        if (round := bootstrapper.round_of_less_trained(mine)) is None:
            leaders = bootstrapper.leaders(mine, lead=1) if mine.round else ()
            if leaders and self._keeps_model(leaders):
                self._rejoin(bootstrapper, leaders)
                return
            round = await bootstrapper.start(mine)
        if round is None and not mine.trained and self._job.trains_script:
            await bootstrapper.start_together()
        self._continue_at(round)
        if self._ready.continues:
            await self.checkpoints.save()  # from now on this run does not need the earlier one

    def _finish(self, reason: str) -> None:
        """Report that the job is finished, and whether this peer was alone at the end."""
        local, rounds = self._local, self._rounds
        if rounds.pace.is_alone or rounds.repeats:
            reason = rounds.pace.warnings.get(ALONE, "the other peers were away at the end")
            local.enter("finished alone", reason)
            number, alone = local.progress.round, rounds.pace.alone_rounds
            data = {"round": number, "rounds_alone": alone, "reason": reason}
            local.report("train.finished_alone", data)
        else:
            local.enter("finished", reason, ENDED if rounds.ended else "")
            local.report("train.finished", {"round": local.progress.round, "reason": reason})

    async def _wait_until_ready(self) -> None:
        """Wait while training is paused, fewer than `min_peers` peers are present, or an external
        topology has no graph for them; then enter the state `training`."""
        local, wanted, graph = self._local, self._job.peers_needed, self._local.overlay.graph
        while True:
            unsure = await self.ledger.unsure()  # first, because changes meanwhile would be missed
            present, problem = local.trainers(), graph.topology.problem
            if pause := local.pause:
                local.enter("paused", pause)
            elif unsure:
                local.enter("failed", unsure)
            elif problem:
                if local.progress.reason != problem:
                    local.report("train.failed", {"kind": "job", "reason": problem})
                local.enter("failed", problem)
            elif present == 1 and (conflict := local.version_conflict()):
                # A model that it trained alone would replace theirs after the upgrade.
                local.enter("waiting", conflict)
            elif present < wanted:
                local.enter("waiting", f"{present} of at least {wanted} peers are here")
            elif self._expects_links(present):
                local.enter("waiting", "the links to the other peers are not up yet")
                with trio.move_on_at(self._links_until):
                    await local.changed()
                continue
            else:
                break
            await local.changed()
        self._rounds.enter_training()

    def _expects_links(self, present: int) -> bool:
        """Whether this peer has just started, and none of the others has reported its state."""
        is_new = trio.current_time() < self._links_until
        return is_new and present > 1 and not self._local.view.states()

    def _leaders(self, bootstrapper: Bootstrapper) -> tuple[str, ...]:
        """The neighbours whose round counts for this peer. In async mode, rounds differ anyway, and
        only a peer that was cut off takes up another."""
        if not (self.exchange.lockstep or self._rounds.repeats):
            return ()
        if trio.current_time() < self._catch_up_at:
            return ()
        return bootstrapper.leaders(self._local.train_state(), lead=self.exchange.lead)

    async def _catch_up(self, bootstrapper: Bootstrapper, leaders: tuple[str, ...]) -> bool:
        """Continue at the round of the `leaders`, with this peer's model or from theirs. Returns
        False if theirs did not arrive."""
        local = self._local
        if self._keeps_model(leaders):
            self._rejoin(bootstrapper, leaders)
            return True
        local.report("train.behind", {"round": local.progress.round})
        if (round := await bootstrapper.start_from(leaders)) is None:
            self._catch_up_at = trio.current_time() + CATCH_UP_RETRY_S
            local.enter("training")
            return False
        self._continue_at(round)
        return True

    def _keeps_model(self, leaders: tuple[str, ...]) -> bool:
        """Whether the next rounds can mix this peer's model with those of the `leaders`: it has
        trained with others before, and there are rounds left."""
        states = [self._local.view.state(peer) for peer in leaders]
        return (
            self._job.exchanges_over_rounds
            and self._local.progress.was_joint
            and any(state is not None and state.state in ACTIVE_STATES for state in states)
        )

    def _rejoin(self, bootstrapper: Bootstrapper, leaders: tuple[str, ...]) -> None:
        """Take up the round of the `leaders` with this peer's own model."""
        before = self._local.progress.round
        self._continue_at(bootstrapper.take_up_round(leaders))
        self.exchange.skip(self._local.progress.round - before)
        self._local.report("train.rejoined", {"round": self._local.progress.round, "from": before})
        self._local.send_state()

    def _why_already_finished(self) -> str:
        """Why a new job has no rounds left to train, '' if it has some."""
        earlier, rounds = self._ready.continues, self._job.training.rounds
        if not earlier or self._local.progress.round < rounds:
            return ""
        return (
            f"run {earlier} has trained the {rounds} rounds of this job already; to continue,"
            " submit it with more training.rounds, or again with gossipctl job submit FILE --fresh"
        )

    def _continue_at(self, round: int | None) -> None:
        if round is not None:
            self._local.progress.round, self._rounds.repeats = round, 0
            self.exchange.on_model_replaced()

    def _is_done(self) -> bool:
        """Whether training has converged and the job says to stop then. Reports convergence."""
        converged = self._rounds.converged
        if converged.is_news():
            self._local.report("train.converged", {"round": self._local.progress.round})
        return converged.reached and self._job.training.on_converged == "stop"

    def _restart_sums(self) -> None:
        """The algorithm keeps a sum over all peers, and this peer has lost its part. A new member
        record changes the epoch, and then all peers restart the sums."""
        if self._ready.keeps_sum:
            self._local.overlay.describe_me()

    # Requests to the learner from outside the run.

    async def ask(self, command: Command, answer: type[R]) -> tuple[R, Buffer]:
        """Send the learner a command that changes nothing (`messages.LOOKS`).

        If the caller is cancelled (a client disconnected), the command still runs to its end.
        Raises LearnerFailed, LearnerDied.
        """
        return await run_in(self._nursery, lambda: self._learner.call(command, answer))

    async def fetch_models(self) -> dict[str, Donation]:
        """The newest models of all neighbours that have one, by peer."""
        ready, local = self._ready, self._local
        donors = local.view.donors(local.train_state(), 0)
        return await ModelDownloads(
            local.overlay,
            donors,
            run=self.run,
            layout=ready.layout,
            size_bytes=BYTES_PER_VALUE * ready.dimension,
            rounds=self._job.training.rounds,
        ).run()

    async def export_model(self, target: Path) -> Exported:
        """Write the model as safetensors. Raises LearnerFailed, LearnerDied, OSError."""
        async with written_for(target, self._folder, self._job) as file:
            reply, _ = await self.ask(Export(str(file)), Exported)
        return replace(reply, path=str(target))

    async def import_model(self, path: str, name: str = "") -> Imported:
        """Replace the model by that of a safetensors file, and save a checkpoint. `name` is the
        owner's name for the file, if `path` is a copy. Raises LearnerFailed, LearnerDied,
        OSError."""
        async with readable(Path(path), self._folder, self._job) as file:
            return await run_in(self._nursery, lambda: self._import(name or path, file))

    async def provide(self, peer: str, want: Want) -> Blob:
        """The blob that a neighbour requests. Raises FetchFailed."""
        if want.scope != self.run:
            raise FetchFailed("another job is running here")
        if want.stream == TENSORS:
            return Blob(0, self._ready.layout, 0, self._tensors)
        if self._local.progress.state in NOT_SERVING:
            raise FetchFailed(f"this peer is {self._local.progress.state}")
        if want.stream == MERGE:
            return self.merging.provide(peer, want)
        return await self.exchange.provide(peer, want)

    async def _take_model(self, fragment: int = 0, *, sent: bool = False) -> tuple[int, Buffer]:
        if not sent and fragment not in model_parts(self._job):
            raise FetchFailed(f"this job's models are not sent by fragment {fragment}")
        try:
            taken, vector = await self.ask(Snapshot(fragment, sent), SnapshotTaken)
        except (LearnerFailed, LearnerDied) as error:
            raise FetchFailed(f"the learner has no model to give: {error}") from None
        return taken.round, vector

    async def _import(self, path: str, file: Path) -> Imported:
        local, progress = self._local, self._local.progress
        async with self._round_lock:
            if progress.state in NOT_SERVING:
                reason = f"this peer is {progress.state}; import a model once it trains"
                raise LearnerFailed("job", reason)
            imported, _ = await self._learner.call(Import(str(file)), Imported)
            imported = replace(imported, path=path)
            self.exchange.on_model_replaced()
            self._restart_sums()
            if self._job.privacy.active:
                await self.ledger.note_uncounted(IMPORT)
        results = {"accuracy": imported.accuracy, "test_loss": imported.test_loss}
        progress.figures |= {"accuracy_after": imported.accuracy, "test_loss": imported.test_loss}
        progress.earlier = imported.trained - imported.round
        local.report("model.imported", {"path": path, "round": imported.round, **results})
        await self.checkpoints.save()
        return imported
