"""Who was split off from the others, by the members' reports."""

import pytest

from daemon.job.state.mixed_rounds import MAX_RANGES, add, rounds_split_off


@pytest.mark.parametrize(
    ("partners", "split_off"),
    [
        ({"a": "b", "b": "ac", "c": "bd", "d": "c"}, ""),
        ({"a": "b", "b": "a", "c": "d", "d": "c"}, "abcd"),
        ({"a": "b", "b": "a", "c": "de", "d": "c", "e": "c"}, "ab"),
        ({"a": "b", "d": "c"}, ""),  # b and c post no report
    ],
)
def test_only_a_group_without_a_path_to_the_largest_is_split_off(partners, split_off):
    reports = {member: {other: [(3, 9)] for other in partners[member]} for member in partners}
    assert rounds_split_off(reports) == dict.fromkeys(split_off, 7)


def test_a_long_gap_outlasts_many_short_ones_and_going_back_forgets_later_rounds():
    mixed = {}
    for round in [1, 2, 3, *range(100, 1000, 2)]:
        add(mixed, "b", first=round, last=round)
    assert (mixed["b"][0], len(mixed["b"])) == ((1, 3), MAX_RANGES)
    add(mixed, "c", first=3, last=4)
    assert mixed == {"b": [(1, 2)], "c": [(3, 4)]}


def test_more_splits_than_ranges_all_count():
    reports = {member: {} for member in "abcd"}
    for round in range(1, 3001):
        for member, mixed in reports.items():
            own_half = "ab" if member in "ab" else "cd"
            side = "abcd" if round % 12 < 2 else own_half
            add(mixed, set(side) - {member}, first=round, last=round)
    assert rounds_split_off(reports) == dict.fromkeys("abcd", 2500)


def test_a_round_alone_after_a_restart_keeps_the_later_rounds_with_partners():
    mixed = {"a": [(1, 5)]}
    add(mixed, (), first=1, last=1)
    assert mixed == {"a": [(2, 5)]}
    add(mixed, ("a",), first=4, last=4)
    assert mixed == {"a": [(2, 4)]}
