"""Builds the parts of one run, and answers the owner's and the neighbours' requests during it.

The rounds themselves are in `daemon.job.training.loop`. The learner pauses
between batches, so API calls and joining peers can get a snapshot, an evaluation, an export or a
checkpoint at any time. Only replacing the model waits for the end of the round.

Neighbours can fetch a model or a message only through `Run.provide`, behind the job's gate
(`daemon.job.state.gate`).
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TypeVar

import trio

from daemon.job.best.candidate_files import STREAM as CANDIDATE
from daemon.job.best.joint_choice import JointChoice
from daemon.job.exchange.downloads import Donation, ModelDownloads
from daemon.job.exchange.inbox import BYTES_PER_VALUE
from daemon.job.exchange.interface import Exchange, Setup
from daemon.job.merging.exchange import STREAM as MERGE
from daemon.job.merging.exchange import MergeExchange
from daemon.job.merging.merge import MergeAtEnd
from daemon.job.monitors.status_metrics import evaluate_last
from daemon.job.posting.disclosures import GRADIENT_CARRIERS
from daemon.job.posting.final_models import FinalModels
from daemon.job.posting.notices import Notices
from daemon.job.privacy.ledger import IMPORT, Ledger
from daemon.job.processes.learner_process import (
    Learner,
    LearnerDied,
    LearnerFailed,
    run_in,
)
from daemon.job.processes.pending_files import PendingFiles
from daemon.job.processes.reach import readable, written_for
from daemon.job.round.changeover import Changeover
from daemon.job.round.checkpoints import Checkpoints
from daemon.job.round.counter import RoundCounter
from daemon.job.round.modes import exchange_of
from daemon.job.round.paces import Paces
from daemon.job.round.stalls import WatchedLearner
from daemon.job.scripts.optimizers import OptimizerCheck
from daemon.job.scripts.owners import RunOwners
from daemon.job.scripts.untrained import UntrainedCheck
from daemon.job.state.local_peer import LocalPeer
from daemon.job.training.bootstrap import (
    TENSORS,
    model_fragments,
)
from daemon.job.training.configuration import Start
from daemon.job.training.defaults import Choice, choice_of, has_plan
from daemon.job.training.earlier_best import take_over_best
from daemon.job.training.failed_epsilon import mark_if_new
from daemon.job.training.loop import Loop
from gossipd.system.files import is_disk_full, write_whole
from gossipd.system.scratch import Scratch
from learner.job.algorithms import sends_gradients
from learner.job.sizes import about
from learner.protocol.channel import Buffer
from learner.protocol.messages import (
    Command,
    Export,
    Exported,
    Import,
    Imported,
    Reply,
    Snapshot,
    SnapshotTaken,
)
from overlay.transfer.data_link import Blob, FetchFailed
from overlay.wire.messages import Want

R = TypeVar("R", bound=Reply)
Exchanges = tuple[Exchange | MergeExchange, ...]

NO_IMPORT = (
    "with secure aggregation all members have the joint model, so an imported one would go to the"
    " others unmasked, or be replaced at once. To begin with a trained model, let the job's code or"
    " its author's training script load it"
)
NO_IMPORT_IN_HISTORY = (
    "this run compresses its exchanges, so all owners have one joint model, which would replace an"
    " imported one at once. Import it when the run has ended, and then submit the job with more"
    " training.rounds; or submit it with plan.auto = false and plan.bits = 0, and import again"
)


class Run:
    """Trains one submitted job with a learner that is ready."""

    def __init__(
        self,
        local: LocalPeer,
        learner: Learner,
        nursery: trio.Nursery,
        start: Start,
        notices: Notices,
    ) -> None:
        run = start.posted.run
        job = start.posted.job
        configured = start.configured
        self._local = local
        self._job = job
        self._learner = learner
        self._nursery = nursery
        self._configured = configured
        self._folder = start.folder
        self._tensors = start.tensors
        self._round_lock = trio.Lock()  # held during a round, so that the model is not replaced
        self.run = run
        # The neighbours' requests that wait for a message that does not exist yet.
        self._waiting_requests: set[trio.CancelScope] = set()
        self._has_ended = False
        # Neighbours learn only a rounded number of records, and with differential privacy no
        # number.
        shareable_reply = replace(
            configured, samples=0 if job.privacy.active else about(configured.samples)
        )
        # Only the run's own commands are watched for stalls. A long export, which the owner
        # requests, is not a lack of progress.
        self._watched = WatchedLearner(local, learner, job)
        watched = self._watched

        def is_planned() -> bool:
            """Whether the run has a plan. A peer that forges its messages for tests (`lies`) uses
            none, because it sends each neighbour a whole model.
            """
            return not start.lies and has_plan(notices, start.posted)

        def choice() -> Choice:
            """Return what gossipd has chosen for the settings that the job's file left open."""
            return choice_of(notices, start.posted) or Choice()

        setup = Setup(
            local=local,
            learner=watched,
            nursery=nursery,
            run=run,
            job=job,
            configured=shareable_reply,
            take_model=self._take_model,
            scratch=Scratch(start.folder.parent),
            has_plan=is_planned,
            mixes_with_all=lambda: choice().mixes_with_all,
            max_owners=lambda: choice().max_owners,
        )
        exchange_class = exchange_of(job)
        self.exchange = exchange_class(setup)
        self._counter = RoundCounter(
            setup, self.exchange, history=start.history, had_partners=start.had_partners
        )
        final_models = FinalModels(local, notices)
        merging = MergeAtEnd(
            local,
            watched,
            run=run,
            job=job,
            configured=configured,
            final_models=final_models,
            counter=self._counter,
            lies=start.lies,
        )
        self.merging = merging.exchange
        self.exchanges: Exchanges = (self.exchange, self.merging)
        self._files = PendingFiles(local.status, learner, nursery)
        self.checkpoints = Checkpoints(local, watched, self._files, job=job)
        self._on_model_loaded()
        self.ledger = Ledger(local, watched, run=run, job=job, owner=start.owner)
        self._owners = RunOwners(local, notices, job)
        take_over_best(local, notices, start)
        self._joint_choice = JointChoice(
            local,
            watched,
            notices,
            self._files,
            posted=start.posted,
            configured=configured,
            folder=start.folder,
        )
        self._loop = Loop(
            setup,
            start,
            exchange=self.exchange,
            counter=self._counter,
            merging=merging,
            checkpoints=self.checkpoints,
            files=self._files,
            ledger=self.ledger,
            paces=Paces(local, notices, job, run),
            changeover=Changeover(
                local, notices, job.training, is_on=lambda: choice().fixes_statistics
            ),
            final_models=final_models,
            owners=self._owners,
            optimizers=OptimizerCheck(local, watched, notices, start.posted),
            untrained=UntrainedCheck(local, watched, notices, start.posted),
            joint_choice=self._joint_choice,
            round_lock=self._round_lock,
        )

    def _on_model_loaded(self) -> None:
        local = self._local
        configured = self._configured
        progress = self._local.progress
        progress.is_private = self._job.privacy.active
        progress.model.layout = configured.layout
        progress.model.layout_text = configured.layout_text
        progress.model.size_bytes = BYTES_PER_VALUE * configured.dimension
        local.touch()
        # A round above 0 comes from a checkpoint: of this run (it is resumed), or of the earlier
        # run that `continues` names.
        if configured.round:
            self._restart_sums()
        if configured.continues:
            data = {
                "run": configured.continues,
                "round": configured.round,
                "trained": configured.trained,
            }
            local.report("train.continued", data)
        elif configured.round:
            local.report("train.resumed", {"round": configured.round})

    async def train(self) -> None:
        """Train all rounds, and then stay in the state `finished`.

        Returns if the run has to restart from its checkpoint. That happens if the other peers are
        at an earlier round, or return to a job that this peer finished without them.
        """
        self._nursery.start_soon(self._watched.watch)
        self._nursery.start_soon(self._owners.follow)
        if self._job.trains_script:
            self._nursery.start_soon(self._joint_choice.follow)
        try:
            data_dir = self._folder.parents[1]
            # Record that a new private run is not affected by a privacy bug of earlier releases.
            await mark_if_new(self._local.store, data_dir, self.run, self._job)
            await self._loop.train()
        finally:
            self.ledger.release()  # frees the privacy budget that this run has reserved
            # The status no longer shows a wait for other peers.
            self._local.progress.waits.wait_for((), trio.current_time())
            self._has_ended = True
            for scope in self._waiting_requests:
                scope.cancel()

    @contextmanager
    def holding_rounds(self) -> Iterator[None]:
        """Let no round begin during the block. A round that is under way goes on."""
        has_ended = trio.Event()

        async def hold() -> None:
            async with self._round_lock:
                await has_ended.wait()

        self._nursery.start_soon(hold)
        try:
            yield
        finally:
            has_ended.set()

    def _restart_sums(self) -> None:
        """Make all peers restart the algorithm's sum over all peers, if it keeps such a sum (as
        gradient tracking does).

        Call this when this peer's model was loaded or replaced, because its summand is then lost.
        Peers restart the sum whenever a participant's member entry changes, so `describe_me`
        publishes a new entry.
        """
        if self._configured.keeps_sum:
            self._local.overlay.describe_me()

    def has_gradients(self, stream: str) -> bool:
        """Whether the blobs of a stream carry this peer's mean gradient, if it has computed one."""
        algorithm = self._job.algorithm
        is_carrier = stream.partition(" ")[0] in GRADIENT_CARRIERS
        return is_carrier and sends_gradients(algorithm.name, algorithm.traits)

    # Requests to the learner from outside the run.

    async def ask(self, command: Command, answer: type[R]) -> tuple[R, Buffer]:
        """Send the learner a command that does not change the model, so that it may come during a
        round.

        If the caller is cancelled (a client disconnected), the command still runs to its end.
        Raises LearnerFailed, LearnerDied.
        """
        return await run_in(self._nursery, lambda: self._learner.call(command, answer))

    async def fetch_models(self) -> dict[str, Donation]:
        """Download the newest models of all neighbours that have a model, by peer id."""
        configured = self._configured
        local = self._local
        donors = local.view.donors(local.train_state(), min_round=0)
        return await ModelDownloads(
            local.overlay,
            donors,
            run=self.run,
            layout=configured.layout,
            size_bytes=BYTES_PER_VALUE * configured.dimension,
            rounds=self._job.training.rounds,
        ).run()

    async def export_model(self, target: Path) -> Exported:
        """Write the model as safetensors. Raises LearnerFailed, LearnerDied, OSError."""
        try:
            # A sandboxed learner cannot write to `target`, so it may get a temporary `file`.
            async with written_for(target, self._folder, self._job) as file:
                reply, _ = await self.ask(Export(str(file), in_background=True), Exported)
                await self._files.wait(reply.pending, "the exported model")
        except (LearnerFailed, OSError) as error:
            lacks_room = is_disk_full(error) if isinstance(error, OSError) else error.kind == "disk"
            if not (lacks_room and self._job.brings_code):
                raise
            # That file was in the data directory, and `target` may be on another disk.
            reply, data = await self.ask(Export(""), Exported)
            await trio.to_thread.run_sync(write_whole, target, data)
        return replace(reply, path=str(target))

    async def import_model(self, path: str, name: str = "") -> Imported:
        """Replace the model by that of a safetensors file, and save a checkpoint. `name` is the
        owner's name for the file, if `path` is a copy. Raises LearnerFailed, LearnerDied,
        OSError."""
        if self.exchange.is_all_or_nothing:
            raise LearnerFailed("job", NO_IMPORT)
        # A sandboxed learner may get a copy as `file`. `run_in` lets the import finish even if the
        # caller is cancelled.
        async with readable(Path(path), self._folder, self._job) as file:
            return await run_in(self._nursery, lambda: self._import(name or path, file))

    async def provide(self, peer: str, want: Want) -> Blob:
        """Return the blob that a neighbour requests. Raises FetchFailed."""
        if want.scope != self.run:
            raise FetchFailed("another job is running here")
        # The names and shapes of the model's tensors. A blob's version and weight mean nothing
        # here.
        if want.stream == TENSORS:
            return Blob(version=0, layout=self._configured.layout, weight=0, data=self._tensors)
        if want.stream.partition(" ")[0] == CANDIDATE:
            return await self._joint_choice.provide(want.stream)
        # With an all-or-nothing exchange, always serve: a slower member may need a slice of the
        # last secure sum.
        if not self.exchange.is_all_or_nothing:
            self._check_serving()
        if want.stream == MERGE:
            return self.merging.provide(peer, want)
        provide = self._provide_ahead if want.ahead else self.exchange.provide
        blob = await provide(peer, want)
        # Check this after the wait, because the owner may have blocked the neighbour during it.
        if self._local.trust.blocks(peer):
            raise FetchFailed("this peer's owner has blocked you meanwhile")
        return blob

    def _check_serving(self) -> None:
        if self._local.progress.state.lacks_model:
            raise FetchFailed(f"this peer is {self._local.progress.state}")

    async def _provide_ahead(self, peer: str, want: Want) -> Blob:
        """Answer an early request for a round's message: wait until it exists or the run ends."""
        with trio.CancelScope() as scope:
            if self._has_ended:
                scope.cancel()
            self._waiting_requests.add(scope)
            try:
                return await self.exchange.provide(peer, want)
            finally:
                self._waiting_requests.remove(scope)
        raise FetchFailed("the run has ended")

    async def _take_model(self, fragment: int = 0, *, sent: bool = False) -> tuple[int, Buffer]:
        """Copy the model from the learner, and return the number of completed rounds and the bytes.

        `fragment` 0 is the whole model. With `sent`, return the model's public copy. Raises
        FetchFailed.
        """
        if not sent:
            self._check_serving()
        if not sent and fragment not in model_fragments(self._job):
            raise FetchFailed(f"this job's models are not sent by fragment {fragment}")
        try:
            taken, vector = await self.ask(Snapshot(fragment, sent), SnapshotTaken)
        except (LearnerFailed, LearnerDied) as error:
            raise FetchFailed(f"the learner has no model to give: {error}") from None
        return taken.round, vector

    async def _import(self, path: str, file: Path) -> Imported:
        """Replace the model by that in `file`. `path` is the name that the owner is shown."""
        local = self._local
        progress = self._local.progress
        async with self._round_lock:
            if progress.state.lacks_model:
                reason = f"this peer is {progress.state}; import a model once it trains"
                raise LearnerFailed("job", reason)
            if self.exchange.history.follows_history and not progress.state.is_finished:
                raise LearnerFailed("job", NO_IMPORT_IN_HISTORY)
            imported, _ = await self._learner.call(Import(str(file)), Imported)
            imported = replace(imported, path=path)
            local.contribution.on_imported()
            self.exchange.on_model_replaced()
            await self._loop.on_imported()
            self._restart_sums()
            if self._job.privacy.active:
                # The run's ε does not cover the data on which the imported model was trained.
                await self.ledger.note_uncounted(IMPORT)
            await evaluate_last(local, self._learner)
        results = {"accuracy": imported.accuracy, "test_loss": imported.test_loss}
        # `earlier` is the number of rounds that trained the model before this run.
        self._counter.on_model_replaced(earlier=imported.trained - imported.round)
        local.report("model.imported", {"path": path, "round": imported.round, **results})
        await self.checkpoints.save()
        return imported
