"""Coroutine tests on Trio, and peers that live in memory: real nodes and overlays, virtual time.

A test that asks for `clock` (or for `peers`, which does) runs on a MockClock that jumps to the next
deadline as soon as all tasks wait: waiting costs nothing and no thread is started. The learner is
the real one, called inline.
"""

import collections
import contextlib
import dataclasses
import inspect
import random
from math import ceil

import msgspec
import pytest
import torch
import trio
import trio.lowlevel
import trio.testing

from daemon.api.methods import MethodTable
from daemon.application import find_application
from daemon.config.settings import Config
from daemon.events import EventLog
from daemon.identity.credentials import Credentials
from daemon.job.processes.learner_process import LearnerDied, LearnerFailed
from daemon.node import Node
from daemon.storage.members import MemberKeeper
from daemon.storage.store import Store
from learner.job.settings import Data, Gossip, Job, Model, Optimizer, Partition, Training
from learner.learner import Learner
from learner.protocol.messages import (
    LOOKS,
    Configure,
    Failed,
    LocalDone,
    Mix,
    RunAhead,
    RunLocal,
    Snapshot,
    Working,
    decode,
    encode,
)
from learner.session import PAUSE_EVERY_S
from overlay.addresses import split_address
from overlay.enrolment.protocol import Enrolled
from overlay.enrolment.tickets import read_ticket
from overlay.identity.ids import id_of_key
from overlay.machine.events import Join
from overlay.runtime import open_overlay
from overlay.timing import PROFILES
from overlay.transport.websocket import DialRefused, PeerStream
from overlay.wire.entries import MemberEntry
from tests.daemon.control_server import certificate, serving  # noqa: F401
from tests.daemon.sent_kinds import watch_sent

torch.set_num_threads(1)

# Bounds of a test in the seconds of its clock: real ones, or virtual ones that cost nothing.
REAL_LIMIT_S = 30.0
VIRTUAL_LIMIT_S = 3600.0
BATCHES = 50  # of long local work


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem):
    """Run a coroutine test on Trio, under a deadline."""
    if not inspect.iscoroutinefunction(pyfuncitem.obj):
        return None
    arguments = {name: pyfuncitem.funcargs[name] for name in pyfuncitem._fixtureinfo.argnames}
    clock = pyfuncitem.funcargs.get("clock")

    async def main():
        with trio.fail_after(REAL_LIMIT_S if clock is None else VIRTUAL_LIMIT_S):
            await pyfuncitem.obj(**arguments)

    trio.run(main, clock=clock)
    return True


async def run_inline(call, *args, **_):
    """`trio.to_thread.run_sync` without a thread."""
    await trio.lowlevel.checkpoint()
    return call(*args)


@pytest.fixture
def clock(monkeypatch):
    """Virtual time. Work for threads runs inline, because hours would pass beside a real thread."""
    monkeypatch.setattr(trio.to_thread, "run_sync", run_inline)
    monkeypatch.setattr("trio._path.run_sync", run_inline)  # trio.Path has its own reference
    return trio.testing.MockClock(autojump_threshold=0)


@pytest.fixture
def small_job():
    """A linear model on the digits data set: a round takes a millisecond."""
    return Job(
        model=Model("linear"),
        data=Data("digits"),
        partition=Partition("iid", 3),
        optimizer=Optimizer(lr=0.1),
        training=Training(
            rounds=6, local_steps=4, batch_size=32, checkpoint_every=2, evaluate_every=1
        ),
        gossip=Gossip(topology="complete"),
    )


@pytest.fixture
def record():
    """A member record: record(peer_id, part=…, …)."""

    def make(peer_id, **changes):
        return msgspec.structs.replace(
            MemberEntry(peer_id, "other", ("ws://10.0.0.1:7400",), 1, True, -1),
            **changes,
        )

    return make


def delayed_pair(one_way_s):
    """Two joined streams, whose bytes arrive after `one_way_s`."""
    if not one_way_s:
        return trio.testing.memory_stream_pair()

    def one_way():
        send, receive = trio.testing.MemorySendStream(), trio.testing.MemoryReceiveStream()
        travelling = collections.deque()

        async def arrive():
            await trio.sleep(one_way_s)
            with contextlib.suppress(trio.ClosedResourceError):
                data = travelling.popleft()
                receive.put_data(data) if data else receive.put_eof()

        def leave():
            with contextlib.suppress(trio.WouldBlock):
                travelling.append(send.get_data_nowait())
                trio.lowlevel.spawn_system_task(arrive)

        async def sent():
            leave()

        send.send_all_hook, send.close_hook = sent, leave
        return send, receive

    there, back = one_way(), one_way()
    return trio.StapledStream(there[0], back[1]), trio.StapledStream(back[0], there[1])


class MemoryNetwork:
    """Streams between peers of one process."""

    def __init__(self):
        self._listening = {}
        self._next_port = 7000
        self._away = frozenset()  # the names of peers that reach each other, but none of the others
        self._streams = []  # with the names of both ends
        self.one_way_s = 0.0  # the latency of new connections
        self.proven_ids = {}  # by name: the callers whose ids a listener learns, as with TLS
        self.callers = {}  # by stream, until it is accepted

    def line(self, name):
        """The network as one peer uses it."""
        return Line(self, name)

    def cut_off(self, *names):
        """Cut these peers off from the others, but not from each other; without names, nobody."""
        self._away = frozenset(names)
        for ends, streams in self._streams:
            if not self._is_open(*ends):
                for stream in streams:
                    stream.send_stream.close()
                    stream.receive_stream.close()
        self._streams = [entry for entry in self._streams if self._is_open(*entry[0])]

    def _is_open(self, one, other):
        return (one in self._away) == (other in self._away)

    async def connect(self, name, address):
        port = split_address(address)[1]
        await trio.lowlevel.checkpoint()
        if port not in self._listening:
            raise DialRefused(f"connection refused by {address}")
        other, nursery, handler = self._listening[port]
        while not self._is_open(name, other):  # packets vanish  # noqa: ASYNC110
            await trio.sleep(1)
        ours, theirs = delayed_pair(self.one_way_s)
        self._streams.append(((name, other), (ours, theirs)))
        self.callers[theirs] = self.proven_ids.get(name, "")
        nursery.start_soon(handler, theirs)
        return PeerStream(ours)

    async def listen(self, name, handler, task_status):
        self._next_port += 1
        port = self._next_port
        async with trio.open_nursery() as nursery:
            self._listening[port] = name, nursery, handler
            try:
                task_status.started(f"ws://127.0.0.1:{port}")
                await trio.sleep_forever()
            finally:
                del self._listening[port]


class Line:
    """One peer's access to a MemoryNetwork; an overlay.transport.Network of plain links."""

    secured = False

    def __init__(self, network, name):
        self._network, self._name = network, name

    async def connect(self, address):
        return await self._network.connect(self._name, address)

    async def accept(self, stream):
        return PeerStream(stream, self._network.callers.pop(stream, ""))

    async def listen(self, address, handler, task_status):
        await self._network.listen(self._name, handler, task_status)


class InlineLearner:
    """The real learner, called inline; local work takes `work_s` of virtual time, and loading
    `configure_s`. `faults` raises, once, what is filed under a command's type."""

    def __init__(self, peer, pid):
        self.pid = pid
        self.commands = []
        self.learner = Learner()
        self._peer = peer
        self._lock = trio.Lock()
        self._gone = trio.Event()
        self._how = ""
        self._ahead_s = 0.0  # the part of the next round's `work_s` that has passed
        self._is_in_turn = False

    async def call(self, command, answer, payload=(), between=None):
        assert isinstance(command, LOOKS) or not self._is_in_turn, "a learner would refuse that"
        if isinstance(command, RunLocal):
            ahead_s, self._ahead_s = self._ahead_s, 0.0
            self._is_in_turn = True
            try:
                await self._work(command.round, self._peer.work_s - ahead_s, between)
            finally:
                self._is_in_turn = False
        elif isinstance(command, RunAhead):
            training = self.learner._session._job.training
            self._ahead_s = self._peer.work_s * training.delay / training.local_steps
            await self._work(self._peer.progress.position.round + 2, self._ahead_s, between)
        async with self._lock:
            if self._gone.is_set():
                raise LearnerDied(self._how)
            self.commands.append(command)
            configures = isinstance(command, Configure)
            mix_s = self._peer.mix_s if isinstance(command, Mix) else 0
            await trio.sleep(self._peer.configure_s if configures else mix_s)
            if (fault := self._peer.faults.pop(type(command), None)) is not None:
                raise fault
            reply, data = self.learner.answer(command, bytearray(b"".join(payload)))
            reply = decode(encode(reply))  # as it comes from a learner's process
            if isinstance(reply, Failed):
                raise LearnerFailed(reply.kind, reply.message, reason_code=reply.reason_code)
            assert isinstance(reply, answer), reply
            if isinstance(command, Configure) and self._peer.on_configured is not None:
                self._peer.on_configured(self.learner)
            if isinstance(reply, LocalDone):
                reply = dataclasses.replace(reply, seconds=self._peer.work_s)
            return reply, bytearray(data)

    async def _work(self, round, work_s, between):
        """Let the time of the local work pass, with a pause after each batch."""
        batches = 1 if work_s <= PAUSE_EVERY_S else min(BATCHES, ceil(work_s))
        for done in range(batches):
            async with self._lock:
                await trio.sleep(work_s / batches)
            if between is not None and batches > 1:
                await between(Working(round, done + 1, batches))

    def die(self, how="killed by SIGKILL"):
        """End, also while a command is running."""
        self._how = how
        self._gone.set()
        self.learner.close()

    async def died(self):
        await self._gone.wait()
        return LearnerDied(self._how)


def _idle_s():
    """The time until a sleeping task wakes."""
    return trio.lowlevel.current_statistics().seconds_to_next_deadline


class Peer:
    """One peer in memory: node, overlay and learner, in its own cancel scope."""

    profile = PROFILES["local"]

    def __init__(self, config, network, peer_id=None):
        self.config = config
        self.id = peer_id or id_of_key(config.node.name.encode())
        self.events = EventLog()
        self.application = find_application(config)
        config.data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.store = Store(config.data_dir / "state.db")
        self.credentials, self.signer = Credentials(config.data_dir), None
        self.prepare = lambda peer: None  # called once the node is there, before its first link
        self.learners = []
        self.work_s, self.configure_s, self.mix_s = 0.1, 0.0, 0.0
        self.faults = {}
        self.on_configured = None
        self.on_started = lambda learner: None
        self._network = network
        self._scope = trio.CancelScope()

    @contextlib.asynccontextmanager
    async def _start_learner(self, run, reach=None):
        learner = InlineLearner(self, 1000 + len(self.learners))
        self.learners.append(learner)
        self.on_started(learner)
        try:
            yield learner
        finally:
            learner.die("its daemon ended it")

    def _with_overlay(self, overlay):
        """Complete this peer; its node is the overlay's Host."""
        self.overlay = overlay
        self.node = Node(
            overlay,
            config=self.config,
            store=self.store,
            credentials=self.credentials,
            events=self.events,
            application=self.application,
            keeper=MemberKeeper(self.store),
            transport=self._network,
            signer=self.signer,
            control_binds=[],
            read_config=lambda: self.config,
            start_learner=lambda config: self._start_learner,
            clock=trio.current_time,
        )
        self.catalogue = self.node.catalogue
        self.job = self.catalogue.first
        self.local = self.job.local
        self.unannounced = watch_sent(self.catalogue)
        self.prepare(self)
        return self.node

    async def certify(self, issuer, site, ticket):
        """Found a network with certificates, or join that of `issuer`, unless this peer has."""
        mine = self.credentials
        if issuer is None and not mine.chain:
            mine.found()
        elif not mine.chain:
            ticket = ticket or (await issuer.call("network.invite", site=site))["ticket"]
            registrar = issuer.node.registrar
            chain = await registrar.admit(read_ticket(ticket).secret, mine.key.public_key())
            mine.take(Enrolled(registrar.authority, chain))
        self.id, self.signer = mine.peer_id, mine.signer()

    async def call(self, method, /, about=None, **parameters):
        """Call a method of the control API, `about` a job or the usual one. Raises RpcError."""
        found = MethodTable(self.node, about or self.catalogue.usual())[method]
        return await found.handler(**parameters)

    async def live(self, network_id, join, task_status):
        incarnation = 1
        if self.signer is not None:
            network_id, incarnation = (
                self.signer.network,
                1 + int(100 * trio.current_time() % 2**40),
            )
        me = MemberEntry(self.id, self.config.display_name, (), incarnation, True, -1)
        try:
            with self._scope:
                async with (
                    open_overlay(
                        me,
                        self._with_overlay,
                        network_id=network_id,
                        listen="127.0.0.1:0",
                        advertise=(),
                        network=self._network,
                        profile=self.profile,
                        rng=random.Random(self.id),
                        signer=self.signer,
                    ),
                    trio.open_nursery() as nursery,
                ):
                    await self.catalogue.restore()
                    nursery.start_soon(self.catalogue.run)
                    if self.signer is not None:
                        nursery.start_soon(self.node.keep_sites)
                    if join:
                        self.overlay.step(Join((join,)))
                    task_status.started()
                    await trio.sleep_forever()
        finally:
            self.store.close()

    def vanish(self):
        """End without leaving the network, like `kill -9`."""
        self._scope.cancel()

    @property
    def progress(self):
        return self.local.progress

    @property
    def learner(self):
        """The current or last learner."""
        return self.learners[-1]

    def saw(self, kind):
        """The data of all events of a kind."""
        return [event.data for event in self.events.since(0, prefix=kind) if event.kind == kind]

    def model(self):
        """The current model, float32 [dimension]."""
        reply, data = self.learner.learner.answer(Snapshot(), bytearray())
        assert not isinstance(reply, Failed), reply
        return torch.frombuffer(bytearray(data), dtype=torch.float32)

    async def until(self, condition, within_s=300.0):
        """Wait in virtual time until a condition holds, with a limit."""
        step = within_s / 6000
        with trio.move_on_after(within_s):
            while not condition():
                if _idle_s() > step:  # look again once these have run, then when another one wakes
                    await trio.testing.wait_all_tasks_blocked()
                await trio.sleep(max(step, _idle_s()))
            return
        shown = [(event.kind, event.data) for event in self.events.since(0)[-12:]]
        pytest.fail(f"not within {within_s} s; {self.progress.to_json()}\nlast events: {shown}")

    async def until_state(self, state, within_s=300.0):
        """Wait for a state; a peer that trained by itself is `finished alone`."""
        await self.until(lambda: self.progress.state in (state, f"{state} alone"), within_s)


@pytest.fixture
def seldom_heartbeats(monkeypatch):
    """Links as over long distances: for tests whose hours would be mostly heartbeats."""
    monkeypatch.setattr(Peer, "profile", PROFILES["wan"])


@pytest.fixture
def peers(clock, tmp_path):
    """A network of peers in memory: `async with peers() as start: a = await start("a", job=…)`.

    In `peers(certified=True)` the first peer founds a network with certificates, and the others
    join `by` it or another member: with a `ticket`, or a new one for a `site`."""

    @contextlib.asynccontextmanager
    async def open_network(*, certified=False):
        network, network_id = MemoryNetwork(), id_of_key(b"network")
        founder = []

        async with trio.open_nursery() as nursery:

            async def start(
                name,
                *,
                job=None,
                work_s=0.1,
                peer_id=None,
                prepare=None,
                site=None,
                ticket=None,
                by=None,
                **sections,
            ):
                config = Config()
                node = {"name": name, "data_dir": str(tmp_path / name), **sections.pop("node", {})}
                changes = {k: dataclasses.replace(getattr(config, k), **v) for k, v in
                           {"node": node, **sections}.items()}  # fmt: skip
                peer = Peer(dataclasses.replace(config, **changes), network.line(name), peer_id)
                peer.work_s = work_s
                peer.prepare = prepare or peer.prepare
                by = by or (founder[0] if founder else None)
                join = by.overlay.address if by else ""
                if certified:
                    await peer.certify(by, site, ticket)
                founder.append(peer)
                await nursery.start(
                    lambda task_status: peer.live("" if join else network_id, join, task_status)
                )
                if job is not None:
                    await peer.job.spreader.submit(job)
                return peer

            start.cut_off, start.network = network.cut_off, network
            yield start
            nursery.cancel_scope.cancel()
        unannounced = {entry for peer in founder for entry in peer.unannounced}
        assert not unannounced, f"the table of disclosures does not predict: {unannounced}"

    return open_network
