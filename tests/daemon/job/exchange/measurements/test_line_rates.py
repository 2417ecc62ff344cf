"""The measured rates of the partners' lines."""

import pytest

from daemon.job.exchange.measurements.line_rates import FIRST_PROBE_BYTES, LineRates

WHOLE_BYTES = 130_000
RATE = 100_000


def rounds_with_whole_messages(duration_s):
    """Send changes unless the measured rate carries a whole message in half a second."""
    rates = LineRates(None, run="run", message_bytes=WHOLE_BYTES)
    rates.add("b", WHOLE_BYTES, WHOLE_BYTES / RATE)
    found = []
    for number in range(100):
        size = 10_000
        if WHOLE_BYTES / rates.of("b")["b"] < 0.5:
            size = WHOLE_BYTES
            found.append(number)
        rates.add("b", size, duration_s(size))
    return found


def test_bursts_of_a_limited_line_lead_to_whole_messages_ever_more_rarely():
    found = rounds_with_whole_messages(lambda size: max(0.001, size / RATE - 0.1))
    assert found == [2, 3, 26, 27, 70, 71]


def test_a_line_that_has_become_quick_is_noticed_at_once():
    assert rounds_with_whole_messages(lambda size: size / (100 * RATE)) == list(range(2, 100))


@pytest.mark.parametrize(
    ("size_bytes", "duration_s", "rate"),
    [(8_000, 0.0, RATE), (8_000, 0.4, 10_000), (100_000, 0.01, 5_000_000)],
)
def test_a_small_change_that_arrives_with_its_offer_shows_no_rate(size_bytes, duration_s, rate):
    rates = LineRates(None, run="run", message_bytes=WHOLE_BYTES)
    rates.add("b", WHOLE_BYTES, WHOLE_BYTES / RATE)
    for _ in range(3):
        rates.add_change("b", size_bytes, duration_s, share=0.5)
    assert rates.of("b") == {"b": pytest.approx(rate)}


async def test_doubted_lines_are_probed_anew_ever_more_rarely():
    class QuickLine:
        probed = 0

        async def fetch(self, peer, run, stream, version, *, check):
            self.probed += stream == f"probe {FIRST_PROBE_BYTES}"

    line = QuickLine()
    rates = LineRates(line, run="run", message_bytes=WHOLE_BYTES)
    rates.add("b", WHOLE_BYTES, WHOLE_BYTES / RATE)
    await rates.doubt("b")
    assert rates.of("b")["b"] > 2 * RATE
    for _ in range(20):
        await rates.doubt("b")
    assert line.probed == 5
