import pytest

from daemon.job.state.waiting import (
    FIRST_GAP_S,
    MIN_WAIT_S,
    SLACK,
    STALL_GAPS,
    STALL_S,
    Transfer,
    max_duration_s,
    straggler_deadline,
)


def test_a_transfers_duration_is_estimated_from_its_progress():
    transfer = Transfer(100.0)
    assert transfer.duration_s(103.0) == 3.0
    transfer.on_progress(25, 100, 110.0)
    assert transfer.duration_s(110.0) == 40.0
    assert transfer.duration_s(120.0) == 80.0  # nothing came since
    transfer.ended_s = 150.0
    assert transfer.duration_s(999.0) == 50.0


def test_a_late_first_chunk_is_no_slow_connection():
    transfer = Transfer(100.0)
    transfer.on_progress(10, 100, 100.5)
    assert transfer.duration_s(100.5) == 0.5  # 5 s by its progress, which says nothing yet
    assert transfer.duration_s(100.0 + MIN_WAIT_S) == 10 * MIN_WAIT_S


def test_the_estimate_stays_constant_after_a_transfer_was_given_up():
    transfer = Transfer(100.0)
    transfer.on_progress(25, 100, 110.0)
    transfer.give_up(110.0)
    transfer.give_up(500.0)
    assert transfer.duration_s(999.0) == 40.0


def test_a_transfer_has_stalled_after_several_of_its_longest_gaps():
    transfer = Transfer(0.0)
    assert transfer.stalls_at() == STALL_GAPS * FIRST_GAP_S
    transfer.on_progress(1, 100, 0.1)
    assert transfer.stalls_at() == 0.1 + STALL_S
    transfer.on_progress(2, 100, 4.1)
    assert transfer.stalls_at() == pytest.approx(4.1 + STALL_GAPS * 4.0)
    assert transfer.next(50.0).stalls_at() == pytest.approx(50.0 + STALL_GAPS * 4.0)


def test_after_a_transfer_without_data_the_next_one_stalls_sooner():
    assert Transfer(0.0).next(40.0).stalls_at() == 40.0 + STALL_S


@pytest.mark.parametrize(
    ("lasting", "work_s", "bound_s"),
    [
        ([], 0, MIN_WAIT_S),
        ([0.1, 0.1], 0, MIN_WAIT_S),
        ([100], 5, SLACK * 100 + 5),  # a single partner is never too slow
        ([10, 100], 5, SLACK * 10 + 5),
        ([10, 12, 100], 0, SLACK * 12),
        ([10, 100, 110], 0, SLACK * 100),  # most are slow: they are waited for
    ],
)
def test_the_faster_half_of_the_partners_determines_the_limit(lasting, work_s, bound_s):
    assert max_duration_s(lasting, work_s) == bound_s


def test_possibly_byzantine_partners_are_waited_for_as_long_again_as_the_others():
    assert straggler_deadline(100.0, 110.0, 3.0) == 110 + 10 + 6
    assert straggler_deadline(100.0, 100.0, 0.0) == 100 + MIN_WAIT_S
