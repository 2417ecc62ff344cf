"""The control API's methods for training: the network's job, this peer's training, blocked peers,
and metrics."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import trio

from daemon.api.network import peer_named
from daemon.config.checks import check_allowed
from daemon.config.settings import Config
from daemon.control.errors import Code, RpcError, job_invalid, refused
from daemon.job.posting.authors import NotAnAuthor
from daemon.job.posting.board import JobRejected
from daemon.job.posting.orders import GO_ON, PAUSE, STOP
from daemon.job.processes.reach import reach_of, reach_to_read
from daemon.job.training import preparation
from daemon.node import Node
from daemon.results.stored_runs import StoredRuns
from daemon.subject import Subject
from gossipd.inputs.preparation import VERSIONS
from learner.job import reasons
from learner.job.combinations import weakness
from learner.job.files.brought_code import code_hash
from learner.job.reading import job_from_table, job_from_toml
from learner.job.references import is_code_reference
from learner.job.settings import Job
from learner.protocol.confinement import environment, not_prevented, program, readable_places
from learner.protocol.messages import Judged
from learner.schema import SchemaError, as_table

NO_ORDERS = (
    "only those who may submit jobs can do this for everybody, such as the founder; for this peer"
    " alone: gossipctl train pause, resume or stop"
)
READ_FIRST = (
    "the job brings code, {file}. Read it with: gossipctl job code; if you trust it: gossipctl job"
    " approve --code {start}"
)
MIN_HASH = 16  # digits
CHECK_S = 20.0  # less than gossipctl waits
MAX_HISTORY = 10_000
MAX_POINTS = 1000


async def submit(node: Node, job: Job) -> dict[str, Any]:
    """Make a job the network's job. Raises RpcError."""
    wire = node.session.jobs.wire_for(job)
    try:
        posted = await node.session.submit(job)
    except (NotAnAuthor, JobRejected) as error:
        raise refused(str(error)) from None
    answer = {"version": posted.version, "digest": posted.digest, "run": posted.run}
    if wire.reason:
        answer["wire"] = f"{wire.wire}: {wire.reason}"
    return answer | ({"warning": warning} if (warning := weakness(posted.job)) else {})


class JobApi(Subject):
    """The network's job."""

    async def show(self, run: str = "") -> dict[str, Any]:
        """The network's job, or that of a `run` from model.list.

        `unapproved` says why it waits for this peer's owner, '' if it does not; `private_data` is
        the source of the owner's data on which it trains, or ''. `changes`: what differs from the
        job that the owner approved last, null if there was none.

        `code`: the text that the job brings along (null until a neighbour has given it), its
        `hash`, the text `before`, of the job that the owner approved last, the files and folders
        that it `reads` besides installed software, and what this machine cannot keep it from
        (`not_prevented`)."""
        node = self._node.training(run)
        board = node.session.jobs.board
        if run and (board.posted is None or run != board.posted.run):
            return await self._earlier(run)
        if (posted := board.posted) is None:
            return {"version": 0, "job": None}
        author = posted.brief()["author"]
        return {
            **posted.brief(),
            "unapproved": board.unapproved,
            "private_data": board.private_data(posted.job),
            "author_name": author and node.local.name_of(author),
            "changes": board.changes,
            "code": await _code(node, posted.job, board.approved_job),
            "job": as_table(posted.job),
        }

    async def _earlier(self, run: str) -> dict[str, Any]:
        job = await StoredRuns(self._node).job(run)
        version, _, digest = run.partition("-")
        return {
            "name": job.name,
            "version": int(version),
            "digest": digest,
            "run": run,
            "refused": "",
            "author": None,
            "unapproved": "",
            "private_data": "",
            "author_name": None,
            "changes": None,
            "code": await _code(self._node, job, None),
            "job": as_table(job),
        }

    async def approve(self, run: str, later: bool = False, code: str = "") -> dict[str, Any]:
        """Let another member's job train on this peer's data. `run` is its name in job.show.

        With `later`, also later jobs with the same model, data and privacy. A job that brings code
        needs the `hash` of the code that its owner has read, or its first 16 digits."""
        node = self._node.training(run)
        jobs = node.session.jobs
        if (posted := jobs.board.posted) is None or posted.run != run:
            message = f"{run!r} is not the network's job any more: look at gossipctl job show"
            raise job_invalid(message)
        if (brought := await _code(node, posted.job, None)) is not None:
            if brought["text"] is None:
                raise refused("no neighbour has given the job's code yet; try again in a minute")
            if len(code) < MIN_HASH or not brought["hash"].startswith(code):
                raise refused(READ_FIRST.format(**brought, start=brought["hash"][:MIN_HASH]))
        await jobs.approve(posted, later=later)
        return {"run": run, "approved": True}

    async def submit(
        self, job: dict[str, Any] | None = None, toml: str | None = None, fresh: bool = False
    ) -> dict[str, Any]:
        """Make a job (as an object, or as TOML text) the network's job.

        `fresh` means training.start = "fresh".
        """
        parsed = await checked_job(self._node.config, job, toml)
        if fresh:
            training = dataclasses.replace(parsed.training, start="fresh")
            parsed = dataclasses.replace(parsed, training=training)
        return await submit(self._node, parsed)

    async def pause(self) -> dict[str, Any]:
        """Pause the job at all peers, until job.resume. Needs the right to submit jobs."""
        return self._order(PAUSE)

    async def stop(self) -> dict[str, Any]:
        """Let all peers save a checkpoint and end their learners, until job.resume."""
        return self._order(STOP)

    async def resume(self) -> dict[str, Any]:
        """Continue at all peers after job.pause or job.stop, except where the owner has paused."""
        return self._order(GO_ON)

    def _order(self, order: str) -> dict[str, Any]:
        if self._posted is None:
            message = "there is no job yet"
            raise job_invalid(message)
        try:
            self._node.session.orders.give(order)
        except NotAnAuthor:
            raise refused(NO_ORDERS) from None
        return {"run": self._posted.run, "order": order}


class TrainApi(Subject):
    """Training at this peer."""

    async def status(self) -> dict[str, Any]:
        """The state of training, at this peer and at its neighbours."""
        local, posted = self._node.local, self._posted
        left_out = self._node.session.left_out.members()
        neighbours = {
            peer: {
                "state": state.state,
                "run": state.run,
                "round": local.view.round_of(peer),
                "samples": state.samples,
                "reason": left_out.get(peer, ""),
                **local.view.shared(peer),
                "influence": influence(local.influence.get(peer)),
            }
            for peer, state in local.view.states().items()
        }
        return {
            **local.progress.to_json(),
            "paused": local.paused,
            "job": posted.brief() if posted else None,
            "neighbour_states": neighbours,
            "trust": local.trust.to_json(),
            "script_socket": str(self._node.config.script_socket),
        }

    async def start(self) -> dict[str, Any]:
        """Start the learner again after train.stop, or after job.leave for the first job."""
        self._needs_learner()
        await self._node.take_part(True)
        return {"state": self._node.local.progress.state}

    async def stop(self) -> dict[str, Any]:
        """Save a checkpoint and end the learner, also after restarts of the daemon."""
        self._needs_learner()
        await self._node.session.stop(True)
        return {
            "state": "stopped",
            "checkpoint_round": self._node.local.progress.checkpoint_round,
        }

    async def pause(self) -> dict[str, Any]:
        """Pause after the current batch; the learner keeps its state."""
        self._needs_learner()
        self._node.session.pause(True)
        return {"paused": True, "state": self._node.local.progress.state}

    async def resume(self) -> dict[str, Any]:
        """Continue after train.pause. `still`: by whom the job is paused for everybody, or ''."""
        self._needs_learner()
        local = self._node.local
        self._node.session.pause(False)
        for_all = local.paused_for_all or local.stopped_for_all
        return {"paused": False, "state": local.progress.state, "still": for_all}

    async def prepare(self, version: int, run: str = "") -> dict[str, Any]:
        """Choose the version of the preparation by which a run reads this peer's data.

        For the current run, or one from model.list, if its job names none (data.preparation)."""
        node, posted = self._node, self._posted
        if version not in VERSIONS:
            raise refused(f"the versions of the preparation are {', '.join(map(str, VERSIONS))}")
        if posted is not None and run in ("", posted.run):
            run, job = posted.run, posted.job
        else:
            job = await StoredRuns(node).job(run)
        if job.data.preparation:
            named = f"the job names its own (data.preparation = {job.data.preparation})"
            raise refused(f"{named}; to change that, submit it with another one")
        await node.store.in_thread(preparation.remember, node.store, run, version)
        # The current run may wait for the answer about the one that it goes on with.
        if run == node.local.progress.run or node.local.progress.told == reasons.PREPARATION:
            await node.session.load_again()
        return {"run": run, "preparation": version}

    def _needs_learner(self) -> None:
        if not self._node.config.learner.enabled:
            raise RpcError(Code.NOT_TRAINING, "this daemon was started without a learner")


def influence(judged: Judged | None) -> dict[str, Any] | None:
    """What a neighbour's model does to this peer's loss on its own held-out samples."""
    if judged is None:
        return None
    return {
        "verdict": judged.verdict,
        "gain": judged.gain,
        "error": judged.error,
        "rounds": judged.rounds,
    }


class TrustApi(Subject):
    """The peers that are excluded from this peer's training, and what jobs may use here."""

    async def block(self, peer: str) -> dict[str, Any]:
        """Exclude a peer (id, beginning of the id, or name) from this peer's training."""
        return await self._set(peer, True)

    async def unblock(self, peer: str) -> dict[str, Any]:
        """Include a blocked peer again."""
        return await self._set(peer, False)

    async def allow(self, names: list[str]) -> dict[str, Any]:
        """Let the network's jobs use code, data or downloads of this machine, at once.

        `names` as in learner.allow, to which they are added. Without names: what is allowed."""
        return await self._permit(names, True)

    async def disallow(self, names: list[str]) -> dict[str, Any]:
        """Take back train.allow."""
        return await self._permit(names, False)

    async def _permit(self, names: list[str], allowed: bool) -> dict[str, Any]:
        if wrong := [problem for name in names if (problem := check_allowed(str(name)))]:
            raise refused(wrong[0])
        for session in self._node.catalogue.sessions():
            found = await session.jobs.permit(names, allowed=allowed)
        return {"allowed": found}

    async def _set(self, word: str, blocked: bool) -> dict[str, Any]:
        local = self._node.local
        peer = peer_named(self._node, word, besides=local.trust.blocked)
        if peer == self._node.overlay.my_id:
            raise RpcError(Code.UNKNOWN_PEER, "a peer cannot block itself")
        for session in self._node.catalogue.sessions():
            await session.block(peer, blocked)
        return {"peer": peer, "blocked": blocked}


class MetricsApi(Subject):
    """The newest metrics and those of past rounds."""

    async def get(
        self, since: int = 0, limit: int = 1000, points: int = 0, before: int = 0, run: str = ""
    ) -> dict[str, Any]:
        """The newest metrics, and those of the rounds from `since` on (the newest `limit`).

        With `before`: only of earlier rounds than this one.

        With `points`: those of so many rounds, spread over the whole run.

        With `run`: the history of this one; model.list has the names."""
        node = self._node
        if run and run != node.local.progress.run:
            await StoredRuns(node).check(run)
        run = run or ("" if self._posted is None else self._posted.run)
        bounded, first = max(0, min(limit, MAX_HISTORY)), max(0, min(since, 2**53))
        end = before if 0 < before < 2**53 else 2**53
        history: list[dict[str, Any]] = []
        if run and points > 0:
            count = min(points, MAX_POINTS)
            history = await node.store.in_thread(node.store.overview, run, count)
        elif run and bounded:
            history = await node.store.in_thread(
                lambda: node.store.rounds(run, since=first, limit=bounded, before=end)
            )
        return {"current": node.local.progress.to_json(), "history": history}


async def _code(node: Node, job: Job, before: Job | None) -> dict[str, Any] | None:
    """What `show` says of the code that a job brings; None if it brings none."""
    if not job.brings_code:
        return None
    attachments = node.session.attachments
    text = await attachments.code(job)
    had_code = before is not None and before.brings_code
    return {
        "file": job.model.name.partition(":")[0],
        "text": text,
        "hash": code_hash(text) if text is not None else "",
        "before": await attachments.code(before) if before is not None and had_code else None,
        "not_prevented": list(not_prevented()),
        "reads": readable_places(reach_to_read(node.config, job)),
    }


async def checked_job(config: Config, job: dict[str, Any] | None, toml: str | None) -> Job:
    """The job that a client gives as an object or as TOML text. Raises RpcError."""
    # With thousands of columns it takes seconds, in which heartbeats must go on.
    parsed = await trio.to_thread.run_sync(_parse_job, job, toml)
    if config.learner.enabled:
        await _check_code(config, parsed)
    return parsed


async def _check_code(config: Config, job: Job) -> None:
    """Raises RpcError if the code that the job names or brings does not work: it would stop all
    peers."""
    names = [name for name in job.local_names(own_data=True) if is_code_reference(name)]
    if names:
        await _try([*program("learner.job.references"), *names], environment())
    if job.brings_code:
        with TemporaryDirectory(prefix="gossipd-") as folder:
            reach = reach_of(config, job, Path(folder))
            await _try(
                [*program("learner.job.references", reach), job.model.name],
                environment(reach),
                job.model.code,
            )


async def _try(command: list[str], variables: Mapping[str, str], given: str = "") -> None:
    """Raises RpcError if a program finds something wrong, which it then prints."""
    with trio.move_on_after(CHECK_S):
        done = await trio.run_process(
            command, env=variables, stdin=given.encode(), capture_stdout=True, capture_stderr=True,
            check=False,
        )  # fmt: skip
        if done.returncode:
            message = done.stdout.decode(errors="replace").strip() or "its code cannot be imported"
            raise job_invalid(f"{message}; the job was not submitted", message)


def _parse_job(table: dict[str, Any] | None, toml: str | None) -> Job:
    try:
        if toml is not None and table is None:
            return job_from_toml(toml, source="job")
        if table is not None and toml is None:
            return job_from_table(table, source="job")
    except SchemaError as error:
        raise job_invalid(str(error), *map(str, error.problems)) from None
    message = "give either job (an object) or toml (a string)"
    raise job_invalid(message)
