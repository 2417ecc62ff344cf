import pytest

from overlay.detection.local_health import LocalHealth
from overlay.machine.link_states import Links, Pulse
from overlay.timing import PROFILES

PEER, LAN = "a" * 52, PROFILES["lan"]


@pytest.fixture
def link():
    """A link that is up since second 10, and its table."""
    links = Links(LAN, LocalHealth(LAN.heartbeat_s, LAN.silence_longest_s))
    links.up(PEER, 10.0, dialled=True, instance=b"run")
    return links, links.get(PEER)


def test_a_new_link_assumes_the_interval_and_half_of_it(link):
    assert link[1].pulse == Pulse(10.0, LAN.heartbeat_s, LAN.heartbeat_s / 2)


@pytest.mark.parametrize(
    ("gap", "mean", "deviation"),
    [
        # deviation' = 3/4 · 0.4 + 1/4 · |gap − 1|, mean' = 7/8 · 1 + 1/8 · gap (RFC 6298, 2.3)
        (1.0, 1.0, 0.3),
        (2.0, 1.125, 0.55),
        (0.0, 0.875, 0.55),
        (9.0, 2.0, 2.3),
    ],
)
def test_mean_and_deviation_follow_rfc_6298(gap, mean, deviation):
    pulse = Pulse(5.0, 1.0, 0.4)
    pulse.beat(5.0 + gap)
    assert pulse.last_heard_s == 5.0 + gap
    assert (pulse.mean_gap_s, pulse.deviation_s) == pytest.approx((mean, deviation))


def test_a_clock_that_goes_back_counts_as_no_gap():
    back, still = Pulse(5.0, 1.0, 0.4), Pulse(4.0, 1.0, 0.4)
    back.beat(4.0)
    still.beat(4.0)
    assert back == still


def test_other_messages_end_the_silence_but_do_not_change_the_statistics(link):
    links, state = link
    links.heard(state, 10.01, beat=False)
    assert state.pulse == Pulse(10.01, LAN.heartbeat_s, LAN.heartbeat_s / 2)


@pytest.mark.parametrize(
    ("mean", "deviation", "wait"),
    [
        (1.0, 0.4, 2.6),  # mean + 4 deviations
        (1.0, 0.0, 2.2),  # never below the shortest
        (1.0, 5.0, 3.5),  # never above the longest
        (1.0, 0.3, 2.2),  # just at the bounds
        (1.5, 0.5, 3.5),
    ],
)
def test_the_wait_is_mean_plus_four_deviations_within_bounds(mean, deviation, wait):
    pulse = Pulse(100.0, mean, deviation)
    assert pulse.longest_silence_s(shortest_s=2.2, longest_s=3.5) == pytest.approx(wait)


def test_regular_heartbeats_shorten_the_timeout():
    pulse = Pulse(0.0, 1.0, 0.5)
    waits = []
    for second in range(1, 30):
        pulse.beat(float(second))
        waits.append(pulse.longest_silence_s(shortest_s=0.5, longest_s=9.0))
    assert waits == sorted(waits, reverse=True)
    assert waits[-1] == pytest.approx(1.0, abs=0.01)


def test_time_in_which_this_process_was_stopped_does_not_count_as_silence(link):
    links, state = link
    links.excuse(4.0)
    assert state.pulse == Pulse(14.0, LAN.heartbeat_s, LAN.heartbeat_s / 2)
    # The time in which this process was stopped does not change the mean gap.
    links.heard(state, 14.0 + LAN.heartbeat_s, beat=True)
    assert state.pulse.mean_gap_s == pytest.approx(LAN.heartbeat_s)


def test_a_late_heartbeat_lengthens_the_timeouts_of_its_link_for_a_while(link):
    links, state = link

    def survives_a_probe(last_beat):
        links.ask(PEER, last_beat + 0.6)
        return not links.silent(last_beat + 0.7 + LAN.probe_s)

    for now in (11.0, 12.8, 13.8):
        links.heard(state, now, beat=True)
    assert survives_a_probe(13.8)
    for now in range(14, 75):
        links.heard(state, now, beat=True)
    assert not survives_a_probe(74)
