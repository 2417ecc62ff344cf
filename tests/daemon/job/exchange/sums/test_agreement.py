"""The agreement on a group, in worlds with one known fault each."""

import random

import pytest

from daemon.job.exchange.sums import events
from daemon.job.exchange.sums.agreement import FOLLOW_S, Agreement
from daemon.job.exchange.sums.events import Awaited, Cause, GiveUp, MaskForGroup
from daemon.job.exchange.sums.sitting_out import FORGIVEN_AFTER, MAX_ROUNDS, SittingOut
from daemon.job.state.approved_members import ApprovedMembers
from daemon.job.state.messages import NOTES
from daemon.job.state.neighbours import RETURN_S
from daemon.job.state.sum_notes import GroupTerms, Joint, Ready, SumState
from daemon.job.state.waiting import SILENT_S
from overlay.wire.codec import WireError
from tests.daemon.job.exchange.sums.world import FIRST, LEG_S, WORK_S, World

ALL = [0, 1, 2, 3]


def at(peer, step, action, *, times=1):
    """Let something happen to a peer when it begins a step, after the first round."""
    left = [action] * times

    def on_step(begun):
        if begun == step and left and peer.machine.joint.round:
            left.pop()()

    peer.on_step = on_step


def crash(world, peer, lasts_s):
    peer.crash()
    world.after(lasts_s, peer.start)


def cut_off(world, peer, lasts_s, *, is_noticed=True):
    for other in world.peers.values():
        world.cut(peer, other, lasts_s, is_noticed=is_noticed)


def pause(world, peer, lasts_s):
    peer.pause(True)
    world.after(lasts_s, lambda: peer.pause(False))


FAULTS = {
    "crash": crash,
    "stall": lambda world, peer, lasts_s: peer.stall(lasts_s),
    "cut": cut_off,
    "unnoticed cut": lambda *args: cut_off(*args, is_noticed=False),
    "pause": pause,
}


def said(peer):
    waiting = peer.machine.waiting()
    return waiting.reason.format(", ".join(waiting.missing))


def test_an_undisturbed_round_takes_three_legs_and_two_notes():
    world = World(4, rounds=4)
    for peer in world.peers.values():
        peer.work_s = 0.0
    world.start().run(until=lambda: len(world.completed) == 2)
    began_s, notes = world.now, world.notes
    world.run(until=lambda: len(world.completed) == 3)
    assert world.now - began_s == pytest.approx(3 * LEG_S, abs=1e-3)  # Ready, share, slice
    assert world.notes - notes <= 4 * 3 * 2
    assert world.run().groups() == [ALL] * 4
    assert not any(peer.given_up for peer in world.running())


@pytest.mark.parametrize("step", ["trains", "ready", "masked", "sliced"])
@pytest.mark.parametrize("fault", FAULTS)
def test_a_failure_costs_the_others_at_most_one_round_and_the_member_returns(fault, step):
    world = World(4, rounds=6)
    failing, others = world[0], [world[index] for index in (1, 2, 3)]
    at(failing, step, lambda: FAULTS[fault](world, failing, 28.0))
    for peer in world.peers.values():
        peer.work_s = 8.0
    failing.work_s = 7.0  # the slowest member masks at once, and is never just ready
    (model,) = world.start().run().models()
    assert model.round == 6
    assert all(peer.trained <= 6 + 1 for peer in others)
    assert [1, 2, 3] in world.groups()
    assert world.groups()[-1] == ALL
    ended_s = max(time for time, _ in world.completed.values())
    # One round is lost, and at most one is waited for when the member returns.
    assert ended_s < (6 + 2) * 8.2 + SILENT_S


@pytest.mark.parametrize("step", ["trains", "ready", "masked", "sliced"])
def test_a_link_that_returns_at_once_costs_no_round(step):
    world = World(4, rounds=3)
    at(world[1], step, lambda: cut_off(world, world[1], RETURN_S / 2))
    assert world.start().run().groups() == [ALL] * 3
    assert [peer.trained for peer in world.running()] == [3] * 4


def test_a_member_that_restarts_does_not_train_its_old_model():
    world = World(4, rounds=6)
    at(world[0], "trains", lambda: crash(world, world[0], 3 * WORK_S))
    assert world.start().run().groups()[-1] == ALL
    assert not world[0].given_up


def test_the_first_peer_that_notices_a_crash_does_not_take_itself_for_left_out():
    world = World(4, rounds=1).start().run(1.0)
    world[0].tell(events.Gone("p03"))
    assert not world[0].machine.waiting().is_in_vain


def test_a_member_that_works_long_is_waited_for_and_named():
    world = World(4, rounds=1)
    world[2].work_s = 6 * SILENT_S
    world.start().run(3 * SILENT_S)
    assert world[0].machine.waiting() == events.Waiting({"p02": Awaited.TRAINS})
    assert world.run().groups() == [ALL]


def test_a_slow_line_is_waited_for():
    world = World(4, rounds=2)
    world[2].transfer_s = 2 * FOLLOW_S
    world.start().run(FOLLOW_S)
    assert world[0].machine.waiting().awaited["p02"] is Awaited.SENDS
    assert world.run().groups() == [ALL] * 2
    assert not any(peer.given_up for peer in world.running())


def test_a_member_whose_script_is_stuck_is_not_waited_for():
    world = World(4, rounds=1)
    world[2].work_s = 1000.0
    world.start().run(WORK_S + 2)
    world[2].tell(events.Tick(works=False))
    assert world.run(1.0).groups() == [[0, 1, 3]]


def test_the_first_group_waits_for_a_member_that_is_about_to_start():
    world = World(4, rounds=1)
    world.start([world[0], world[1], world[2]])
    world[0].tell(events.Expected(frozenset(world.peers)))
    world.after(SILENT_S / 2, world[3].start)
    assert world.run(WORK_S + 1)[0].machine.waiting().awaited == {"p03": Awaited.STARTS}
    assert world.run().groups() == [ALL]


def test_the_largest_group_is_chosen_among_members_that_cannot_all_reach_each_other():
    world = World(6, rounds=2)
    for index in (1, 2):
        world.cut(world[0], world[index], 500.0)
    assert said(world.start().run(SILENT_S + 1)[0]).endswith("it has no connection to p01, p02")
    assert world.run(400.0).groups() == [[1, 2, 3, 4, 5]] * 2
    assert len(world.models()) == 1  # the member that is left out follows


def test_two_halves_end_with_the_model_of_the_higher_digest_also_after_the_last_round():
    world = World(6, rounds=2)
    for one in range(3):
        for other in range(3, 6):
            world.cut(world[one], world[other], 100.0)
    halves = world.start().run(90.0).models()
    assert [joint.round for joint in halves] == [2, 2]
    assert world.run().models() == {max(halves)}


@pytest.mark.parametrize("fault", ["crash", "stall", "cut"])
def test_after_two_failures_a_member_sits_out_2_then_4_rounds_and_no_other_does(fault):
    world = World(4, rounds=9)
    world.jitter_s = 0.3
    at(world[0], "sliced", lambda: FAULTS[fault](world, world[0], SILENT_S + 1), times=3)
    for peer in world.peers.values():
        peer.work_s = 14.0  # it is back before the others have trained anew
    world.start().run(until=lambda: len(world.completed) == 2)
    assert said(world[0]).startswith("this peer sits out")
    assert world.run().groups() == [ALL, *[[1, 2, 3]] * (2 + 4), ALL, ALL]
    assert world[0].trained <= 3 + 3 + 2  # summed, failed, and begun before it knew


def test_no_member_sits_out_if_the_others_would_be_too_few():
    world = World(3, rounds=3)
    at(world[0], "masked", lambda: crash(world, world[0], 1.0), times=3)
    assert world.start().run().groups() == [[0, 1, 2]] * 3


def test_sitting_out_is_bounded_and_failures_are_forgiven():
    book = SittingOut()
    book.on_failure(["a"], round=0)
    for _ in range(FORGIVEN_AFTER):
        book.on_sum(["a", "b"])
    book.on_failure(["a"], round=0)
    assert not book.after(0)
    for _ in range(20):
        book.on_failure(["a"], round=0)
    assert (book.after(MAX_ROUNDS - 1), book.after(MAX_ROUNDS)) == ({"a"}, set())


def test_below_the_smallest_group_members_wait_and_say_for_whom():
    world = World(4, smallest=4, rounds=1)
    world.start([world[0], world[1], world[2]]).run(60.0)
    assert not world.masked
    assert said(world[0]).endswith("of 4 approved members, and has 3; it waits for p03")
    assert world.start([world[3]]).run().groups() == [ALL]


def test_later_members_count_only_after_another_approval():
    world = World(4, rounds=1)
    for peer in world.peers.values():
        peer.approved = ApprovedMembers(frozenset({"p00", "p01", "p02", peer.name}), 3)
    world.start([world[0], world[1], world[3]]).run(30.0)
    assert not world.masked
    assert "p03 joined later: approve the job again" in said(world[0])
    assert "p00, p01 approved other members" in said(world[3])
    for index in (0, 1):
        world[index].tell(events.Approved(ApprovedMembers(frozenset(world.peers), 3)))
    assert world.run().groups() == [[0, 1, 3]]


def test_a_member_whose_approved_members_are_away_does_not_stop_the_others():
    world = World(5, rounds=1)
    world[0].approved = ApprovedMembers(frozenset({"p00", "p01", "p04"}), 3)
    assert world.start([world[index] for index in ALL]).run().groups() == [[1, 2, 3]]
    assert len(world.models()) == 1


def test_zeros_do_not_count_but_a_round_in_which_all_rest_passes():
    world = World(4, rounds=1)
    world[0].counts = False
    assert world.start().run().groups() == [ALL]

    world = World(5, rounds=1)
    world[0].counts = world[1].counts = world[2].counts = False
    assert not world.start().run(30.0).masked
    assert "has 2; no update comes from p00, p01, p02" in said(world[3])

    world = World(3, rounds=1)
    world[0].counts = world[1].counts = world[2].counts = False
    assert world.start().run().groups() == [[0, 1, 2]]


def test_a_member_whose_update_repeats_sums_only_with_all_approved_members():
    world = World(6, rounds=2)
    for index in ALL:
        world[index].approved = ApprovedMembers(frozenset(f"p{one:02}" for one in ALL), 3)
    world[1].repeats = True
    world.start([world[0], world[1], world[2]]).run(20.0)
    assert not world.masked
    assert said(world[1]).endswith("exactly the members that it approved; it waits for p03")
    world.start([world[3], world[4], world[5]]).run()
    assert world.groups() == [ALL] * 2  # the two later members do not displace it
    assert len(world.models()) == 1


def test_of_more_than_16_members_those_that_all_approved_sum_and_the_others_follow():
    world = World(18, rounds=1)
    for peer in world.peers.values():
        peer.approved = ApprovedMembers(frozenset(world.peers) - {"p00", "p01"} | {peer.name}, 9)
    world.start_together().run(1.0)
    assert "at most 16 members" in said(world[0])
    assert world.run().groups() == [list(range(2, 18))]
    assert len(world.models()) == 1


# One machine, and notes that no honest member sends.

NAMES = ("a", "b", "c")


def ready(name):
    return Ready(name.encode() * 32, 1.0, (0,))


def machine_of_a(approved=NAMES):
    """It has heard `b` and `c`, who accept every group."""
    machine = Agreement(
        "a", run="r", rounds=9, session=0, approved=ApprovedMembers(frozenset(approved), 3)
    )
    machine.handle(events.Holds(FIRST), 0.0)
    machine.handle(events.TakesPart(True), 0.0)
    for name in "bc":
        machine.handle(events.Received(name, GroupTerms("r", 1, NAMES, NAMES, (), 0)), 0.0)
        machine.handle(events.Received(name, SumState("r", FIRST)), 0.0)
    return machine


def tell(machine, name, **fields):
    note = SumState("r", **{"joint": FIRST, "ready": ready(name), **fields})
    return machine.handle(events.Received(name, note), 0.0)


def masked_machine():
    machine = machine_of_a()
    (told,) = machine.handle(events.Offered(FIRST, ready("a")), 0.0)
    tell(machine, "b", ids_digest=told.note.ids_digest)
    mask = tell(machine, "c", ids_digest=told.note.ids_digest)[-1]
    assert isinstance(mask, MaskForGroup)
    return machine, told.note.ids_digest, mask.sum_digest


def test_a_peer_does_not_follow_others_into_a_group_that_its_approval_refuses():
    _, members, group = masked_machine()
    machine = machine_of_a(approved=("a", "b", "z"))
    effects = machine.handle(events.Offered(FIRST, ready("a")), 0.0)
    for name in "bc":
        effects += tell(machine, name, ids_digest=members, sum_digest=group, has_masked=True)
    assert not any(isinstance(effect, MaskForGroup) for effect in effects)


def test_after_a_failure_the_notes_from_before_it_are_not_enough():
    machine, _, _ = masked_machine()
    assert machine.handle(events.Failed(), 1.0)[0] == GiveUp(Cause.INVALID, (), was_masked=True)
    effects = machine.handle(events.Offered(FIRST, ready("A")), 2.0)
    assert not any(isinstance(effect, MaskForGroup) for effect in effects)


def test_a_member_that_reports_but_never_masks_is_given_up():
    machine, members, _ = masked_machine()
    machine.handle(events.Arrived("b"), 0.0)
    note = SumState("r", FIRST, ready=ready("c"), ids_digest=members)
    for now in range(1, int(FOLLOW_S)):
        assert not machine.handle(events.Received("c", note), now)
    effects = machine.handle(events.Tick(), FOLLOW_S)
    assert effects[0] == GiveUp(Cause.DISAGREED, ("c",), was_masked=True)


def test_a_round_beyond_the_last_one_is_ignored():
    machine = machine_of_a()
    tell(machine, "b", joint=Joint(10, 0, "x"))
    assert not machine.donors
    tell(machine, "b", joint=Joint(9, 0, "x"))
    assert machine.donors == ("b",)


def test_a_donor_that_gives_nothing_is_left_out_for_longer_each_time():
    machine = machine_of_a()
    tell(machine, "b", joint=Joint(3, 0, "x"), takes_part=False)
    for began, avoided_s in ((0.0, RETURN_S), (RETURN_S, 2 * RETURN_S)):
        machine.handle(events.NotGiven("b"), began)
        machine.handle(events.Tick(), began + avoided_s - 0.1)
        assert not machine.donors
        machine.handle(events.Tick(), began + avoided_s)
        assert machine.donors == ("b",)


def test_damaged_notes_are_refused_or_do_no_harm():
    draw, accepted = random.Random(0), 0
    _, members, group = masked_machine()
    notes = [
        GroupTerms("r", 1, NAMES, NAMES, ("c",), 3, 3),
        GroupTerms("r", 1, NAMES, NAMES, (), 3),
        SumState("r", FIRST, True, ready("b"), members, group, True, group),
        SumState("r", FIRST, True, ready("b"), members),
    ]
    for _ in range(30):
        machine, masks = machine_of_a(), []
        machine.handle(events.Offered(FIRST, ready("a")), 0.0)
        for _ in range(50):
            data = bytearray(NOTES.encode(draw.choice(notes)))
            data[draw.randrange(len(data))] = draw.choice([0, 1, 97, 98, 0xC2, draw.randrange(256)])
            try:
                note = NOTES.decode(bytes(data))
            except WireError:
                continue
            accepted += 1
            effects = machine.handle(events.Received(draw.choice("bc"), note), 0.0)
            masks += [
                tuple(effect.members) for effect in effects if isinstance(effect, MaskForGroup)
            ]
            assert machine.waiting().awaited.keys() <= {"b", "c"}
        assert masks in ([], [NAMES])
    assert 300 < accepted < 1200
