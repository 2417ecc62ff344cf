import pytest
from hypothesis import given
from hypothesis import strategies as st

from overlay.topology.rings import Rings

NETWORK = "n" * 52

peers = st.text("abcdef", min_size=1, max_size=3)
member_sets = st.sets(peers, max_size=40)


def make_rings(members, *, count=3, network=NETWORK):
    rings = Rings(network, count)
    for peer in members:
        rings.add(peer)
    return rings


def is_member(peer):
    return True


def by_hand(rings, peer, members, count):
    """The neighbours by definition: the members before and after `peer` on each ring."""
    found = set()
    for number in range(count):
        ring = [p for _, p in rings._rings[number] if p in members]
        at = ring.index(peer)
        found |= {ring[at - 1], ring[(at + 1) % len(ring)]}
    return found - {peer}


@given(known=member_sets, gone=member_sets, count=st.integers(1, 4))
def test_neighbours_are_members_and_symmetric(known, gone, count):
    rings, members = make_rings(sorted(known), count=count), known - gone
    for peer in members:
        around = rings.neighbours(peer, count, members.__contains__)
        assert around <= members - {peer}
        assert all(peer in rings.neighbours(other, count, members.__contains__) for other in around)


@given(known=st.sets(peers, min_size=9), gone=member_sets, count=st.integers(1, 3))
def test_non_members_do_not_affect_the_neighbours(known, gone, count):
    everyone, members = make_rings(sorted(known), count=count), known - gone
    alone = make_rings(sorted(members), count=count)
    assert everyone.order(members.__contains__) == alone.order(is_member)
    for peer in members:
        around = everyone.neighbours(peer, count, members.__contains__)
        assert around == alone.neighbours(peer, count, is_member)


@given(members=member_sets, before=member_sets, data=st.data())
def test_the_rings_depend_only_on_the_current_peers(members, before, data):
    winding = make_rings([*data.draw(st.permutations(sorted(before))), *sorted(members)])
    for peer in data.draw(st.permutations(sorted(before - members))):
        winding.discard(peer)
        winding.discard(peer)
    straight = make_rings(data.draw(st.permutations(sorted(members))))
    assert winding._rings == straight._rings
    assert winding.order(is_member) == straight.order(is_member)


@given(members=st.sets(peers, min_size=8, max_size=40), count=st.integers(1, 3))
def test_neighbours_are_the_next_ones_before_and_after_on_each_ring(members, count):
    rings = make_rings(sorted(members))
    if len(members) > 2 * count + 1:
        for peer in members:
            around = rings.neighbours(peer, count, is_member)
            assert around == by_hand(rings, peer, members, count)
            assert len(around) <= 2 * count


@pytest.mark.parametrize("count", [1, 2, 3, 5])
def test_few_members_are_all_neighbours(count):
    members = {str(n) for n in range(2 * count + 1)}
    rings = make_rings(sorted(members | {"gone", "away"}), count=count)
    for peer in members:
        assert rings.neighbours(peer, count, members.__contains__) == members - {peer}


@pytest.mark.parametrize("members", [set(), {"a"}])
def test_without_other_members_there_are_no_neighbours(members):
    rings = make_rings(["a", "b", "c"])
    assert rings.neighbours("a", 3, members.__contains__) == frozenset()
    assert make_rings([]).order(is_member) == []


def test_the_first_and_last_member_of_a_ring_are_neighbours():
    rings = make_rings([str(n) for n in range(30)], count=1)
    order = rings.order(is_member)
    assert rings.neighbours(order[0], 1, is_member) == {order[-1], order[1]}
    assert rings.neighbours(order[-1], 1, is_member) == {order[-2], order[0]}
    members = set(order[5:-5])
    assert rings.neighbours(order[5], 1, members.__contains__) == {order[-6], order[6]}


def test_neighbours_on_fewer_rings_are_a_subset():
    rings = make_rings([str(n) for n in range(50)], count=4)
    for number in range(50):
        one = rings.neighbours(str(number), 1, is_member)
        assert len(one) == 2
        assert one <= rings.neighbours(str(number), 4, is_member)


def test_rings_and_networks_differ_in_their_order():
    names = [str(n) for n in range(50)]
    rings = make_rings(names)
    orders = [[peer for _, peer in ring] for ring in rings._rings]
    assert orders[0] != orders[1] != orders[2] != orders[0]
    assert make_rings(names, network="m" * 52).order(is_member) != rings.order(is_member)
    assert rings.order(is_member) == orders[0]


def test_the_order_of_a_network_never_changes():
    """Peers of different versions must compute the same order, or the network would split."""
    assert make_rings("abcdefgh").order(is_member) == list("baedchfg")


def test_adding_and_discarding_does_not_change_other_entries():
    rings = make_rings([str(n) for n in range(40)])
    before = [list(ring) for ring in rings._rings]
    rings.add("new")
    rings.add("new")
    assert [len(ring) for ring in rings._rings] == [41] * 3
    rings.discard("new")
    rings.discard("stranger")
    assert rings._rings == before


@given(
    names=st.sets(peers, min_size=1, max_size=12),
    steps=st.lists(st.tuples(st.integers(0, 2), st.booleans(), peers), max_size=15),
)
def test_changes_to_a_fork_do_not_affect_others(names, steps):
    original = make_rings(sorted(names))
    first = original.fork()
    sides = [original, first, first.fork()]
    plain = [make_rings(sorted(names)) for _ in sides]
    assert all(len(side._rings) == 3 for side in sides)
    for which, comes, peer in steps:
        for rings in (sides[which], plain[which]):
            (rings.add if comes else rings.discard)(peer)
        assert [side._rings for side in sides] == [rings._rings for rings in plain]
        for side in sides:  # what it remembers of its peers' places is never out of date
            fresh = make_rings(sorted(side._known))
            assert all(side._indices_of(name) == fresh._indices_of(name) for name in names)


def test_a_fork_is_copied_on_the_first_change():
    original = make_rings([str(n) for n in range(10)])
    copy = original.fork()
    assert copy._rings is original._rings
    original.add("3")  # known: no change
    copy.discard("stranger")
    assert copy._rings is original._rings
    copy.add("new")
    assert copy._rings is not original._rings
    assert "new" not in original.order(is_member)
