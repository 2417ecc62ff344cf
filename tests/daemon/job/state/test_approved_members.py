"""Which groups an approval admits, and that it lasts."""

from contextlib import closing

import pytest

from daemon.job.state.approved_members import ApprovedMembers, MemberApprovals
from daemon.storage.store import Store


@pytest.mark.parametrize(
    ("group", "counting", "repeats", "is_admitted"),
    [
        ("abc", "abc", False, True),
        ("abcxy", "abcxy", False, True),
        ("abxyz", "abxyz", False, False),  # strangers fill the group
        ("abcd", "ab", False, False),  # two add zeros
        ("ab", "abc", False, False),
        ("abcd", "abcd", True, True),
        ("abc", "abc", True, False),
        ("abcdx", "abcdx", True, False),
        ("abcd", "abc", True, False),
    ],
)
def test_only_updates_of_approved_members_count(group, counting, repeats, is_admitted):
    approved = ApprovedMembers(frozenset("abcd"), 3)
    assert approved.admits(set(group), set(counting), repeats=repeats) == is_admitted


def test_members_that_came_after_the_first_sum_do_not_count_after_a_restart(tmp_path):
    for present in ("abc", "abcxy"):
        with closing(Store(tmp_path / "state.db")) as store:
            approvals = MemberApprovals(store, lambda present=present: frozenset(present))
            approvals.begin_run("1-a", 3)
            assert approvals.close() == ApprovedMembers(frozenset("abc"), 3)
