"""A program that serves the control API for a data directory whose daemon is not running.

    python -m daemon.reader DATA_DIR FOLDER

With it, `gossipctl` can still show and export results. It builds a real node with the control API's
own methods, but starts none of its background tasks. `gossipctl` locks the directory for it
(`storage.lock.reading`), and gives it an empty FOLDER for its socket and temporary files. The
program prints one line of JSON, with the path of its `socket` or with an `error`, and ends when its
standard input is closed.

Rules kept here:
- it has no port and no links, starts no learner and downloads nothing. So it does not matter
  whether its certificate is valid;
- it works on a copy of the database, which it converts if an earlier version wrote it. Checkpoints
  are read where they are;
- it offers only the API methods that are marked with `WithoutDaemon`: methods that read, exports,
  the deletion of checkpoints, and withdrawals. A withdrawal must work here, because a daemon that
  was started for it would begin to train first;
- only these methods and their audit log write to the real data directory.
"""

from __future__ import annotations

import functools
import json
import logging
import os
import random
import shutil
import sqlite3
import sys
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, NoReturn

import trio

from daemon.api import methods
from daemon.api.catalogue import named
from daemon.application import find_application
from daemon.catalogue import LEFT
from daemon.config.remembered import recall
from daemon.config.settings import Config
from daemon.control.access import Access
from daemon.control.app import ControlApp
from daemon.control.auditing import Auditor
from daemon.control.errors import Code, RpcError, job_invalid, refused
from daemon.control.jsonrpc import Method, WithoutDaemon
from daemon.control.listener import serve
from daemon.control.transfers import Transfers
from daemon.events import EventLog
from daemon.identity.credentials import Credentials
from daemon.job.life import State, Status
from daemon.job.local_job import LocalJob
from daemon.job.round.checkpoints import Checkpoints
from daemon.job.round.counter import RoundCounter
from daemon.job.state.run_table import outcome_of
from daemon.migration import KEPT, VERSION, DirectoryTooNew, open_store
from daemon.node import Node
from daemon.results.run_history import stored_history
from daemon.results.run_numbers import run_id
from daemon.results.script_runs import adopt_earlier_runs
from daemon.results.stored_runs import StoredRuns
from daemon.storage.database import DATABASE
from daemon.storage.members import MemberKeeper
from daemon.storage.store import Store, StoreFailed
from gossipd.messages import Message
from gossipd.system.console import wait_for_input
from gossipd.system.files import link_or_copy
from learner.job.data_sources import DOWNLOADS, TORCHVISION
from learner.metadata.checkpoint_metadata import read_meaning
from learner.schema import SchemaError
from overlay.identity.keys import KeyUnusable
from overlay.machine.machine import OverlayMachine
from overlay.membership.signatures import NoSigner
from overlay.runtime import Overlay
from overlay.timing import Profile
from overlay.transport.resources import Resources
from overlay.transport.websocket import open_unwrapping_nursery
from overlay.wire.entries import MemberEntry

NO_DAEMON = "no daemon runs"
NO_ADDRESS = "ws://127.0.0.1:0"  # a placeholder, because the status needs an address
# A report shows this as the reason why it lacks intervals and plots.
NEEDS_DAEMON = "no daemon runs, and gossipctl compare was not run on the last model."
DELETE = "model.delete"
UNRECORDED = (
    "nothing was deleted: an earlier release has written this directory, and keeps its runs'"
    " settings only in their checkpoints. Start the daemon once, and try again"
)
ENDS = {"train.finished": State.FINISHED, "train.finished_alone": State.FINISHED_ALONE}
# The errors that mean that a directory cannot be read.
FAILURES = (DirectoryTooNew, KeyUnusable, SchemaError, StoreFailed, OSError, sqlite3.Error)


class NoNetwork:
    """A `Network` for the overlay in which no connection ever begins."""

    secured = False

    async def _never(self, *_: object, **__: object) -> NoReturn:
        await trio.sleep_forever()

    connect = secure = accept = listen = _never


class Reader:
    """The methods of a node that only reads. Implements `control.app.Service`."""

    def __init__(self, node: Node, data_dir: Path, unrecorded: set[str]) -> None:
        """`data_dir` is the real data directory. `unrecorded` has the ids of the jobs whose runs'
        settings are stored only in their checkpoints, as earlier releases did. Deleting these
        checkpoints would lose the settings.
        """
        self.node = node
        self._unrecorded = unrecorded
        # The disk may be read-only, so a call goes on if its audit entry cannot be written.
        self._auditor = Auditor(data_dir, is_strict=False)

    async def methods(self, job: str) -> Mapping[str, Method]:
        """Return the API methods for one job, which is given by its name or id. Raises RpcError."""
        named_job = self._job_named(job)
        table = methods.MethodTable(self.node, named_job, self._auditor)
        return {name: self._offered(method, named_job) for name, method in table.items()}

    def _offered(self, method: Method, job: LocalJob) -> Method:
        """Return an API method as it works without a daemon: unchanged, limited or refusing."""
        match method.without_daemon:
            case WithoutDaemon.READS:
                return method
            case WithoutDaemon.EVALUATES | WithoutDaemon.EXPORTS:
                return _without_download(method, job)
            case WithoutDaemon.WRITES if method.name == DELETE and job.id in self._unrecorded:
                return _refusing(method, UNRECORDED)
            # Allow writes only if the node works on the real directory, which the auditor has. For
            # the oldest format, it works on a temporary one (`open_reader`), where a change would
            # be lost.
            case WithoutDaemon.WRITES if self.node.config.data_dir == self._auditor.data_dir:
                return method
            case _:
                return _refusing(method, UNRECORDED if method.name == DELETE else NEEDS_DAEMON)

    async def events_of(self, job: str) -> EventLog:
        """The events of a job. Raises RpcError."""
        return self._job_named(job).local.events

    async def metrics(self) -> str:
        """Return no metrics, because nothing runs that could be measured."""
        return ""

    def _job_named(self, name: str) -> LocalJob:
        """Return the job with this name, or the default job if `name` is ''.

        The error for an unknown name lists the jobs, because `gossipctl job list` would need a
        daemon.
        """
        catalogue = self.node.catalogue
        try:
            return named(self.node, name) if name else catalogue.usual()
        except RpcError as error:
            jobs = [job for job in catalogue.jobs() if job.posted is not None]
            names = [f"{job.name} ({job.id[:8]})" if job.id else job.name for job in jobs]
            problem = Message.of(error).text
            raise job_invalid(f"{problem}; the jobs here: {', '.join(names) or 'none'}") from None


def _refusing(method: Method, reason: str) -> Method:
    @functools.wraps(method.handler)
    async def handler(*_: object, **__: object) -> NoReturn:
        raise RpcError(Code.NOT_TRAINING, reason)

    return replace(method, handler=handler)


def _without_download(method: Method, job: LocalJob) -> Method:
    """Wrap a method so that it refuses a run whose data set would have to be downloaded."""

    @functools.wraps(method.handler)
    async def handler(**arguments: Any) -> Any:
        config = job.config
        run = await run_id(job, arguments.get("run") or job.run)
        saved = await StoredRuns(job).find(run)
        if saved is not None and saved.newest is not None and (settings := saved.job) is not None:
            evaluates = method.without_daemon is WithoutDaemon.EVALUATES
            # An export needs the data only if the checkpoint does not describe the model's inputs.
            needs_data = evaluates or not read_meaning(saved.newest)
            source = settings.data.source
            accessed = settings.local_names(own_data=bool(config.data.source))
            # `accessed` has the data set's entry of DOWNLOADS if the job would download it here.
            # TORCHVISION names the folder that a download leaves.
            if needs_data and DOWNLOADS.get(source) in accessed:
                folder = TORCHVISION[source]
                if not (config.datasets / folder).is_dir():
                    raise refused(
                        f"{config.datasets} lacks {folder}; a running daemon downloads it"
                    )
        return await method.handler(**arguments)

    return replace(method, handler=handler)


@asynccontextmanager
async def open_reader(config: Config, folder: Path) -> AsyncIterator[Reader]:
    """Yield a reader of the configuration's data directory. `folder` is an empty one for temporary
    files. Raises one of FAILURES.
    """
    data_dir = config.data_dir
    # If the directory has no key, a new key is made. Put it into the temporary folder, because it
    # must not stay.
    credentials = Credentials(data_dir if (data_dir / "identity.pem").exists() else folder)
    store, has_renamed_runs = _copy_store(data_dir, folder)
    if has_renamed_runs:
        # Only `folder` has the checkpoints under the new names, so it serves as the data directory.
        # The data sets stay where they are.
        node_settings = replace(config.node, data_dir=str(folder))
        data_settings = replace(config.data, dir=str(config.datasets))
        config = replace(config, node=node_settings, data=data_settings)
    with closing(store):
        async with open_unwrapping_nursery() as nursery:
            idle_node = _idle_node(config, store, credentials, nursery)
            await idle_node.catalogue.restore()
            unrecorded = set()
            for job in idle_node.catalogue.jobs():
                # True if runs of an earlier release were entered, which happens only in the copy.
                if await adopt_earlier_runs(job):
                    unrecorded.add(job.id)
                await _restore_progress(job)
            yield Reader(idle_node, data_dir, unrecorded)
            nursery.cancel_scope.cancel()


def _copy_store(data_dir: Path, folder: Path) -> tuple[Store, bool]:
    """Copy the database into `folder`, and convert the copy to this release's format.

    Returns the copy, and whether its runs have other names than in the data directory. In that
    case, `folder` has links to their checkpoints under the new names.
    """
    # Copy the write-ahead log first. `gossipd backup` may move its content into the database
    # between the two copies, and in the other order both copies would lack that content.
    for name in (f"{DATABASE}-wal", DATABASE):
        if (data_dir / name).exists():
            shutil.copyfile(data_dir / name, folder / name)
    with closing(Store(folder / DATABASE, version=VERSION)) as store:
        version = store.version
        # `open_store` below converts the copy. It would first keep the old data for a downgrade,
        # unless KEPT says that this is done. That is needless here, as the original stays
        # unchanged.
        store.put({KEPT: str(version)})
    if version > VERSION:
        raise DirectoryTooNew("a later version of gossipd wrote it; install that version again")
    has_renamed_runs = version == 0  # the conversion of the oldest format renames the runs
    if has_renamed_runs:
        (folder / "checkpoints").mkdir()
        for run in data_dir.glob("checkpoints/*"):
            _link(run, folder / "checkpoints" / run.name)
    return open_store(folder), has_renamed_runs


def _link(source: Path, target: Path) -> None:
    """Give a file or folder a second name. Symbolic links are tried first, but few users of Windows
    may make them.
    """
    with suppress(OSError):
        target.symlink_to(source, target_is_directory=source.is_dir())
    if target.is_symlink():
        return
    if source.is_dir():
        target.mkdir()
        for child in source.iterdir():
            _link(child, target / child.name)
    else:
        link_or_copy(source, target)


def _idle_node(
    config: Config, store: Store, credentials: Credentials, nursery: trio.Nursery
) -> Node:
    """Build a node with the stored members. Its overlay neither listens nor runs its timers."""
    signer = credentials.signer() if credentials.chain else None
    peer = credentials.peer_id if signer else store.get("peer") or credentials.peer_id
    name = store.get("name") or config.display_name
    trains = config.learner.enabled and not store.get(LEFT)  # LEFT: it has left the first job
    me = MemberEntry(peer, name, (), 1, trains, -1)
    keeper = MemberKeeper(store)
    network = NoNetwork()
    now = trio.current_time()
    profile = Profile()  # its timeouts never run
    network_id = credentials.network or store.get("network")
    machine = OverlayMachine(
        me, network_id=network_id, profile=profile, rng=random.Random(), now=now, signer=signer
    )
    # Without a signer, members with expired certificates are included too. Results name them.
    members = keeper.remembered(None)
    machine.remember(members, now, former=keeper.former())
    for revocation in keeper.revoked(None):
        machine.revoke(revocation, now)

    def no_learner(*_: object) -> NoReturn:
        raise AssertionError("a reader runs no job")

    def make_node(overlay: Overlay) -> Node:
        return Node(
            overlay,
            config=config,
            store=store,
            credentials=credentials,
            events=EventLog(),
            application=find_application(config),
            control_binds=[],
            keeper=keeper,
            transport=network,
            signer=signer,
            read_config=lambda: config,
            start_learner=lambda _: no_learner,
        )

    message_signer = signer or NoSigner(peer)
    overlay = Overlay(machine, network, profile, nursery, message_signer, Resources(), make_node)
    overlay.address = NO_ADDRESS
    assert isinstance(overlay.host, Node)  # the result of `make_node`
    return overlay.host


async def _restore_progress(job: LocalJob) -> None:
    """Restore how far a job's run has come from the stored data. In a daemon, the learner reports
    that.
    """
    if job.posted is not None and job.posted.job.trains:
        await _restore_position(job, job.posted.job.training.rounds)
    job.local.status.never_runs(Status(_stored_state(job), Message(NO_DAEMON)))


async def _restore_position(job: LocalJob, rounds: int) -> None:
    progress = job.local.progress
    # Round 0 applies if there is no checkpoint.
    RoundCounter.restore(progress.position, round=0, trained=0, rounds=rounds)
    saved = await StoredRuns(job).find(job.run)
    if saved is not None and (metadata := saved.metadata) is not None:
        RoundCounter.restore(
            progress.position, round=metadata.round, trained=metadata.trained, rounds=rounds
        )
        Checkpoints.restore(progress, metadata.round)


def _stored_state(job: LocalJob) -> State:
    """Return the state in which the daemon has left a job: finished, or else stopped."""
    if job.posted is None:
        return State.STOPPED
    if not job.posted.job.trains:
        return State.FINISHED if job.extension.is_complete else State.STOPPED
    position = job.local.progress.position
    # A finished run of a script has a stored `Outcome`. For other runs, look at the stored events.
    outcome = outcome_of(job.local.store, job.run)
    if outcome is not None and outcome.round == position.round:
        return State.FINISHED_ALONE if outcome.is_alone else State.FINISHED
    history = stored_history(job.local.store, job.run)
    # Only an end at the current round counts, because a peer that has finished alone goes on when
    # the others return.
    ends = [
        event
        for event in history["events"]
        if event["kind"] in ENDS and event["data"].get("round", 0) == position.round
    ]
    if ends:
        return ENDS[max(ends, key=lambda event: event["last_at"])["kind"]]
    # Earlier releases stored no history, so only the number of rounds shows the end.
    has_history = bool(history["versions"])  # each history names the versions of the software
    if not has_history and position.round >= position.rounds:
        return State.FINISHED
    return State.STOPPED


async def _serve_api(data_dir: Path, folder: Path) -> None:
    """Serve the control API in `folder` until standard input is closed. Raises one of FAILURES."""
    socket = folder / "control.sock"
    flags = {"node.data_dir": str(data_dir), "control.socket": str(socket)}
    config = recall(None, flags=flags, environ=os.environ).config
    async with open_reader(config, folder) as reader, open_unwrapping_nursery() as nursery:
        app = ControlApp(reader, reader.node.events, access=Access(), transfers=Transfers(folder))
        await nursery.start(serve, app, f"unix:{socket}")
        print(json.dumps({"socket": str(socket)}), flush=True)
        await trio.to_thread.run_sync(wait_for_input, abandon_on_cancel=True)
        nursery.cancel_scope.cancel()


def main(data_dir: str, folder: str) -> int:
    """Run the program. Returns its exit code."""
    logging.basicConfig(level=logging.WARNING, format="gossipctl: %(message)s")
    try:
        trio.run(_serve_api, Path(data_dir), Path(folder))
    except FAILURES as error:
        print(json.dumps({"error": str(error)}), flush=True)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
