from types import SimpleNamespace

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from overlay.links.admission import Admission, AdmissionSettings, address_group, remote_host


class Connections:
    """An `Admission`, and the names of the closed connections in order."""

    def __init__(self, total, per_address):
        self.admission = Admission(AdmissionSettings(total, per_address))
        self.closed = []
        self.pending = {}

    def open(self, name, host):
        self.pending[name] = self.admission.add(host, lambda: self.closed.append(name))


@pytest.mark.parametrize(
    ("names", "closed"),
    [
        (["a1", "b1", "c1", "d1"], []),
        (["a1", "b1", "c1", "d1", "e1"], ["a1"]),
        (["a1", "b1", "b2", "c1", "d1"], ["b1"]),
        (["a1", "a2", "a3"], ["a1"]),  # the limit per address
        (["a1", "a2", "a3", "a4", "b1", "c1", "d1"], ["a1", "a2", "a3"]),
        (["b1", "b2", "a1", "a2", "a3"], ["a1"]),
        (["b1", "b2", "a1", "c1", "a2"], ["b1"]),
    ],
)
def test_the_oldest_connection_of_the_address_with_the_most_is_closed(names, closed):
    connections = Connections(total=4, per_address=2)
    for name in names:
        connections.open(name, f"10.0.0.{ord(name[0])}")
    assert connections.closed == closed


@pytest.mark.parametrize("host", ["127.0.0.1", "::1", ""])
def test_loopback_and_streams_without_an_address_may_use_all_slots(host):
    connections = Connections(total=4, per_address=2)
    for number in range(6):
        connections.open(number, host)
    assert connections.closed == [0, 1]
    assert len(connections.admission) == 4


def test_one_address_starts_few_handshakes_a_second():
    """Each costs 3 ms of CPU time before it can fail."""
    settings = AdmissionSettings()
    admission, seconds = Admission(settings), 60
    starts = [not admission.is_too_fast("10.0.0.1", n / 300) for n in range(300 * seconds)]
    allowed = settings.burst + seconds * settings.per_second
    assert 0.9 * allowed <= sum(starts) <= allowed + 1
    assert not admission.is_too_fast("10.0.0.2", seconds)
    assert not admission.is_too_fast("10.0.0.1", seconds + 10.0)


def test_a_slowloris_attack_does_not_block_honest_peers():
    connections = Connections(total=128, per_address=32)
    for number in range(1000):
        connections.open(f"loris {number}", f"10.0.0.{number % 8}")
    for number in range(20):
        connections.open(f"honest {number}", f"10.1.0.{number}")
        connections.open(f"another loris {number}", "10.0.0.1")
    assert not [name for name in connections.closed if name.startswith("honest")]
    assert len(connections.admission) == 128


def test_removing_a_connection_twice_frees_one_slot():
    connections = Connections(total=2, per_address=2)
    connections.open("a", "10.0.0.1")
    connections.admission.remove(connections.pending["a"])
    connections.admission.remove(connections.pending["a"])
    connections.open("b", "10.0.0.1")
    connections.open("c", "10.0.0.1")
    assert connections.closed == []
    assert len(connections.admission) == 2


@given(
    st.lists(
        st.tuples(st.integers(0, 5), st.booleans(), st.integers(0, 50)), min_size=1, max_size=150
    )
)
def test_the_limits_hold_and_a_new_connection_is_always_accepted(visits):
    connections, names = Connections(total=8, per_address=3), []
    for number, (address, leaves, who) in enumerate(visits):
        if leaves and names:
            connections.admission.remove(connections.pending[names[who % len(names)]])
            continue
        connections.open(number, f"10.0.0.{address}")
        names.append(number)
        assert number not in connections.closed
        assert len(connections.admission) <= 8
        inside = [p.address for p in connections.admission._pending]
        assert all(inside.count(group) <= 3 for group in inside)
        assert connections.admission._counts == {group: inside.count(group) for group in inside}
    assert len(connections.closed) == len(set(connections.closed))


@pytest.mark.parametrize(
    ("host", "group"),
    [
        ("10.0.0.1", "10.0.0.1"),
        ("::ffff:10.0.0.1", "10.0.0.1"),
        ("::ffff:127.0.0.1", ""),
        ("127.5.5.5", ""),
        ("2001:db8::1:2:3:4", "2001:db8::/64"),
        ("2001:db8::5", "2001:db8::/64"),
        ("2001:db8:0:1::5", "2001:db8:0:1::/64"),
        ("fe80::1%eth0", "fe80::/64"),
        ("", ""),
        ("a name", ""),
    ],
)
def test_what_counts_as_one_address(host, group):
    assert address_group(host) == group


def test_the_address_of_a_stream_is_found_with_and_without_tls():
    async def main():
        listener = trio.socket.socket()
        await listener.bind(("127.0.0.1", 0))
        listener.listen()
        plain = await trio.open_tcp_stream(*listener.getsockname())
        assert remote_host(plain) == "127.0.0.1"
        assert remote_host(SimpleNamespace(inner=plain)) == "127.0.0.1"
        await plain.aclose()
        assert remote_host(plain) == ""
        assert remote_host(object()) == ""
        listener.close()

    trio.run(main)
