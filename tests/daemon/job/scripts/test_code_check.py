"""The blinded comparison of a member's code with the leader's."""

import pytest

from daemon.job.scripts.code_check import MAX_COMPARISONS, CodeComparison
from daemon.job.state.topics import CODE

HASH = "0123456789ab"


def verdict(leader, leaders_code, member, members_code):
    """Return what the member publishes; None if it has no verdict."""
    question = member.own_notice(members_code, HASH)
    answer = leader.with_answers(leader.own_notice(leaders_code, HASH), {"bob": question})
    notice = member.with_verdict(question, CODE.value_of(CODE.text_of(answer)), me="bob")
    return notice.is_same if notice.leaders else None


@pytest.mark.parametrize(("code", "is_same"), [("pin 1234", True), ("pin 1235", False)])
def test_a_member_learns_whether_it_has_the_leaders_code(code, is_same):
    assert verdict(CodeComparison("run"), "pin 1234", CodeComparison("run"), code) is is_same


def test_nobody_can_compute_a_notice_from_a_guess():
    points = {CodeComparison("run").own_notice("pin 1234", HASH).point for _ in range(3)}
    assert len(points) == 3


def test_each_side_can_test_only_a_few_guesses_in_a_run():
    guesses = [f"pin {number}" for number in range(MAX_COMPARISONS + 2)]
    expected = [False] * MAX_COMPARISONS + [None, None]
    honest = CodeComparison("run")
    assert [verdict(honest, "secret", CodeComparison("run"), pin) for pin in guesses] == expected
    honest = CodeComparison("run")
    assert [verdict(CodeComparison("run"), pin, honest, "secret") for pin in guesses] == expected


@pytest.mark.parametrize("text", ['{"hash": "\\u001b[2J", "point": ""}', '{"point": 1}', "[]"])
def test_a_malformed_notice_is_ignored(text):
    assert CODE.value_of(text) is None
