"""The choice of a group, against a search of all subsets."""

import itertools
import random

from daemon.job.exchange.sums.choice import best_group
from daemon.job.state.approved_members import ApprovedMembers
from daemon.job.state.sum_notes import MAX_HEARD, GroupTerms


def drawn(draw):
    """Members with cuts, different approvals, and some that rest or need all that they approved."""
    names = "abcdef"[: draw.randint(3, 6)]
    terms, approvals = {}, {}
    for me in names:
        hears = tuple(one for one in names if one == me or draw.random() < 0.93)
        known = frozenset(one for one in names if one == me or draw.random() < 0.85)
        approved = tuple(one for one in hears if one in known)
        out = tuple(one for one in hears if one != me and draw.random() < 0.05)
        whole = len(known) * (draw.random() < 0.15)
        terms[me], approvals[me] = (
            GroupTerms("r", 0, hears, approved, out, 3, whole),
            ApprovedMembers(known, 3),
        )
    return terms, approvals, {one for one in names[1:] if draw.random() < 0.1}


def test_if_any_group_is_possible_all_members_of_one_choose_it():
    draw, found = random.Random(0), 0
    for _ in range(300):
        terms, approvals, idle = drawn(draw)
        possible = {
            group
            for size in range(3, len(terms) + 1)
            for group in itertools.combinations(terms, size)
            if all(
                set(group) <= set(terms[me].hears)
                and approvals[me].admits(group, set(group) - idle, repeats=bool(terms[me].whole))
                for me in group
            )
        }
        chosen = {
            me: best_group(me, {one: terms[one] for one in terms[me].hears}, idle) for me in terms
        }
        groups = {group for group in chosen.values() if not idle.issuperset(group)}
        assert groups <= possible
        agreed = [group for group in groups if all(chosen[me] == group for me in group)]
        assert bool(agreed) == bool(possible), terms
        found += bool(possible)
    assert 100 < found < 300


def test_terms_with_very_many_cliques_still_give_a_group():
    names = [f"{number:02}" for number in range(MAX_HEARD - 1)]
    terms = {}
    for index, me in enumerate(names):  # one of each three, so 3**10 cliques
        hears = tuple(
            one for at, one in enumerate(names) if one == me or (at + 2) // 3 != (index + 2) // 3
        )
        terms[me] = GroupTerms("r", 0, hears, hears, (), 3)
    assert len(best_group("00", terms, set())) == 11
