"""The most owners of a joint model, each linked to each other one through a single relay."""

import random
from contextlib import AsyncExitStack

from cli.peer import relay as relay_command
from daemon.job.exchange.plans.links_to_all import OVERDUE_S
from learner.job.plans import MAX_OWNERS
from overlay.addresses import NOWHERE
from overlay.runtime import open_overlay
from overlay.timing import PROFILES
from overlay.topology.mixing_graph import Choice
from overlay.transport.resources import RELAYED
from overlay.transport.websocket import PeerStream
from tests.overlay.memory_network import RecordingListener, RunningPeer, Streams, until

CONNECTIONS = MAX_OWNERS * (MAX_OWNERS - 1)  # two for each pair, and each link has two ends


class Introducing:
    """A network in memory. In place of TLS, both ends of a connection send their ids."""

    secured = True

    def __init__(self, streams, host, peer_id):
        self._streams = streams
        self._host = host
        self._id = peer_id.encode()

    async def connect(self, address):
        return await self.secure(await self._streams.connect(self._host, address))

    async def secure(self, stream):
        await stream.send_all(self._id)
        return PeerStream(stream, (await stream.receive_some(len(self._id))).decode())

    accept = secure

    async def listen(self, address, handler, task_status):
        await self._streams.listen(address, handler, task_status)


def test_a_relay_with_its_default_limits_links_all_owners_at_once(network, run):
    streams = Streams()

    def open_member(number, listen):
        person = network.person(number, is_relay=listen != NOWHERE)
        return open_overlay(
            person.says(learner=listen == NOWHERE),
            lambda overlay: RunningPeer(overlay, RecordingListener(), None),
            network_id=network.id,
            listen=listen,
            advertise=(),
            network=Introducing(streams, f"peer{number}:1", person.says().peer_id),
            profile=PROFILES["lan"],
            rng=random.Random(number),
            signer=person.signer,
        )

    def count_data_links(owners):
        links = (link for owner in owners for link in owner.overlay.links.values())
        return sum(link.way == "relayed" and link.data is not None for link in links)

    async def main():
        async with AsyncExitStack() as stack:
            relay = await stack.enter_async_context(open_member(0, "peer0:1"))
            owners = []
            for number in range(1, MAX_OWNERS + 1):
                owners.append(await stack.enter_async_context(open_member(number, NOWHERE)))
                await owners[-1].overlay.join(relay.overlay.address)
            # Most owners are no ring neighbours of the relay, so they have to find it again.
            await until(lambda: all(owner.overlay.members.me.relays for owner in owners), 10)
            for owner in owners:
                owner.overlay.set_topology(Choice(links_all=True))
            await until(lambda: count_data_links(owners) == CONNECTIONS, OVERDUE_S / 3)
            assert relay.overlay.passed_on().connections == CONNECTIONS
            assert not any(owner.listener.kinds("member.suspect") for owner in owners)

    run(main)


def test_the_relay_command_has_the_overlays_limit():
    assert relay_command.CONNECTIONS == RELAYED > CONNECTIONS
