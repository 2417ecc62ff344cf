"""What a peer remembers of entries and splits."""

import pytest

from learner.job.agreement import FORGIVEN_AFTER, Agreement, History

ALL = Agreement("digest", frozenset("abc"))
WITHOUT_C = Agreement("digest", frozenset("ab"))
C_ENTERS = Agreement("digest", frozenset("ab"), entrants=frozenset("c"))


def exchange(history, agreement=None, *, round=1, in_reach="", mixed=""):
    history.after_exchange(agreement, round=round, trained_rounds=1, in_reach=in_reach, mixed=mixed)


def entries_in(history, exchanges, in_reach="bc"):
    entries = []
    for number in range(exchanges):
        is_refused = "c" in history.refused(is_last=False)
        exchange(history, WITHOUT_C if is_refused else C_ENTERS, in_reach=in_reach)
        if not is_refused:
            entries.append(number)
    return entries


def test_a_member_that_keeps_differing_enters_ever_more_rarely_until_it_is_mended():
    history = History(0)
    assert entries_in(history, 310) == [0, 3, 20, 149, 278]
    assert not history.refused(is_last=True)
    history.on_restarted("c")
    assert entries_in(history, 5) == [0, 3]
    for _ in range(FORGIVEN_AFTER):
        exchange(history, ALL)
    assert entries_in(history, 5) == [0, 3]


def test_a_member_that_was_away_between_its_entries_is_not_put_off_for_longer():
    assert entries_in(History(0), 10, in_reach="b") == [0, 3, 6, 9]


@pytest.mark.parametrize(
    ("turns", "in_reach", "share"),
    [(0, "", 0), (20, "ab", 0), (1, "", 0.05), (20, "d", 1), (30, "", 1)],
)
def test_an_entrant_keeps_its_model_as_far_as_it_has_trained_during_a_split(turns, in_reach, share):
    history = History(0)
    exchange(history, ALL, round=10, in_reach="abd", mixed="abd")
    for _ in range(turns):
        exchange(history, in_reach=in_reach)
    assert history.own_share("ab", round=30) == share
    history.on_model_replaced(30)
    assert history.own_share("ab", round=30) == 0
