"""Which groups an approval admits."""

import pytest

from daemon.job.state.approved_members import ApprovedMembers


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
