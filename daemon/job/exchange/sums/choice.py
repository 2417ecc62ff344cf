"""Chooses the sum group from the members' terms, so that all members compute the same one.

No member coordinates. Each member finds the best group that contains itself. A group's rank depends
only on the terms of its own members, who all hear each other. So all members of the overall best
group find that same group. A member outside it sees that its own proposal is not followed.

A group is possible if its members all hear each other, and each has approved enough of them
(`accepts`). The best one is that in which, by this order:
1. no member wants another one to sit out. This is only a preference, so it never stops training;
2. the largest number of members is approved by all. So newcomers do not displace a member that
   needs all its approved members;
3. there are the most members;
4. the members have excluded the most others. If A no longer hears B or wants it to sit out, while B
   still wants A, only one of them can be in the group. That is A, which has noticed the problem;
5. the ids are lowest.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Set
from itertools import islice

from daemon.job.state.sum_notes import GroupTerms
from learner.job.secure_sums import MAX_MEMBERS

# The search stops after this many cliques. Members that cannot reach each other multiply the
# cliques, but 16 members have at most 324 (Moon and Moser, 1965). The limit keeps a larger number
# of members with false terms from overloading the daemon.
MAX_CLIQUES = 324


def best_group(me: str, terms: Mapping[str, GroupTerms], idle: Set[str]) -> tuple[str, ...]:
    """Return the sorted ids of the best group that contains `me`; () if there is no possible group.

    `terms` has the terms of all members that take part, including `me`.
    """
    # Rule 1: first try without the members that should sit out, and then with them.
    should_any_sit_out = any(peer_terms.sit_out for peer_terms in terms.values())
    for obeys_sit_out in (True, False) if should_any_sit_out else (False,):
        # The members of a clique all want to sum with each other.
        wanted_neighbours = _mutual_wishes(terms, obeys_sit_out=obeys_sit_out)
        cliques = islice(
            _cliques(frozenset({me}), wanted_neighbours[me], frozenset(), wanted_neighbours),
            MAX_CLIQUES,
        )
        groups = [
            group for clique in cliques for group in _groups(clique, terms, idle) if me in group
        ]
        if groups:
            # If ranks are equal, the sorted ids decide (rule 5).
            _, best = min((_rank(group, terms), tuple(sorted(group))) for group in groups)
            return best
    return ()


def accepts(terms: GroupTerms, group: Set[str], idle: Set[str]) -> bool:
    """Whether a member with these terms would mask its update for a group. This must agree with
    `ApprovedMembers.admits`, which that member checks before it masks.

    A group of only idle members just needs the minimum size: a sum of zeros reveals nothing, and it
    lets a round pass in which no member trains.
    """
    if group <= idle:
        return len(group) >= terms.smallest
    # Only approved members with a real update hide this member's update in the sum.
    counted = len((group - idle) & set(terms.approved))
    # A member whose update repeats accepts only the group of all its approved members. `whole` is
    # then their number, and otherwise 0.
    needs_all_approved = terms.whole > 0
    is_exactly_approved = counted == len(group) == terms.whole  # and none of them is idle
    if needs_all_approved and not is_exactly_approved:
        return False
    return counted >= terms.smallest


def _mutual_wishes(
    terms: Mapping[str, GroupTerms], *, obeys_sit_out: bool
) -> dict[str, frozenset[str]]:
    """Return the graph of members that want to sum with each other, as each member's set of
    neighbours.
    """
    wanted_members = {
        peer: set(peer_terms.hears).difference(peer_terms.sit_out if obeys_sit_out else (), [peer])
        for peer, peer_terms in terms.items()
    }
    return {
        peer: frozenset(other for other in others if peer in wanted_members.get(other, ()))
        for peer, others in wanted_members.items()
    }


def _cliques(
    chosen: frozenset[str],
    candidates: frozenset[str],
    tried: frozenset[str],
    neighbours: Mapping[str, frozenset[str]],
) -> Iterator[frozenset[str]]:
    """Yield the maximal cliques that extend `chosen` (Bron and Kerbosch, with a pivot).

    `tried` has the members that were already explored. networkx has this algorithm too. But its
    order differs between processes, so members would disagree when the search stops at MAX_CLIQUES.
    """
    if not candidates and not tried:
        yield chosen
        return
    # Each maximal clique contains the pivot or a member that is not the pivot's neighbour. So only
    # those members need to be tried, and the pivot with the most neighbours leaves the fewest.
    pivot = max(sorted(candidates | tried), key=lambda peer: len(candidates & neighbours[peer]))
    for peer in sorted(candidates - neighbours[pivot]):
        yield from _cliques(
            chosen | {peer}, candidates & neighbours[peer], tried & neighbours[peer], neighbours
        )
        candidates = candidates - {peer}
        tried = tried | {peer}


def _groups(
    clique: frozenset[str], terms: Mapping[str, GroupTerms], idle: Set[str]
) -> Iterator[frozenset[str]]:
    """Yield the possible groups in a clique.

    The candidates are the clique itself, and each group that a member demands by `whole`. A
    candidate loses the members that do not accept it.
    """
    approvals = {frozenset(terms[peer].approved) for peer in clique if terms[peer].whole}
    for group in {clique, *(approved for approved in approvals if approved <= clique)}:
        if len(group) > MAX_MEMBERS:
            group = _cut_to_max_members(group, terms, idle)
        was_all_idle = group <= idle
        # Removing a member can make the group too small for another member, so repeat.
        while refusing := {peer for peer in group if not accepts(terms[peer], group, idle)}:
            group -= refusing
        # Skip a group that has shrunk to only idle members. Otherwise they would use up the job's
        # rounds while the others cannot train.
        if was_all_idle or not group <= idle:
            yield group


def _cut_to_max_members(
    clique: frozenset[str], terms: Mapping[str, GroupTerms], idle: Set[str]
) -> frozenset[str]:
    """Reduce a clique to MAX_MEMBERS members. Prefer members that are not idle, and then members
    that most others have approved.
    """
    approvals = [set(terms[peer].approved) for peer in clique]

    def order(peer: str) -> tuple[bool, int, str]:
        return peer in idle, sum(peer not in approved for approved in approvals), peer

    return frozenset(sorted(clique, key=order)[:MAX_MEMBERS])


def _rank(group: frozenset[str], terms: Mapping[str, GroupTerms]) -> tuple[int, int, int]:
    """Return the key that orders groups by rules 2 to 4 of this module. Lower is better."""
    approved_by_all = group.intersection(*(terms[peer].approved for peer in group))
    # Rule 4: the fewer others the members want in total, the more they have excluded.
    wanted_count = sum(len(terms[peer].hears) - len(terms[peer].sit_out) for peer in group)
    return -len(approved_by_all), -len(group), wanted_count
