import pytest
from hypothesis import given
from hypothesis import strategies as st

from overlay.links.rate_limits import (
    CONTROL_BYTES,
    DEFAULT_ALLOWANCES,
    Allowance,
    Limits,
    PeerRates,
    RateTable,
    TokenBucket,
)
from overlay.membership.broadcast import ITEMS_PER_PAGE
from overlay.timing import PROFILES
from overlay.wire.messages import (
    MAX_CONTROL_BYTES,
    STRAY,
    Heartbeat,
    Hello,
    News,
    Note,
    SyncPage,
    SyncRequest,
    Want,
)

COUNTED = [kind for kind in DEFAULT_ALLOWANCES if kind != CONTROL_BYTES]


@pytest.mark.parametrize(
    ("takes", "expected"),
    [
        ([(0, 5)], [True]),
        ([(0, 6)], [False]),
        ([(0, 5), (0, 1)], [True, False]),
        ([(0, 5), (0.4, 1), (0.5, 1)], [True, False, True]),
        ([(0, 5), (9, 5), (9, 1)], [True, True, False]),
        ([(0, 6), (0, 5)], [False, True]),
        ([(5, 5), (0, 1), (5, 1), (5.5, 1)], [True, False, False, True]),
    ],
)
def test_a_bucket_gives_its_burst_and_then_its_rate(takes, expected):
    bucket = TokenBucket(Allowance(rate=2, burst=5))
    assert [bucket.take(amount, now) for now, amount in takes] == expected


@given(
    rate=st.integers(1, 1000),
    burst=st.integers(1, 1000),
    waits=st.lists(st.floats(0, 3), max_size=200),
    amounts=st.lists(st.integers(1, 20), min_size=200, max_size=200),
)
def test_a_bucket_never_gives_more_than_its_burst_plus_its_rate(rate, burst, waits, amounts):
    bucket, now, given_out = TokenBucket(Allowance(rate, burst)), 100.0, 0
    for wait, amount in zip(waits, amounts, strict=False):
        now += wait
        given_out += amount if bucket.take(amount, now) else 0
        assert given_out <= burst + rate * (now - 100.0) + 1e-6


@given(rate=st.integers(1, 1000), steps=st.integers(1, 500))
def test_a_peer_that_keeps_to_the_rate_is_never_refused(rate, steps):
    bucket = TokenBucket(Allowance(rate, 2))
    assert all(bucket.take(1, step / rate) for step in range(steps))


@pytest.mark.parametrize("kind", COUNTED)
def test_ten_thousand_messages_per_second_exceed_the_limit_within_half_a_second(kind):
    rates = PeerRates()
    said = next(n for n in range(10_000) if rates.count_message(kind, 100, n / 10_000))
    assert said <= 5000


def test_the_largest_messages_exceed_the_byte_limit():
    rates = PeerRates()
    reasons = (rates.count_message(Note, MAX_CONTROL_BYTES, n / 10_000) for n in range(10_000))
    assert next(filter(None, reasons)) == "more than 8388608 bytes a second"


def test_the_reason_names_the_limit():
    rates = PeerRates({News: Allowance(rate=200, burst=1)})
    assert rates.count_message(News, 10, 0.0) == ""
    assert rates.count_message(News, 10, 0.0) == "more than 200 News a second"
    assert rates.count_message(Hello, 10, 0.0) == ""
    reasons = (rates.count_message(Hello, 10, 0.0) for _ in range(10_000))
    assert next(filter(None, reasons)) == "more than 200 Hello a second"  # no kind is free


def test_each_kind_of_message_has_its_own_limit():
    rates = PeerRates()
    while not rates.count_message(Heartbeat, 20, 0.0):
        pass
    assert not rates.count_message(News, 20, 0.0)


def test_messages_on_the_data_link_are_not_counted_as_control_bytes():
    rates = PeerRates({Want: Allowance(1, 1), CONTROL_BYTES: Allowance(1, 1)})
    assert not rates.count(Want, 1, 0.0)
    assert rates.count(Want, 1, 0.0)


# Honest peers.


@pytest.mark.parametrize("profile", PROFILES.values(), ids=PROFILES)
def test_an_honest_peer_sends_at_most_half_of_the_rate(profile):
    beats = 1 / profile.heartbeat_s + 1 / profile.flush_s
    assert beats <= DEFAULT_ALLOWANCES[Heartbeat].rate / 2
    assert 1 / profile.trip_s <= DEFAULT_ALLOWANCES[SyncRequest].rate / 2
    assert 4 / profile.flush_s <= DEFAULT_ALLOWANCES[News].rate / 2
    assert profile.silence_longest_s * beats <= DEFAULT_ALLOWANCES[Heartbeat].burst


def test_the_news_of_five_thousand_deaths_is_within_the_limit():
    items = 5000 * 12
    pages = items // ITEMS_PER_PAGE + 2 * 5000 // ITEMS_PER_PAGE
    rates = PeerRates()
    assert not any(rates.count_message(News, 25_000, 0.0) for _ in range(pages + 2))


def test_several_tables_of_ten_thousand_members_are_within_the_limit():
    rates = PeerRates()
    assert not any(rates.count_message(SyncPage, 16_000, 0.0) for _ in range(20 * 80))


def test_the_fastest_rounds_are_within_the_limit_also_after_a_stall():
    rates = PeerRates()
    for number in range(20 * 400):
        now = number / 400
        for kind in (Note, Want, STRAY):
            assert not rates.count(kind, 1, now)
    assert not any(rates.count_message(Note, 1000, 30.0) for _ in range(int(8.5 * 400)))


# By peer.


def test_a_new_link_does_not_reset_the_count():
    table = RateTable(Limits({Note: Allowance(1, 1)}))
    assert not table.of("a").count_message(Note, 1, 0.0)
    assert table.of("a").count_message(Note, 1, 0.0)
    assert not table.of("b").count_message(Note, 1, 0.0)


def test_the_least_recently_used_counts_are_removed():
    table = RateTable(Limits(peers=2))
    first, second = table.of("a"), table.of("b")
    assert table.of("a") is first
    table.of("c")
    assert len(table) == 2
    assert table.of("a") is first
    assert table.of("b") is not second
