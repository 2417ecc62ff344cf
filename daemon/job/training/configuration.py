"""Builds the command that loads a job into a learner, and takes the learner's reply.

For each learner, the launcher calls `continuable` and `command`, sends that command, and passes the
reply to `prepared` and then to `start`.

Here, *private data* are the owner's own, non-public data, with or without differential privacy.
"""

from __future__ import annotations

import dataclasses
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import trio

from daemon.config.settings import Config, PrivacySettings
from daemon.job.monitors.pace import REMEMBERED_ROUNDS
from daemon.job.monitors.status_metrics import OF_HELD_OUT, forget_held_out
from daemon.job.posting.attachments import Attachments
from daemon.job.posting.board import JobBoard
from daemon.job.posting.posted_job import PostedJob
from daemon.job.processes.learner_process import Between, LearnerFailed
from daemon.job.state.contribution import data_digest
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.messages import LENIENT
from daemon.job.state.network_splits import TOGETHER
from daemon.job.state.round_result import RoundResult
from daemon.job.state.status_keeper import Scope
from daemon.job.training import freezing
from daemon.job.training.checkpoint_folders import (
    GAVE_WAY,
    SavedRun,
    checkpoint_dir,
    earlier_runs,
    why_exposed,
)
from daemon.job.training.data_part import claim_part, configured_part
from daemon.job.training.preparation import Choice
from daemon.member_names import NameRefused
from daemon.storage.store import StoreFailed
from gossipd.system.names import MAX_SOCKET_PATH_HERE, fits_socket
from learner.job.settings import Job
from learner.protocol.messages import Configure, Configured, ReadRows
from learner.protocol.shared_memory import Payload
from learner.schema import SchemaError

log = logging.getLogger("gossipd")

# The store's key for the run in which peers strictly compare their models' inputs.
COMPARED = "compared_run"
CHANGE = "data_change"  # the store's key for the last change of the data that was reported


@dataclasses.dataclass(frozen=True, slots=True)
class Start:
    """What a run starts from."""

    posted: PostedJob
    configured: Configured  # the learner's reply to Configure
    tensors: Payload  # the payload of that reply: the names and shapes of the model's tensors
    folder: Path  # the folder of the run's checkpoints
    history: Sequence[RoundResult]  # the run's last stored rounds, oldest first
    had_partners: bool  # whether this peer has trained the model with others
    lies: bool  # True if this peer sends forged models, for tests of robustness
    owner: PrivacySettings  # the owner's privacy limits, which hold over all jobs
    stage: Scope
    await_script: Between  # called regularly while the learner waits for a training script


class Configuration:
    """Configures the learners of one job at this peer."""

    def __init__(
        self, local: LocalPeer, board: JobBoard, config: Config, attachments: Attachments
    ) -> None:
        self._local = local
        self._board = board
        self._config = config
        self._store = local.store
        self._attachments = attachments
        # The site that the last learner was told this peer belongs to; '' if the model needs no
        # site. None before the first learner, and after a change was reported.
        self._site: str | None = None

    def folder(self, posted: PostedJob) -> Path:
        """Where the run's checkpoints are."""
        return checkpoint_dir(self._config.data_dir, posted.run)

    def has_site_changed(self) -> bool:
        """Whether this peer now belongs to another site than its learner was told. Returns True
        once for each change.
        """
        posted = self._board.posted
        if posted is None or self._site in (None, self._site_in(posted.job)):
            return False
        self._site = None
        return True

    def _site_in(self, job: Job) -> str:
        """Return this peer's site if the model has an intercept or a baseline hazard for each site;
        otherwise ''.
        """
        me = self._local.overlay.my_id
        sites = self._local.sites
        # A model for survival data (`has_events`) has one baseline hazard for each site of the
        # study.
        model_sites = job.model.site_intercepts or (
            job.study.sites if job.data.task.has_events else ()
        )
        return next((site for site in model_sites if me in sites.members_of(site)), "")

    # Before the learner loads the job.

    async def continuable(self, posted: PostedJob, runs: list[SavedRun]) -> list[SavedRun]:
        """Return the saved runs from whose model a job may start."""
        runs_on_private_data = await self._remember_private_data(posted)
        return [run for run in runs if self._may_continue(posted, run, runs_on_private_data)]

    async def command(
        self,
        posted: PostedJob,
        runs: list[SavedRun],
        preparation: int,
        *,
        on_delay: Callable[[str], None],
    ) -> Configure:
        """Build the command that makes a learner load a job.

        `runs` are the saved runs that the job may continue, and `preparation` is the version of the
        preparation. `on_delay` is called with a reason while the job's attachments (its long column
        descriptions or code) have not arrived. Raises LearnerFailed, or PartImpossible if this peer
        can get no part of the data set.
        """
        config = self._config
        if posted.job.trains_script:
            check_script_socket(config.script_socket)
        try:
            job = await self._attachments.whole(posted.job, on_delay)
        except SchemaError as error:
            raise LearnerFailed("job", str(error)) from None
        # Fill in two versions: of the preparation, and of the rule that chooses the frozen layers.
        self._local.progress.model.freezing = await freezing.choose(self._local, posted, runs)
        job = job.prepared_by(preparation).frozen_by(self._local.progress.model.freezing)
        source = "" if job.trains_script else config.data.source  # a script reads its own data
        if source:
            # This peer's own data set is not partitioned.
            job = dataclasses.replace(
                job, partition=dataclasses.replace(job.partition, kind="none")
            )
        has_many_columns = bool(posted.job.data.attached)
        part = await self._part_of(job)
        self._local.progress.part = part
        # Encoding thousands of columns takes long, and must not delay the heartbeats.
        text = await trio.to_thread.run_sync(job.to_json) if has_many_columns else job.to_json()
        gave_way = await self._store.in_thread(self._store.get, GAVE_WAY)
        earlier = earlier_runs(posted.job, runs, run=posted.run, gave_way=gave_way)
        resumable = {posted.run, *(Path(folder).name for folder, _, _ in earlier)}
        private_steps = await self._store.in_thread(self._store.private_steps)
        self._site = self._site_in(job)
        return Configure(
            job=text,
            source=source,
            data_dir=str(config.datasets),
            part=part or 0,
            checkpoint_dir=str(self.folder(posted)),
            resume=True,
            threads=config.learner.threads_of_each,
            device=config.learner.device,
            least_records=self._local.min_records,
            last_device=await self._store.in_thread(self._store.get, "device"),
            lie=config.lie.attack,
            accomplices=self._accomplices(),
            posted=posted.text,
            earlier=earlier,
            script_socket=str(config.script_socket),
            own=config.own_table(job.name),
            bases=str(config.bases_dir),
            site=self._site,
            has_private_steps=any(taken.run in resumable for taken in private_steps),
        )

    async def table_command(self, posted: PostedJob) -> ReadRows:
        """Return the command that reads the owner's data table for a job. Unlike `command`, this
        changes no state of the run. Raises LearnerFailed.
        """
        try:
            job = await self._attachments.whole(posted.job, lambda reason: None)
        except SchemaError as error:
            raise LearnerFailed("job", str(error)) from None
        text = await trio.to_thread.run_sync(job.to_json)
        return ReadRows(text, self._config.data.source, self._config.own_table(job.name))

    async def _remember_private_data(self, posted: PostedJob) -> list[str]:
        """Return the runs that have trained on private data, and add this run if it does.

        The list is stored, because this peer's data source may be changed later.
        """
        store = self._store
        stored_runs = (await store.in_thread(store.get, "private_runs")).split()
        if self._board.private_data(posted.job) and posted.run not in stored_runs:
            stored_runs.append(posted.run)
            await store.in_thread(store.put, {"private_runs": " ".join(stored_runs)})
        return stored_runs

    def _may_continue(
        self, posted: PostedJob, saved: SavedRun, runs_on_private_data: list[str]
    ) -> bool:
        """Whether a job may start from the model of a saved run, and so send that model to other
        peers.

        A job with differential privacy continues only runs that had it too. A job that the owner
        did not approve continues no run that was trained on private data. `why_exposed` has further
        rules.
        """
        board = self._board
        if saved.run != posted.run and why_exposed(posted.job, saved.job, saved.run):
            return False
        is_trusted = board.approve == "never" or board.is_approved(posted)
        if saved.run == posted.run or (is_trusted and not posted.job.privacy.active):
            return True
        if (saved_job := saved.job) is None:
            return False
        if posted.job.privacy.active and not saved_job.privacy.active:
            return False
        # A script's data are unknown, so they count as private data, unless the new job is for a
        # script too.
        was_trained_by_script = saved_job.trains_script and not posted.job.trains_script
        return is_trusted or not (
            was_trained_by_script
            or saved.run in runs_on_private_data
            or board.private_data(saved_job)
        )

    def _accomplices(self) -> tuple[str, ...]:
        """Return the ids of the live members that this peer attacks together with, in tests of
        robustness. The settings give them by id or by name.
        """
        is_live = self._local.overlay.members.is_live
        ids = set()
        for name in self._config.lie.accomplices:
            try:
                ids.add(self._local.sites.names().find(name, applies_to=is_live))
            except NameRefused as error:
                log.warning("one of lie.accomplices is treated as honest: %s", error)
        return tuple(sorted(filter(is_live, ids)))

    async def _part_of(self, job: Job) -> int | None:
        """This peer's part of the data set, None if the data set is not partitioned."""
        if job.partition.kind == "none":
            return None
        owners_part = configured_part(self._config.own_part, job.partition)
        remembered = int(await self._store.in_thread(self._store.get, "part", "-1"))
        local = self._local
        part = await claim_part(
            local.overlay, job.partition, owners_part, remembered, within_s=local.claim_spread_s
        )
        if owners_part is None:
            self._local.remember({"part": str(part)})
        return part

    # After it has loaded the job.

    async def start(
        self,
        posted: PostedJob,
        configured: Configured,
        tensors: Payload,
        *,
        stage: Scope,
        await_script: Between,
    ) -> Start:
        """Copy the learner's reply (`configured`, `tensors`) into this peer's state, and read what
        is stored about the run. `configured` must be the result of `prepared`.
        """
        local = self._local
        progress = self._local.progress
        if configured.device and not configured.device_warning:
            local.remember({"device": configured.device})
        progress.data.inputs_digest = await self._inputs_digest(posted.run, configured)
        progress.model.frozen = configured.frozen
        progress.model.large_frozen = configured.large_frozen
        progress.data.meaning = configured.meaning
        if configured.notes and configured.notes != progress.data.notes:
            local.report("data.notes", {"run": posted.run, "notes": list(configured.notes)})
        progress.data.notes = configured.notes
        has_changed = await self._note_data(posted.run, configured)
        await self._note_contribution(configured)
        history = await self._history(posted.run) if configured.round else []
        # Metrics from before the last change of the data cannot be compared with later metrics.
        history = [
            _without_held_out_metrics(result)
            if has_changed or result.round <= configured.data_since
            else result
            for result in history
        ]
        return Start(
            posted,
            configured,
            tensors,
            folder=self.folder(posted),
            history=history,
            had_partners=await self._had_partners(configured.continues or posted.run, history),
            lies=bool(self._config.lie.attack),
            owner=self._config.privacy,
            stage=stage,
            await_script=await_script,
        )

    async def prepared(self, configured: Configured, choice: Choice) -> Configured:
        """Confirm the version of the preparation, which `choice` had to guess before the model was
        loaded. Returns the learner's reply, with any notes for the owner about that version added.

        Raises LearnerFailed if the guess was wrong, or if the owner has to choose.
        """
        notes = await self._store.in_thread(choice.confirm, configured)
        progress = self._local.progress
        progress.data.preparation = choice.version
        progress.data.depends_on_preparation = configured.depends_on_preparation
        progress.data.has_converted_colours = configured.has_converted_colours
        return dataclasses.replace(configured, notes=(*configured.notes, *notes))

    async def _note_data(self, run: str, configured: Configured) -> bool:
        """Return whether this peer's data have changed in a way that was not reported before."""
        local = self._local
        progress = self._local.progress
        progress.data.fingerprint = configured.fingerprint
        progress.data.held_out = configured.test_groups
        progress.data.since = configured.data_since
        progress.data.changed = configured.data_changed
        # The learner reports the same change after each restart. This text identifies the change,
        # so that it is reported to the owner only once.
        change = f"{run} {configured.data_since} {configured.fingerprint}"
        if (
            not configured.data_changed
            or await self._store.in_thread(self._store.get, CHANGE) == change
        ):
            return False
        forget_held_out(progress.results)
        event_data = {
            "run": run,
            "round": configured.data_since,
            "message": configured.data_changed,
        }
        local.report("data.changed", event_data)
        local.remember({CHANGE: change})
        return True

    async def _note_contribution(self, configured: Configured) -> None:
        digest = ""
        with suppress(StoreFailed):  # the store reports a full disk, and training goes on
            digest = await self._store.in_thread(data_digest, self._store, configured.fingerprint)
        self._local.contribution.on_loaded(
            is_trained=bool(configured.trained),
            round=configured.round,
            continues=configured.continues if configured.trained else "",
            held_out=configured.test_samples,
            digest=digest,
        )

    async def _history(self, run: str) -> list[RoundResult]:
        """Return the stored results of a run's last rounds that had an exchange, oldest first."""
        store = self._store
        await self._local.rounds.write()
        rows = await store.in_thread(lambda: store.rounds(run, since=0, limit=REMEMBERED_ROUNDS))
        # In a turn of several rounds, only the last has an exchange. The others have this key.
        return [RoundResult.from_json(row) for row in rows if "exchange_round" not in row]

    async def _inputs_digest(self, run: str, configured: Configured) -> str:
        """Return the digest of the model's inputs, which neighbours compare with their own digests.

        If an earlier release began the run without this comparison, the digest gets the prefix
        LENIENT, and a difference is tolerated.
        """
        digest = configured.facts  # '' if the job itself defines what the inputs mean
        if not digest:
            return ""
        # The run begins with this release.
        if not configured.round:
            await self._store.in_thread(self._store.put, {COMPARED: run})
            return digest
        is_compared = await self._store.in_thread(self._store.get, COMPARED) == run
        return digest if is_compared else f"{LENIENT}{digest}"

    async def _had_partners(self, run: str, history: list[RoundResult]) -> bool:
        """Whether this peer has trained a run together with others. For runs of earlier releases,
        only the stored rounds show that.
        """
        stored_runs = await self._store.in_thread(self._store.get, TOGETHER)
        return run in stored_runs.split() or any(result.mixed for result in history)


def _without_held_out_metrics(result: RoundResult) -> RoundResult:
    cleared: dict[str, Any] = dict.fromkeys(OF_HELD_OUT)
    return dataclasses.replace(result, **cleared)


def check_script_socket(path: Path) -> None:
    """Raise LearnerFailed if the path is too long for the Unix socket to which scripts connect.

    This is checked only when a job needs a script, because the path can be too long even where the
    control socket's path fits.
    """
    if not fits_socket(path, max_bytes=MAX_SOCKET_PATH_HERE):
        raise LearnerFailed(
            "job",
            f"scripts cannot attach, because {path} is too long for a Unix socket; restart the"
            " daemon with control.socket in a shorter folder",
        )
