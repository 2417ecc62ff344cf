"""The composition root: creates all parts of a daemon, runs it, and ends it.

The daemon locks the data directory, opens its store, joins its network (`identity.joining`),
listens, restores its state, serves the control API and trains. To change its key or its network,
it creates a new node in the same process.

On SIGTERM or SIGINT it leaves the network and saves the model, which takes seconds, or longer for a
large model. Exports that are under way may finish. A second signal ends the process at once.
"""

from __future__ import annotations

import logging
import random
import secrets
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from functools import partial

import trio

from daemon.address_watch import own_addresses, watch_addresses
from daemon.advice.calling import call_owner
from daemon.advice.clock_watch import watch_clock
from daemon.advice.identity_watch import watch_identity
from daemon.api.service import ControlApi
from daemon.application import find_application
from daemon.catalogue import LEFT
from daemon.config.settings import Config
from daemon.control.auditing import note, note_policy
from daemon.deputies import take_appointment
from daemon.events import EventLog
from daemon.identity.credentials import Credentials
from daemon.identity.joining import CannotJoin, join_network, seeds
from daemon.identity.renewal import keep_certificate
from daemon.installation import guard_imports
from daemon.job.processes.kept_learner import StartLearner
from daemon.job.processes.learner_process import Learner, open_learner
from daemon.job.processes.process_log import bound_log
from daemon.job.received_memory import allocate_received
from daemon.job.state.waiting import exporting_s
from daemon.listening import (
    explain_listen_error,
    is_undecided,
    listen_address,
    open_at_free_port,
    profile_name,
)
from daemon.node import Node
from daemon.participation import enter_network, keep_members, leave_network
from daemon.service_manager import keep_notifying, notify
from daemon.signals import handle_signals
from daemon.starting import (
    MAX_INCARNATION_STEP,
    StartFailed,
    allow_many_files,
    open_own_store,
    own_directory,
)
from daemon.storage.members import MemberKeeper
from daemon.storage.store import Store, StoreFailed
from daemon.unused_bases import keep_bases_tidy
from daemon.version import VERSION
from gossipd.system.scratch import Scratch
from gossipd.system.signals import ignore_scheduler_warning
from learner.job.settings import Job
from learner.protocol.shared_memory import Pools
from learner.sandbox.confinement import Reach
from learner.schema import SchemaError
from overlay.addresses import NOWHERE, split_address
from overlay.identity.keys import KeyUnusable
from overlay.runtime import Overlay, open_overlay
from overlay.timing import PROFILES
from overlay.transport.resources import Resources, let_tasks_run_soon
from overlay.transport.tls import Tls
from overlay.transport.websocket import Network, Tcp, open_unwrapping_nursery
from overlay.wire.entries import MemberEntry

__all__ = ["StartFailed", "run_node"]

log = logging.getLogger("gossipd")

# The daemon waits this long before it leaves, so that the client that stopped it gets its answer.
ANSWER_S = 0.1


async def run_node(
    config: Config,
    job: Job | None,
    ready: Callable[[Node], None],
    read_config: Callable[[], Config],
) -> None:
    """Run a daemon until it is stopped.

    `job` is the job from the command line, if any. `ready` is called when the daemon can be used,
    `read_config` on SIGHUP. Raises AlreadyRunning or StartFailed.
    """
    # A batch scheduler's warning signal is meant for training scripts, but may reach all processes
    # of its job.
    ignore_scheduler_warning()
    let_tasks_run_soon()  # busy threads give up the GIL sooner, so that heartbeats are not delayed
    allow_many_files()
    guard_imports()  # against modules of another release, if gossipd is upgraded while it runs
    with own_directory(config.data_dir):
        store = open_own_store(config.data_dir)
        try:
            is_joining = bool(config.overlay.join)
            submitted_job = job.name if job else ""
            await note(  # in the audit log
                config.data_dir, "start", version=VERSION, joins=is_joining, submits=submitted_job
            )
            credentials = _open_credentials(config)
            async with open_unwrapping_nursery() as nursery:
                control = ControlApi(config, EventLog(), find_application(config), nursery)
                if config.background_log.exists():
                    nursery.start_soon(bound_log, config.background_log)
                previous: Node | None = None
                # Each pass runs one node. The control API stays open from one node to the next.
                while previous is None or previous.wants_restart:
                    config = config if previous is None else previous.config  # may be reloaded
                    # The audit log gets the protective settings that differ from the defaults.
                    await note_policy(config, Config())
                    async with _open_node(config, store, credentials, control, read_config) as node:
                        await _serve_control(control, node)
                        if previous is None:  # the daemon's first node
                            await enter_network(node, job)
                            await node.application.delete_unused_uploads(node.config.data.source)
                            ready(node)
                            notify("READY=1")  # tells systemd
                        else:
                            await enter_network(node, None)
                            previous.replaced_by(node)
                        await _until_it_leaves(node, control)
                    previous = node
                    # The owner has deleted the study. The next node gets a new store and key.
                    if node.wants_erasure:
                        store.close()
                        control.events.clear()
                        await _erase(node)
                        store = open_own_store(config.data_dir)
                        credentials = _open_credentials(config)
                await control.websockets.close()
                nursery.cancel_scope.cancel()
        finally:
            store.close()


async def _erase(node: Node) -> None:
    """Empty the data directory of a node that has ended, and keep only this peer's own settings."""
    try:
        node.config = await node.application.erase(node.config)
    except (OSError, SchemaError) as error:
        log.error("the study is not wholly deleted: %s", error)
        node.erasure_failure = str(error)


async def _serve_control(control: ControlApi, node: Node) -> None:
    try:
        await control.serve(node)
    except OSError as error:
        reason = explain_listen_error(error, str(error.filename), "--control-tcp")
        raise StartFailed(f"cannot open the control API: {reason}") from error


async def _until_it_leaves(node: Node, control: ControlApi) -> None:
    await node.stopped()
    if not node.wants_restart:
        notify("STOPPING=1")
    await trio.sleep(ANSWER_S)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(leave_network, node)
        nursery.start_soon(_finish_exports, node, control)
        await node.catalogue.save()


async def _finish_exports(node: Node, control: ControlApi) -> None:
    """Wait a limited time until the exports that are under way have reached their clients."""
    jobs = [job.local for job in node.catalogue.jobs()]
    if under_way := list(filter(None, [control.downloads, *(local.exports for local in jobs)])):
        deadline = trio.current_time() + max(exporting_s(local.progress) for local in jobs)
        async with AsyncExitStack() as stack:
            for job in node.catalogue.jobs():
                await stack.enter_async_context(job.delaying_end())
            for work in under_way:
                await work.wait(max(0.0, deadline - trio.current_time()))
            await trio.sleep(ANSWER_S)


@asynccontextmanager
async def _open_node(
    config: Config,
    store: Store,
    credentials: Credentials,
    control: ControlApi,
    read_config: Callable[[], Config],
) -> AsyncIterator[Node]:
    """Yield a node whose background tasks end with the block. Raises StartFailed."""
    async with AsyncExitStack() as stack:
        try:
            opened = _open_overlay(config, store, credentials, control, read_config)
            node = await stack.enter_async_context(opened)
        except OSError as error:
            reason = explain_listen_error(error, config.overlay.listen or "the port", "--listen")
            raise StartFailed(f"cannot start: {reason}") from error
        except (StoreFailed, CannotJoin) as error:
            raise StartFailed(f"cannot start: {error}") from error
        if not config.node.name and not store.get("name"):
            # Name the peer after its host. The port, or else the id, distinguishes several peers on
            # one host. The whole name may have 64 characters.
            port = split_address(node.overlay.address)[1]
            name = f"{config.display_name[:56]}:{port or node.overlay.my_id[:4]}"
            node.overlay.describe_me(name=name)
            # Store the name, so that it stays the same if the port changes.
            store.put({"name": name})
        await node.catalogue.restore()
        nursery = await stack.enter_async_context(open_unwrapping_nursery())
        await nursery.start(handle_signals, node)
        for task in (keep_members, watch_clock, watch_identity, call_owner, keep_notifying):
            nursery.start_soon(task, node)
        nursery.start_soon(watch_addresses, node)
        nursery.start_soon(node.catalogue.run)
        nursery.start_soon(keep_bases_tidy, node.catalogue)
        if node.signer is not None:  # the network has certificates
            nursery.start_soon(keep_certificate, node)
            nursery.start_soon(take_appointment, node)  # as a deputy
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
    """Join the network, open the overlay with the members from the last start, and yield the node
    that is built around it. Raises OSError, StoreFailed, CannotJoin.
    """
    network_id, transport = await _join_network(config, store, credentials)
    signer = None if config.overlay.insecure else credentials.signer()
    keeper = MemberKeeper(store)
    pools = Pools()  # shared memory, through which models pass between the links and the learners

    def make_node(overlay: Overlay) -> Node:
        return Node(
            overlay,
            config=config,
            store=store,
            credentials=credentials,
            events=control.events,
            application=control.application,
            control_binds=control.binds,
            keeper=keeper,
            transport=transport,
            signer=signer,
            read_config=read_config,
            start_learner=partial(_learner_starter, pools),
        )

    def open_at(address: str) -> AbstractAsyncContextManager[Node]:
        members = keeper.remembered(signer)
        known = [address, *config.overlay.advertise, *seeds(config.overlay.join, store)]
        known += [address for member in members for address in member.entry.own_addresses]
        profile = profile_name(config, known)
        log.info("failure detection has the profile %s", profile)
        return open_overlay(
            _own_entry(config, store, credentials, network_id),
            make_node,
            network_id=network_id,
            listen=address,
            advertise=config.overlay.advertise,
            network=transport,
            profile=PROFILES[profile],
            rng=random.Random(),
            remembered=members,
            former=keeper.former(),
            # Only the founder can sign again the revocations that are stored in an old format.
            revoked=keeper.revoked(credentials.sign_again if credentials.is_founder else None),
            signer=signer,
            resources=Resources(partial(allocate_received, pools, Scratch(config.data_dir))),
        )

    def choose_address() -> str:
        # A daemon from `gossipd open` does not listen until its owner invites others.
        if is_undecided(config, store, credentials):
            return NOWHERE
        return listen_address(config, store)

    async with AsyncExitStack() as stack:
        node = await open_at_free_port(
            choose_address, lambda address: stack.enter_async_context(open_at(address))
        )
        if not config.overlay.advertise:
            node.overlay.describe_me(addresses=own_addresses(node))
        yield node


def _learner_starter(pools: Pools, job_config: Config) -> StartLearner:
    log_file = job_config.data_dir / "learner.log"
    nice = job_config.learner.nice
    scratch = Scratch(job_config.data_dir)

    @asynccontextmanager
    async def start(run: Callable[[], str], reach: Reach | None) -> AsyncIterator[Learner]:
        """`run` returns the name of the learner's run. `reach` lists the files that the learner's
        sandbox allows, and is None without a sandbox."""
        with pools.new(run) as pool:
            async with open_learner(
                log_file, pool, nice=nice, reach=reach, scratch=scratch
            ) as learner:
                yield learner

    return start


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
    forges_models = bool(config.lie.attack)  # for tests of robustness
    tcp = Tcp(loopback_only=plain or forges_models, asks_for_bbr=config.overlay.bbr)
    network_id = await join_network(config, store, credentials, tcp)
    if plain:
        log.warning("links are PLAIN: neither encrypted nor authenticated (--insecure)")
        return network_id, tcp
    return network_id, Tls(tcp, credentials.contexts())


def _own_entry(config: Config, store: Store, credentials: Credentials, network: str) -> MemberEntry:
    """Build this peer's member entry with a raised incarnation, and store its values."""
    peer_id = credentials.peer_id
    # With a random step, two daemons with copies of one data directory notice each other.
    incarnation = int(store.get("incarnation", "0")) + 1 + secrets.randbelow(MAX_INCARNATION_STEP)
    name = config.node.name or store.get("name") or config.display_name
    values = {"peer": peer_id, "network": network, "incarnation": str(incarnation)}
    store.put({**values, "name": config.node.name} if config.node.name else values)
    trains = config.learner.enabled and not store.get(LEFT)  # LEFT: it has left the first job
    # The entry has no addresses yet, and claims no part of a shared data set (-1).
    return MemberEntry(peer_id, name, (), incarnation, trains, -1)
