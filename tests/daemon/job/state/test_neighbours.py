import math

import msgspec
import numpy as np
import pytest

from daemon.job.state.messages import MIX, NOTHING, SLOW, STATES, Announce, Passed, TrainState
from daemon.job.state.neighbours import (
    KEPT_ANNOUNCEMENTS,
    DuplicateAnnouncement,
    View,
    tolerated_lead,
)
from daemon.job.state.waiting import SILENT_S
from overlay.topology.mixing_matrix import mixing_row

ME, A, B, C = ("m" * 52, "a" * 52, "b" * 52, "c" * 52)
RUN, LAYOUT = "1-job", "layout"


def state(name="training", number=4, run=RUN, layout=LAYOUT):
    return TrainState(run, name, number, layout, "a model", 100)


def announce(number, pair=MIX, run=RUN):
    return Announce(run, number, pair, 2)


@pytest.fixture
def view():
    return View()


MINE = state(number=4)


@pytest.mark.parametrize(
    ("theirs", "announced", "lockstep", "loose"),
    [
        (state(), None, True, True),
        (state(number=3), None, True, True),
        (state(number=2), None, False, True),
        (state(number=5), None, True, True),
        (state(number=6), None, False, True),
        (state(run="2-other"), None, False, False),
        (state(layout="another"), None, False, False),
        (state("waiting"), None, True, True),  # it begins when it hears of the last peer
        *(
            (state(name), None, False, False)
            for name in STATES
            if name not in ("training", "waiting")
        ),
        (state("finished"), 5, True, True),  # it announced the round and then was done
        (state(number=1), 4, True, True),  # what it announced is newer than its state
    ],
)
def test_partners_train_the_same_run_and_in_lockstep_nearly_the_same_round(
    view, theirs, announced, lockstep, loose
):
    view.on_state(A, theirs)
    if announced:
        view.on_announce(A, announce(announced))
    assert (view.partners(MINE, [A], lead=1) == (A,)) is lockstep
    assert (view.partners(MINE, [A], lead=math.inf) == (A,)) is loose


@pytest.mark.parametrize(("period", "lead"), [(1, 1), (2, 2), (3, 3), (4, 3), (100, 3)])
def test_the_tolerated_lead_grows_with_the_period_up_to_the_kept_rounds(view, period, lead):
    assert tolerated_lead(period) == lead
    view.on_state(A, state(number=MINE.round - lead))
    assert view.partners(MINE, [A], lead=tolerated_lead(period)) == (A,)
    view.on_state(A, state(number=MINE.round - lead - 1))
    assert view.partners(MINE, [A], lead=tolerated_lead(period)) == ()


@pytest.mark.parametrize(
    ("behind", "pair", "left_out", "is_partner"),
    [(2, MIX, [A], True), (2, MIX, [], False), (2, NOTHING, [A], False), (3, MIX, [A], False)],
)
def test_a_neighbour_that_stays_just_behind_and_will_not_jump_is_a_partner_again(
    view, behind, pair, left_out, is_partner
):
    view.on_state(A, state(number=MINE.round - behind))
    view.on_announce(A, announce(MINE.round - behind + 1, pair))
    assert view.partners(MINE, [A], lead=1, left_out=left_out) == ((A,) if is_partner else ())


def test_partners_are_linked_and_sorted(view):
    for peer in (C, A, B):
        view.on_state(peer, state())
    assert view.partners(MINE, {C, A}, lead=1) == (A, C)
    assert view.partners(MINE, {"z" * 52}, lead=1) == ()


@pytest.mark.parametrize(
    ("theirs", "announced", "awaited", "offers"),
    [
        (None, None, False, False),
        (state(), None, True, False),
        (state(number=5), None, False, False),  # already past the round, and never announced it
        (state("paused"), None, False, False),
        (state(run="2-other"), None, False, False),
        (state(), announce(5), False, True),
        (state(), announce(5, NOTHING), False, False),  # it mixes others
        (state(), announce(5, SLOW), False, False),
        (state("finished"), announce(5), False, True),
        (state(), announce(6), False, False),
    ],
)
def test_an_announcement_is_expected_and_then_the_message(view, theirs, announced, awaited, offers):
    if theirs is not None:
        view.on_state(A, theirs)
    if announced is not None:
        view.on_announce(A, announced)
    assert (view.may_announce(A, RUN, 5), view.offers(A, 5)) == (awaited, offers)


def test_a_partner_that_continued_without_this_peer_is_left_out_of_that_round_only(view):
    view.on_state(A, state())
    view.on_announce(A, announce(5))
    view.on_passed(A, Passed("2-other", 5, True))
    assert (view.offers(A, 5), view.is_slow(A)) == (True, False)
    view.on_passed(A, Passed(RUN, 5, True))
    assert (view.offers(A, 5), view.is_slow(A)) == (False, True)
    view.on_announce(A, announce(6))
    assert (view.offers(A, 6), view.is_slow(A)) == (True, False)
    view.on_passed(B, Passed(RUN, 5, True))  # of which nothing is known
    assert not view.is_slow(B)


def test_a_restart_of_a_neighbours_learner_is_reported_once(view):
    assert view.on_state(A, state("starting"), 1.0)
    assert not view.on_state(A, state(), 2.0)
    assert not view.on_state(A, state(), 3.0)
    assert view.heard_at(A) == 3.0
    assert view.on_state(A, state(run="2-other"))


def test_neighbours_are_early_if_more_than_half_of_them_have_announced(view):
    for peer, at in ((A, 10.0), (B, 14.0)):
        view.on_state(peer, state())
        view.on_announce(peer, announce(5), at)
    assert view.early_s((A, B), 5, 20.0) == 6.0
    assert view.early_s((A, B, C), 5, 20.0) == 6.0
    assert view.early_s((A, B, C, ME), 5, 20.0) == 0.0
    assert view.early_s((A, B), 6, 20.0) == 0.0


@pytest.mark.parametrize(
    ("theirs", "gives"),
    [
        (state(), True),
        (state("finished"), True),
        (state("paused"), True),
        (state("waiting"), True),
        (state("bootstrapping"), False),
        (state("starting"), False),
        (state("failed"), False),
        (state(number=3), False),
        (state(layout="another"), False),
        (state(run="2-other"), False),
    ],
)
def test_donors_have_a_model_and_enough_rounds_of_the_same_run(view, theirs, gives):
    view.on_state(A, theirs)
    assert (view.donors(MINE, 4) == (A,)) is gives


def trained(number, all_in_all, name="waiting"):
    return msgspec.structs.replace(state(name, number), trained=all_in_all)


def test_a_peer_that_continues_an_earlier_run_has_a_model_at_round_0(view):
    view.on_state(A, trained(0, 0))
    view.on_state(B, trained(0, 7))
    assert view.donors(MINE, 0) == (B,)
    assert view.donors(MINE, 1) == ()
    assert (view.earlier(A), view.earlier(B), view.earlier(C)) == (0, 7, 0)


def test_the_claimed_number_of_earlier_rounds_is_limited(view):
    view.on_state(A, trained(0, 2**53 - 1))
    assert trained(10**8, view.earlier(A) + 10**8)


@pytest.mark.parametrize(
    ("theirs", "loading"),
    [
        (trained(0, 7, "starting"), True),
        (trained(0, 0, "starting"), False),
        (trained(0, 7, "failed"), False),
        (msgspec.structs.replace(trained(0, 7, "starting"), run="2-other"), False),
    ],
)
def test_a_neighbour_may_be_loading_a_trained_model(view, theirs, loading):
    view.on_state(A, theirs)
    assert view.is_loading(RUN) is loading


def test_an_announcement_counts_as_progress(view):
    view.on_state(A, state(number=0))
    assert view.progress(RUN) == 0
    view.on_announce(A, announce(9, NOTHING))
    assert view.progress(RUN) == 8
    assert view.donors(MINE, 8) == (A,)
    assert view.progress("2-other") == -1
    assert View().progress(RUN) == -1


def test_announcements_of_another_run_are_ignored(view):
    assert not view.on_announce(A, announce(1))
    view.on_state(A, state())
    assert not view.on_announce(A, announce(5, run="2-other"))
    assert view.on_announce(A, announce(5))
    view.on_state(A, state(run="2-other", number=0))
    assert view.announced(A, 5) is None


def test_only_the_newest_announcements_are_kept(view):
    view.on_state(A, state())
    for number in range(1, KEPT_ANNOUNCEMENTS + 3):
        view.on_announce(A, announce(number))
    assert view.announced(A, 2) is None
    assert view.announced(A, 3) == announce(3)
    assert view.announced(A, KEPT_ANNOUNCEMENTS + 2)


def test_a_neighbours_announcements_are_deleted_when_its_learner_restarts(view):
    view.on_state(A, state(number=0))
    for number in range(95, 101):
        view.on_announce(A, announce(number))
    view.on_state(A, state("starting", number=0))
    view.on_state(A, state(number=90))
    assert view.progress(RUN) == 90
    view.on_announce(A, announce(91))
    assert view.announced(A, 91) == announce(91)


def test_a_lost_neighbours_reports_are_deleted(view):
    view.on_state(A, state())
    view.on_announce(A, announce(5))
    view.forget(A)
    view.forget(B)
    assert (view.state(A), view.states()) == (None, {})
    assert not view.offers(A, 5)


@pytest.mark.parametrize("name", STATES)
def test_peers_that_train_or_would_train_are_ready(view, name):
    view.on_state(A, state(name))
    ready = ("bootstrapping", "training", "waiting", "finished", "finished alone")
    assert view.is_ready(A) is (name in ready)
    assert not view.is_ready(B)


@pytest.mark.parametrize("mixing", ["metropolis", "uniform"])
def test_the_rest_of_a_row_is_the_own_weight(mixing):
    own, row = mixing_row(mixing, 2, {A: 2, B: 5}, {})
    assert own > 0
    assert own + sum(row.values()) == pytest.approx(1)
    _, missing = mixing_row(mixing, 2, {A: 2}, {})
    assert missing == {A: row[A]}


def test_with_push_each_peer_sends_equal_shares_of_its_mass():
    takers = {"a": "bc", "b": "c", "c": "a"}  # one-way
    matrix = np.zeros((3, 3))
    for i, peer in enumerate(takers):
        degrees = {other: len(theirs) for other, theirs in takers.items() if peer in theirs}
        matrix[i, i], row = mixing_row("push", len(takers[peer]), degrees, {})
        for other, weight in row.items():
            matrix[i, "abc".index(other)] = weight
    np.testing.assert_allclose(matrix.sum(axis=0), 1)
    np.testing.assert_allclose(matrix[:, 0], 1 / 3)


def test_the_matrix_of_a_whole_graph_is_symmetric_and_doubly_stochastic():
    graph = {"a": "bc", "b": "ac", "c": "abd", "d": "c"}
    matrix = np.zeros((4, 4))
    for i, (peer, neighbours) in enumerate(graph.items()):
        degrees = {other: len(graph[other]) for other in neighbours}
        matrix[i, i], row = mixing_row("metropolis", len(graph[peer]), degrees, {})
        for other, weight in row.items():
            matrix[i, "abcd".index(other)] = weight
    np.testing.assert_allclose(matrix, matrix.T)
    np.testing.assert_allclose(matrix.sum(axis=0), 1)
    assert (matrix >= 0).all()


def test_the_topologys_own_weights_override_the_rule():
    _, row = mixing_row("metropolis", 3, {A: 3, B: 3}, {A: 0.5, B: 0.4})
    assert row == {A: 0.5, B: 0.4}
    assert mixing_row("uniform", 3, {A: 3}, {A: None})[1] == {A: 0.25}


def test_how_long_a_neighbour_works_on_a_round_is_known():
    now = 100.0
    view = View(clock=lambda: now)
    assert view.work_s(A) == 0
    view.on_state(A, state(number=0), now)
    now = 107.0
    assert view.work_s(A) == 7
    view.on_announce(A, announce(1), now)
    now = 109.0
    assert view.work_s(A) == 7
    now = 107.0 + SILENT_S + 1  # it may have stopped
    assert view.work_s(A) == 0


def test_a_neighbours_round_is_the_newest_that_it_reported(view):
    assert view.round_of(A) == 0
    view.on_state(A, state(number=4))
    assert view.round_of(A) == 4
    view.on_announce(A, announce(9))
    assert view.round_of(A) == 8


# Neighbours that lie.


def test_a_second_announcement_of_a_round_is_a_duplicate(view):
    view.on_state(A, state())
    assert view.on_announce(A, announce(5))
    with pytest.raises(DuplicateAnnouncement, match="round 5 announced again"):
        view.on_announce(A, announce(5, NOTHING))
    assert view.announced(A, 5) == announce(5)  # the first one stands
    assert view.on_announce(A, announce(6))
    view.on_state(B, state())
    assert view.on_announce(B, announce(5))


def test_a_restarted_learner_may_announce_a_round_again(view):
    view.on_state(A, state())
    view.on_announce(A, announce(5))
    view.on_state(A, state("starting", number=0))
    assert view.on_announce(A, announce(5))
    view.forget(A)
    view.on_state(A, state())
    assert view.on_announce(A, announce(5))


@pytest.mark.parametrize(
    ("rounds", "said"),
    [  # with 0, 1, 2, 3 liars
        ((), (-1, -1, -1, -1)),
        ((7,), (7, -1, -1, -1)),
        ((7, 9, 8), (9, 8, 7, -1)),
        ((7, 9, 10**6), (10**6, 9, 7, -1)),
        ((7, 7, 10**6, 10**6), (10**6, 10**6, 7, 7)),
        ((0, 0, 5), (5, 0, 0, -1)),
    ],
)
def test_the_highest_rounds_that_may_be_false_are_ignored(view, rounds, said):
    for peer, number in zip((A, B, C, "d" * 52), rounds, strict=False):
        view.on_state(peer, state(number=number))
    assert tuple(view.progress(RUN, max_byzantine=liars) for liars in range(4)) == said


def test_another_run_is_no_progress(view):
    view.on_state(A, state(number=9))
    view.on_state(B, state(number=8, run="2-other"))
    assert view.progress(RUN, max_byzantine=1) == -1
    assert view.progress(RUN) == 9


def test_reports_of_a_blocked_peer_are_recorded_but_hidden():
    blocked = set()
    view = View(blocked.__contains__)

    def seen():
        return (
            view.state(A) is not None,
            A in view.states(),
            view.partners(MINE, [A, B], lead=1),
            view.donors(MINE, 1),
            view.announced(A, 5) is not None,
            view.offers(A, 5),
            view.is_ready(A),
            view.round_of(A) > 0,
            view.progress(RUN),
        )

    nothing = (False, False, (B,), (B,), False, False, False, False, 4)
    everything = (True, True, (A, B), (A, B), True, True, True, True, 5)
    blocked.add(A)
    view.on_state(A, state(number=4))
    view.on_state(B, state(number=4))
    view.on_announce(A, announce(5))
    view.on_announce(A, announce(6))
    assert seen() == nothing
    blocked.clear()
    assert seen() == everything
    blocked.add(A)
    assert seen() == nothing


@pytest.mark.parametrize(
    ("theirs", "leads"),
    [
        (state(number=9), True),
        (state("finished", 9), True),
        (state("starting", 9), False),
        (state(number=9, run="2-other"), False),
        (state(number=9, layout="other"), False),
        (state("finished alone", 9), False),  # version 12
        (msgspec.structs.replace(state("finished alone", 9), company=3.0), True),
    ],
)
def test_leaders_have_a_model_of_this_run_in_another_round(view, theirs, leads):
    view.on_state("a", theirs)
    mine = msgspec.structs.replace(state(number=6), company=3.0)
    assert view.peers_to_follow(mine, lead=1, rounds=100) == ({"a": 9} if leads else {})
    view.on_lost("a")
    assert view.peers_to_follow(mine, lead=1, rounds=100) == {}
