import pytest
from hypothesis import given
from hypothesis import strategies as st

from overlay.membership.neighbours import MEMBERSHIP_RINGS, Neighbourhood
from overlay.membership.table import Membership
from overlay.topology.mixing_graph import Choice
from overlay.topology.rings import Rings
from overlay.wire.entries import Fate, State

pytestmark = pytest.mark.quick

NETWORK = "n" * 52
FATES = (State.SUSPECT, State.DEAD, State.LEFT)
STATES = (State.ALIVE, State.ALIVE, State.SUSPECT, State.DEAD, State.LEFT)

kinds = st.lists(st.tuples(st.booleans(), st.sampled_from(STATES)), min_size=1, max_size=25)
choices = st.sampled_from(
    [Choice(), Choice(degree=2), Choice(degree=10), Choice("ring"), Choice("complete")]
)


class Setup:
    """The table and the neighbourhood of the peer number `me`."""

    def __init__(self, member, count, *, me=0, choice=None, learner=lambda number: True):
        self._member = member
        self._learner = learner
        self.ids = [member(number).peer_id for number in range(count)]
        self.table = Membership(self._record(me, 1))
        self.neighbourhood = Neighbourhood(NETWORK, self.table)
        if choice is not None:
            self.neighbourhood.rebuild(NETWORK, choice)
        for number in range(count):
            self.join(number)

    def _record(self, number, incarnation, **changes):
        changes.setdefault("learner", self._learner(number))
        return self._member(number, incarnation=incarnation, **changes)

    def join(self, number, incarnation=1, **changes):
        self.follow(self.table.merge(self._record(number, incarnation, **changes), 0.0))

    def judge(self, number, state, incarnation=1):
        fate = Fate(self._member(number).peer_id, incarnation, state)
        self.follow(self.table.judge(fate, 0.0))

    def follow(self, change):
        if change is not None:
            self.neighbourhood.follow([change])

    def recomputed(self):
        """The neighbourhood, computed again from the whole table."""
        neighbourhood = Neighbourhood(NETWORK, self.table)
        neighbourhood.rebuild(NETWORK, self.neighbourhood.choice)
        return neighbourhood


def settled(member, described, choice=None):
    setup = Setup(
        member, len(described), choice=choice, learner=lambda number: described[number][0]
    )
    for number, (_, state) in enumerate(described[1:], start=1):
        if state is not State.ALIVE:
            setup.judge(number, state)
    return setup


def links_by_peer(setup):
    """`wanted` of every live member, computed from its own table."""
    wanted = {}
    for peer in setup.table.live_ids():
        table = setup.table.fork(peer)
        neighbourhood = Neighbourhood(NETWORK, table)
        neighbourhood.rebuild(NETWORK, setup.neighbourhood.choice)
        wanted[peer] = neighbourhood.wanted
    return wanted


@given(described=kinds, choice=choices)
def test_links_and_observers_agree_on_both_sides_and_are_live_members(member, described, choice):
    described = [(trains, State.ALIVE if s is State.SUSPECT else s) for trains, s in described]
    setup = settled(member, described, choice)
    wanted = links_by_peer(setup)
    neighbourhood = setup.neighbourhood
    live = set(setup.table.live_ids())
    for peer in setup.ids:
        around = neighbourhood.observers(peer)
        assert around <= live - {peer}
        assert all(peer in neighbourhood.observers(other) for other in around)
    for peer, around in wanted.items():
        assert neighbourhood.observers(peer) <= around <= live - {peer}
        assert all(peer in wanted[other] for other in around)


@given(described=kinds, choice=choices)
def test_trackers_are_never_in_the_mixing_graph(member, described, choice):
    neighbourhood = settled(member, described, choice).neighbourhood
    alone = Setup(member, 1, choice=choice, learner=lambda number: described[number][0])
    for number, (trains, state) in enumerate(described):
        if trains and state in (State.ALIVE, State.SUSPECT):
            alone.join(number)
    for number, (trains, state) in enumerate(described):
        peer = member(number).peer_id
        mixing = neighbourhood.mixing(peer, 0)
        live = state in (State.ALIVE, State.SUSPECT) or number == 0
        assert mixing == (alone.neighbourhood.mixing(peer, 0) if trains and live else {})
    assert set(neighbourhood.learners()) <= set(neighbourhood.members())


@given(described=kinds, choice=choices, data=st.data())
def test_incremental_updates_equal_a_full_computation(member, described, choice, data):
    """Compared after every change, to find outdated cached values."""
    count = len(described)
    trains = [trains for trains, _ in described]
    setup = Setup(member, count, choice=choice, learner=lambda number: trains[number])
    happens = [(n, state) for n, (_, state) in enumerate(described) if n and state != State.ALIVE]
    for number, state in data.draw(st.permutations(happens)):
        setup.judge(number, state)
        recomputed = setup.recomputed()
        assert setup.neighbourhood.wanted == recomputed.wanted
        assert setup.neighbourhood.watched == recomputed.watched
        assert setup.neighbourhood.members() == recomputed.members()


@pytest.mark.parametrize("learners", [3, 5, 8, 9, 10])
def test_links_are_updated_when_one_of_few_learners_dies(member, learners):
    """A few learners form a full mesh, so the death of one can add links to others."""
    for gone in range(1, learners):
        setup = Setup(member, learners + 15, learner=lambda number: number < learners)
        assert setup.neighbourhood.wanted
        setup.judge(gone, State.DEAD)
        assert setup.neighbourhood.wanted == setup.recomputed().wanted


@pytest.mark.parametrize("number", range(1, 30))
def test_links_are_updated_when_one_of_thirty_members_dies(member, number):
    setup = Setup(member, 30)
    before = setup.neighbourhood.wanted
    setup.judge(number, State.DEAD)
    assert setup.neighbourhood.wanted == setup.recomputed().wanted
    assert setup.ids[number] not in setup.neighbourhood.wanted
    if setup.ids[number] not in before:
        assert setup.neighbourhood.wanted == before


@pytest.mark.parametrize("me", range(8))
def test_the_seven_survivors_of_eight_members_are_a_full_mesh(member, me):
    for gone in range(8):
        if gone != me:
            setup = Setup(member, 8, me=me)
            assert setup.neighbourhood.wanted
            setup.judge(gone, State.DEAD)
            assert setup.neighbourhood.wanted == set(setup.ids) - {setup.ids[me], setup.ids[gone]}


@pytest.mark.parametrize("name", ["torus", "exponential", "random-regular"])
def test_a_graph_with_numbered_members_is_recomputed_after_every_death(member, name):
    for gone in range(1, 24, 3):
        setup = Setup(member, 24, choice=Choice(name))
        assert setup.neighbourhood.wanted
        setup.judge(gone, State.DEAD)
        assert setup.neighbourhood.wanted == setup.recomputed().wanted


@given(data=st.data())
def test_links_are_updated_after_many_simultaneous_changes(member, data):
    setup = Setup(member, 24, learner=lambda number: number % 4 > 0)
    assert setup.neighbourhood.wanted
    for _ in range(3):
        fates = [
            Fate(setup.ids[number], data.draw(st.integers(1, 3)), data.draw(st.sampled_from(FATES)))
            for number in data.draw(st.sets(st.integers(1, 23)))
        ]
        setup.neighbourhood.follow(setup.table.judge_many(fates, 0.0))
        assert setup.neighbourhood.wanted == setup.recomputed().wanted
        assert setup.neighbourhood.watched == setup.recomputed().watched


def test_links_are_updated_when_members_join_or_return(member):
    setup = Setup(member, 8)
    setup.judge(3, State.DEAD)
    assert setup.ids[3] not in setup.neighbourhood.wanted
    setup.join(3, incarnation=2)
    assert setup.neighbourhood.wanted == setup.recomputed().wanted
    for number in range(8, 30):
        setup.join(number)
        assert setup.neighbourhood.wanted == setup.recomputed().wanted


def test_a_member_that_starts_or_stops_training_changes_the_mixing_graph(member):
    setup = Setup(member, 20)
    setup.join(5, incarnation=2, learner=False)
    assert setup.neighbourhood.mixing(setup.ids[5], 0) == {}
    assert setup.ids[5] not in setup.neighbourhood.learners()
    assert setup.ids[5] in setup.neighbourhood.members()
    assert setup.neighbourhood.wanted == setup.recomputed().wanted
    setup.join(5, incarnation=3, learner=True)
    assert setup.ids[5] in setup.neighbourhood.learners()


def test_suspect_members_keep_their_links(member):
    setup = Setup(member, 20)
    before = links_by_peer(setup)
    setup.judge(7, State.SUSPECT)
    assert setup.neighbourhood.wanted == before[setup.ids[0]]
    assert setup.neighbourhood.observers(setup.ids[7]) == setup.recomputed().observers(setup.ids[7])
    assert setup.ids[7] in setup.neighbourhood.learners()


def test_observers_are_the_ring_neighbours_for_every_topology(member):
    setup = Setup(member, 20)
    watched = setup.neighbourhood.watched
    assert 3 <= len(watched) <= 2 * MEMBERSHIP_RINGS
    assert watched == setup.neighbourhood.wanted
    for choice in (Choice("star"), Choice("complete"), Choice(degree=12), Choice("static")):
        setup.neighbourhood.rebuild(NETWORK, choice)
        assert setup.neighbourhood.watched == watched
        assert setup.neighbourhood.wanted >= watched
    setup.neighbourhood.rebuild(NETWORK, Choice("complete"))
    assert setup.neighbourhood.wanted == set(setup.ids) - {setup.ids[0]}


def test_a_single_tracker_has_links_to_the_learners(member):
    setup = Setup(member, 4, learner=lambda number: number > 0)
    assert setup.neighbourhood.wanted == set(setup.ids[1:])
    assert setup.neighbourhood.mixing(setup.ids[0], 0) == {}


def test_dead_and_unknown_members_have_no_observers(member, id_of):
    setup = Setup(member, 5)
    setup.judge(2, State.DEAD)
    assert setup.neighbourhood.observers(setup.ids[2]) == frozenset()
    assert setup.neighbourhood.observers(id_of(77)) == frozenset()
    assert setup.neighbourhood.mixing(id_of(77), 0) == {}


def test_forgotten_members_are_removed_from_the_rings(member):
    setup = Setup(member, 12)
    setup.judge(4, State.DEAD)
    assert setup.neighbourhood.rings.order(lambda peer: True).count(setup.ids[4]) == 1
    setup.neighbourhood.forget(setup.ids[4])
    assert setup.ids[4] not in setup.neighbourhood.rings.order(lambda peer: True)


@pytest.mark.parametrize("choice", [Choice("ring"), Choice("complete"), Choice(degree=4)])
def test_a_rebuild_applies_another_topology(member, choice):
    setup = Setup(member, 20)
    assert setup.neighbourhood.choice == Choice()
    setup.neighbourhood.rebuild(NETWORK, choice)
    assert setup.neighbourhood.choice == choice
    degrees = {len(setup.neighbourhood.mixing(peer, 0)) for peer in setup.ids}
    assert max(degrees) == {"ring": 2, "complete": 19, "expander": 4}[choice.name]


def test_another_network_has_other_neighbours(member):
    setup = Setup(member, 40)
    before = setup.neighbourhood.wanted
    setup.neighbourhood.rebuild("m" * 52, Choice())
    assert setup.neighbourhood.wanted != before


def test_existing_rings_are_used(member):
    setup = Setup(member, 20)
    rings = Rings(NETWORK, MEMBERSHIP_RINGS)
    for peer in setup.ids:
        rings.add(peer)
    neighbourhood = Neighbourhood(NETWORK, setup.table, rings=rings)
    assert neighbourhood.rings is rings
    assert neighbourhood.wanted == setup.neighbourhood.wanted
    assert neighbourhood.me == setup.ids[0]
