"""The composition root: creates all parts of a daemon, runs it, and ends it.

The daemon locks the data directory, opens the store, joins its network (`joining`), listens,
restores its state, serves the control API and trains. To change its key or network, it creates
another node in the same process. On SIGTERM or SIGINT it leaves the network and saves the model,
which takes seconds, or longer for a large model. A second signal ends the process at once.
"""

from __future__ import annotations

import errno
import logging
import os
import random
import resource
import secrets
import signal
import socket
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from pathlib import Path

import trio

from daemon.address_watch import own_addresses, watch_addresses
from daemon.advice.calling import call_owner
from daemon.advice.clock_watch import watch_clock
from daemon.advice.identity_watch import watch_identity
from daemon.api.service import ControlApi
from daemon.catalogue import LEFT
from daemon.config.loading import reloaded
from daemon.config.settings import DEFAULT_PORT, Config
from daemon.control.auditing import note, note_policy
from daemon.deputies import take_appointment
from daemon.events import EventLog
from daemon.identity.credentials import Credentials
from daemon.identity.joining import CannotJoin, given_addresses, join_network, seeds
from daemon.identity.renewal import keep_certificate
from daemon.job.posting.authors import NotAnAuthor
from daemon.job.posting.board import JobRejected
from daemon.job.processes.learner_process import Learner, open_learner
from daemon.job.processes.process_log import bound_log
from daemon.job.training.launcher import StartLearner
from daemon.migration import DirectoryTooNew, open_store
from daemon.node import Node
from daemon.service_manager import keep_notifying, notify
from daemon.storage.lock import Unusable, locked
from daemon.storage.members import MemberKeeper
from daemon.storage.store import Store, StoreFailed
from daemon.unused_bases import keep_bases_tidy
from daemon.version import VERSION
from learner.job.reading import default_script_job
from learner.job.settings import Job
from learner.protocol.shared_memory import Pools
from learner.sandbox.confinement import Reach
from overlay.addresses import NOWHERE, is_loopback, joined_address, split_address
from overlay.identity.keys import KeyUnusable
from overlay.machine.events import Join
from overlay.runtime import Overlay, open_overlay
from overlay.timing import PROFILES
from overlay.transport.resources import Resources, let_tasks_run_soon
from overlay.transport.tls import Tls
from overlay.transport.websocket import Network, Tcp, open_unwrapping_nursery
from overlay.wire.records import Record

log = logging.getLogger("gossipd")

SAVE_MEMBERS_S = 1.0
# A joining peer with its own job waits this long to learn whether the network has one.
OFFER_AFTER_S = 3.0
LEAVE_TIMEOUT_S = 4.0
MANY_FILES = 65_536
MAX_INCARNATION_STEP = 100
# Before it leaves, the daemon answers the client that stopped it.
ANSWER_S = 0.1


class StartFailed(Exception):
    """The daemon cannot start; the message says why and what to do."""


async def run_node(
    config: Config,
    job: Job | None,
    ready: Callable[[Node], None],
    read_config: Callable[[], Config],
) -> None:
    """Run a daemon until it is stopped.

    `ready` is called when the daemon can be used, `read_config` on SIGHUP. Raises AlreadyRunning or
    StartFailed.
    """
    let_tasks_run_soon()
    _allow_many_files()
    with _own(config.data_dir):
        store = _open_store(config.data_dir)
        try:
            joins = bool(config.overlay.join)
            submits = job.name if job else ""
            await note(config.data_dir, "start", version=VERSION, joins=joins, submits=submits)
            credentials = _open_credentials(config)
            async with open_unwrapping_nursery() as nursery:
                control = ControlApi(config, EventLog(), nursery)
                if config.background_log.exists():
                    nursery.start_soon(bound_log, config.background_log)
                previous: Node | None = None
                while previous is None or previous.wants_restart:
                    # Keep the settings that were reloaded.
                    config = config if previous is None else previous.config
                    await note_policy(config, Config())
                    async with _open_node(config, store, credentials, control, read_config) as node:
                        await _serve_control(control, node)
                        if previous is None:
                            await _start(node, job)
                            await _delete_unused_uploads(node)
                            ready(node)
                            notify("READY=1")
                        else:
                            await _start(node, None)
                            previous.replaced_by(node)
                        await _until_it_leaves(node)
                    previous = node
                nursery.cancel_scope.cancel()
        finally:
            store.close()


def _allow_many_files() -> None:
    """Raise this process's limit of open files, as far as the system allows. A neighbour needs
    about six: its connections, and the memory of its models."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = MANY_FILES if hard == resource.RLIM_INFINITY else min(MANY_FILES, hard)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        with suppress(OSError, ValueError):  # macOS has another limit as well
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


async def _serve_control(control: ControlApi, node: Node) -> None:
    try:
        await control.serve(node)
    except OSError as error:
        reason = _cannot_listen(error, str(error.filename), "--control-tcp")
        raise StartFailed(f"cannot open the control API: {reason}") from error


async def _delete_unused_uploads(node: Node) -> None:
    async with node.steps.lock:  # in a thread, because each deletion waits for the audit log
        await trio.to_thread.run_sync(node.steps.tidy, node.config.data.source)


async def _until_it_leaves(node: Node) -> None:
    """Wait until the node is stopped; then save the model and leave the network."""
    await node.stopped()
    if not node.wants_restart:
        notify("STOPPING=1")
    await trio.sleep(ANSWER_S)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_leave_network, node)
        await node.catalogue.save()


async def _leave_network(node: Node) -> None:
    with trio.move_on_after(LEAVE_TIMEOUT_S):
        await node.overlay.leave()
        await _save_members(node)


@asynccontextmanager
async def _open_node(
    config: Config,
    store: Store,
    credentials: Credentials,
    control: ControlApi,
    read_config: Callable[[], Config],
) -> AsyncIterator[Node]:
    """A node with its overlay, jobs and tasks; the block ends them. Raises StartFailed."""
    async with AsyncExitStack() as stack:
        try:
            opened = _open_overlay(config, store, credentials, control, read_config)
            node = await stack.enter_async_context(opened)
        except OSError as error:
            reason = _cannot_listen(error, config.overlay.listen or "the port", "--listen")
            raise StartFailed(f"cannot start: {reason}") from error
        except (StoreFailed, CannotJoin) as error:
            raise StartFailed(f"cannot start: {error}") from error
        if not config.node.name and not store.get("name"):
            # The port distinguishes several peers on one host.
            port = split_address(node.overlay.address)[1]
            name = f"{config.display_name[:56]}:{port or node.overlay.my_id[:4]}"
            node.overlay.describe_me(name=name)
            store.put({"name": name})  # also if the port changes
        await node.catalogue.restore()
        nursery = await stack.enter_async_context(open_unwrapping_nursery())
        await nursery.start(_handle_signals, node)
        for task in (_keep_members, watch_clock, watch_identity, call_owner, keep_notifying):
            nursery.start_soon(task, node)
        nursery.start_soon(watch_addresses, node)
        nursery.start_soon(node.catalogue.run)
        nursery.start_soon(keep_bases_tidy, node.catalogue)
        if node.signer is not None:
            nursery.start_soon(keep_certificate, node)
            nursery.start_soon(take_appointment, node)
            nursery.start_soon(node.keep_sites)
        yield node
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def _open_overlay(
    config: Config,
    store: Store,
    credentials: Credentials,
    control: ControlApi,
    read_config: Callable[[], Config],
) -> AsyncIterator[Node]:
    """A node that takes part in its network, with what it remembers of an earlier run. Raises
    OSError, StoreFailed, CannotJoin."""
    network_id, transport = await _join_network(config, store, credentials)
    signer = None if config.overlay.insecure else credentials.signer()
    keeper, pools = MemberKeeper(store), Pools()

    def start_learner(of_job: Config) -> StartLearner:
        log_file, nice = of_job.data_dir / "learner.log", of_job.learner.nice

        @asynccontextmanager
        async def start(run: str, reach: Reach | None) -> AsyncIterator[Learner]:
            with pools.new(run) as pool:
                async with open_learner(log_file, pool, nice=nice, reach=reach) as learner:
                    yield learner

        return start

    def make_node(overlay: Overlay) -> Node:
        return Node(
            overlay,
            config=config,
            store=store,
            credentials=credentials,
            events=control.events,
            control_binds=control.binds,
            keeper=keeper,
            transport=transport,
            signer=signer,
            read_config=read_config,
            start_learner=start_learner,
        )

    async with open_overlay(
        _own_record(config, store, credentials, network_id),
        make_node,
        network_id=network_id,
        listen=NOWHERE
        if _is_undecided(config, store, credentials)
        else _listen_address(config, store),
        advertise=config.overlay.advertise,
        network=transport,
        profile=PROFILES[config.overlay.profile],
        rng=random.Random(),
        remembered=keeper.remembered(signer),
        revoked=keeper.revoked(credentials.sign_again if credentials.is_founder else None),
        signer=signer,
        resources=Resources(pools.allocate),
    ) as node:
        if not config.overlay.advertise:
            node.overlay.describe_me(addresses=own_addresses(node))
        yield node


async def _start(node: Node, job: Job | None) -> None:
    """Dial the configured peers, and post the job."""
    overlay, store = node.overlay, node.store
    host, port = split_address(overlay.address)
    if port:
        store.put({"port": str(port), "host": host})
    if addresses := seeds(node.config.overlay.join, store):
        overlay.step(Join(addresses))
    posted = node.catalogue.first.posted
    is_new = job is None and posted is None
    if is_new and node.config.learner.script and node.credentials.is_founder:
        job = default_script_job()
    if job is None:
        return
    if posted is not None:
        node.catalogue.first.spreader.report_ignored(job)
    elif not node.config.overlay.join:
        await _post(node, job)
    else:
        node.catalogue.first.spreader.defer(job)


async def _handle_signals(
    node: Node, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
) -> None:
    """Stop on the first SIGTERM or SIGINT, exit at once on the second; reload on SIGHUP."""
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT, signal.SIGHUP) as signals:
        task_status.started()
        async for number in signals:
            was_stopping = node.stopping
            await note(node.config.data_dir, "signal", name=signal.Signals(number).name)
            if number == signal.SIGHUP:
                await _reload(node)
                continue
            if was_stopping:
                os._exit(128 + number)
            log.info(
                "leaving after %s: the model is saved first; a second signal exits at once",
                signal.Signals(number).name,
            )
            node.stop()


async def _reload(node: Node) -> None:
    """Read the configuration again. Changed policy is in the audit log before it takes effect."""
    config = node.read_config_again()
    if config is not None:
        effective, _ = reloaded(node.config, config)
        await note_policy(effective, node.config)
        node.reload(config)


async def _keep_members(node: Node) -> None:
    """Save the member table regularly, so that the daemon can rejoin after a restart. Post the
    deferred job when it is clear that the network has none."""
    began = trio.current_time()
    while True:
        await trio.sleep(SAVE_MEMBERS_S)
        if node.signer is not None and (returned := node.keeper.returned(node.signer)):
            log.info("%d members have valid certificates now: the clock was set", len(returned))
            node.overlay.remember(returned)
        await _save_members(node)
        settled = trio.current_time() - began > OFFER_AFTER_S
        if settled and node.overlay.network_id and node.overlay.links:
            job = node.catalogue.first.spreader.take_deferred()
            if job is not None:
                await _post(node, job)


async def _save_members(node: Node) -> None:
    await node.keeper.save(node.overlay.members, node.overlay.network_id)


async def _post(node: Node, job: Job) -> None:
    """Post a job from the command line; if the disk is full, retry later."""
    try:
        await node.catalogue.first.submit(job)
    except (NotAnAuthor, JobRejected) as error:
        node.report("job.ignored", {"reason": str(error)})
    except StoreFailed as error:
        log.debug("the job is not posted yet: %s", error)  # reported once, by Store.tell
        node.catalogue.first.spreader.defer(job)


@contextmanager
def _own(data_dir: Path) -> Iterator[None]:
    """Hold the data directory. Raises AlreadyRunning, StartFailed."""
    try:
        with locked(data_dir):
            yield
    except Unusable as error:
        raise StartFailed(str(error)) from error


def _open_store(data_dir: Path) -> Store:
    try:
        return open_store(data_dir)
    except DirectoryTooNew as error:
        raise StartFailed(str(error)) from error
    except Exception as error:
        raise StartFailed(f"cannot open {data_dir / 'state.db'}: {error}") from error


def _open_credentials(config: Config) -> Credentials:
    try:
        lifetime_s = config.overlay.certificate_days * 86400
        return Credentials(config.data_dir, lifetime_s=lifetime_s)
    except (KeyUnusable, OSError) as error:
        raise StartFailed(f"cannot start: {error}") from error


async def _join_network(
    config: Config, store: Store, credentials: Credentials
) -> tuple[str, Network]:
    """Become a member. Returns the network's id ('' if it is not known yet) and the transport of
    the links. Raises CannotJoin, OSError or StoreFailed."""
    plain = config.overlay.insecure
    tcp = Tcp(loopback_only=plain or bool(config.lie.attack), asks_for_bbr=config.overlay.bbr)
    network_id = await join_network(config, store, credentials, tcp)
    if plain:
        log.warning("links are PLAIN: neither encrypted nor authenticated (--insecure)")
        return network_id, tcp
    return network_id, Tls(tcp, credentials.contexts())


def _own_record(config: Config, store: Store, credentials: Credentials, network: str) -> Record:
    """This peer's member record. Its incarnation increases by a random step, so that two daemons
    with copies of the same data directory have different ones and notice each other."""
    peer_id = credentials.peer_id
    incarnation = int(store.get("incarnation", "0")) + 1 + secrets.randbelow(MAX_INCARNATION_STEP)
    name = config.node.name or store.get("name") or config.display_name
    values = {"peer": peer_id, "network": network, "incarnation": str(incarnation)}
    store.put({**values, "name": config.node.name} if config.node.name else values)
    trains = config.learner.enabled and not store.get(LEFT)
    return Record(peer_id, name, (), incarnation, trains, -1)


def _is_undecided(config: Config, store: Store, credentials: Credentials) -> bool:
    """Whether `gossipd open` has begun this site, which has neither invited nor joined others yet.
    It needs no port so far, and as a partner it never will."""
    given = config.overlay
    if given.listen or given.advertise or given.join or given.insecure or store.get("host"):
        return False
    return credentials.is_founder and config.background_log.exists()


def _listen_address(config: Config, store: Store) -> str:
    """The configured address; otherwise the last port, the default port, or a free one. A peer that
    joins others on other machines listens on all interfaces, so that they can reach it."""
    if config.overlay.outbound_only:
        return NOWHERE
    remembered = int(store.get("port", "0"))
    others = [split_address(address)[0] for address in given_addresses(config.overlay.join)]
    others.append(store.get("host", "127.0.0.1"))  # the last time, perhaps an address that is gone
    host = "127.0.0.1" if all(map(is_loopback, others)) else "*"
    if config.overlay.insecure or config.lie.attack:
        host = "127.0.0.1"
    host, port = split_address(config.overlay.listen or joined_address(host, DEFAULT_PORT))
    if config.overlay.listen and port != 0:
        return config.overlay.listen
    candidates = [remembered] if config.overlay.listen else [remembered, DEFAULT_PORT]
    free = (port for port in candidates if port and _is_free(host, port))
    return joined_address(host, next(free, 0))


def _cannot_listen(error: OSError, address: str, flag: str) -> str:
    """What is wrong with the address to listen on, and what to do. Other errors keep their text."""
    port = address.rpartition(":")[2]
    if error.errno == errno.EADDRINUSE:
        return f"{address} is in use by another program; choose another port: {flag} HOST:PORT"
    if error.errno == errno.EADDRNOTAVAIL or isinstance(error, socket.gaierror):
        return f"{address} is no address of this machine; choose another one: {flag} HOST:PORT"
    if error.errno == errno.EACCES and port.isdecimal() and int(port) < 1024:
        return f"{address} needs the rights of root; choose a port from 1024 on: {flag} HOST:PORT"
    return str(error)


def _is_free(host: str, port: int) -> bool:
    family, host = socket.AF_INET6 if ":" in host else socket.AF_INET, host.replace("*", "")
    with socket.socket(family) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((host, port))
        except OSError:
            return False
    return True
