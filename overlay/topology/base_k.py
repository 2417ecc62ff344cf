"""Builds the Base-(k+1) graph, in which n peers reach their exact average in O(log n) rounds.

Takezawa, Sato, Bao, Niwa & Yamada, "Beyond Exponential Graph: Communication-Efficient Topologies
for Decentralized Learning via Finite-time Convergence", NeurIPS 2023, section 4. A position has at
most k partners per round, and the product of a period's matrices is the averaging matrix.

The construction writes numbers in the base k + 1:
- a *hyper-hypercube* is for a group whose size has no prime factor above the base. It numbers the
  members in a mixed radix system and averages along one digit per round;
- the *simple* graph is for any other size. It writes the size in the base, with one *block* of
  members per digit. First, every block averages its members. Then the largest block exchanges with
  all smaller ones, so that its own mean and their joint mean both become the overall mean. The next
  largest block does the same with the remaining ones, and so on. After its exchange, each block
  averages its members again;
- the *Base-(k+1)* graph splits n into two factors, and uses one of these graphs for each.

Examples with k = 1, so base 2:
- 4 members form a hypercube: first the pairs (0, 1) and (2, 3) average, and then (0, 2) and (1, 3);
- 5 members (binary 101) form the blocks {0, 1, 2, 3} and {4}. The large block averages as above.
  Then members 0 and 4 each take 4/5 of the other's vector, which gives member 4 the exact average.
  Two more rounds of the large block give it to the others.

Each construction returns a list of rounds, each a list of weighted edges between the given members,
so it works on any subset of the positions.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence

from overlay.topology.schedule import Schedule, mutual_rows

Members = Sequence[int]
Block = Sequence[Members]  # parts of equal size, which is a power of the base
# One round: (one end, other end, weight).
Edges = list[tuple[int, int, float | None]]


def base_k(n: int, k: int) -> Schedule:
    """Build the schedule for n positions. It has at most k partners per round, and at most
    2·log_{k+1}(n) + 2 rounds (theorem 1).

    k ≥ n − 1 gives one round of the complete graph. Raises ValueError for k < 1.
    """
    if k < 1:
        raise ValueError(f"k (partners per round) must be at least 1, not {k}")
    rounds = _base_graph(range(n), min(k + 1, n)) if n > 1 else [[]]
    return Schedule(tuple(mutual_rows(n, edges) for edges in rounds))


def _base_graph(members: Members, base: int) -> list[Edges]:
    """The paper's algorithm 3: arrange the members in a table, and average first each row, and then
    each column.

    A row's length is the product of the size's prime factors above the base, so a row needs the
    simple graph. A column's length has only small factors, so a hyper-hypercube will do. If the
    simple graph on all members needs fewer rounds, use that instead.
    """
    width = _without_small_factors(len(members), base)
    table = [members[start : start + width] for start in range(0, len(members), width)]
    rows = _in_parallel([_simple_graph(row, base) for row in table])
    columns = _in_parallel([_hyper_hypercube(column, base) for column in zip(*table, strict=True)])
    return min(rows + columns, _simple_graph(members, base), key=len)


def _simple_graph(members: Members, base: int) -> list[Edges]:
    """Algorithm 2. The largest block, block 0, determines the number of rounds."""
    has_only_small_factors = _factors(len(members), base) is not None
    if has_only_small_factors:
        return _hyper_hypercube(members, base)
    blocks = _blocks(members, base)
    # For each block: the rounds that average it before its exchange with the smaller blocks, and
    # those after it. Its parts then have equal sums, so averaging within each part is enough.
    before = [_hyper_hypercube(_all_of(block), base) for block in blocks]
    after = [_in_parallel([_hyper_hypercube(part, base) for part in block]) for block in blocks]
    # All blocks average at the same time. The smaller ones repeat their rounds until block 0 ends.
    rounds = [
        [edge for averaging in before for edge in _cyclic(averaging, step)]
        for step in range(len(before[0]))
    ]
    # In step i, block i exchanges with the smaller blocks, while the larger ones average again.
    for step in range(1 + len(after[0])):
        edges = _exchange_with_smaller(blocks[step:], base)
        for sent_at, averaging in enumerate(after[:step]):
            edges += _cyclic(averaging, step - sent_at - 1)
        rounds.append(edges)
    return rounds


def _exchange_with_smaller(blocks: Sequence[Block], base: int) -> Edges:
    """Return the edges with which the first block, the sender, exchanges with all later blocks.

    Each member of a later block, a receiver, has one partner in each part of the sender. So all
    parts have the same sum afterwards. The sender's other members average in cliques. That changes
    nothing, as their vectors are equal, unless training continues between the rounds.
    """
    if len(blocks) < 2:
        return []
    sender, *later = blocks
    receivers = [member for block in later for member in _all_of(block)]
    # `share` is the sender's fraction of all these members, and so the weight that its vector needs
    # at each receiver. The receiver's partners, one in each part, divide that weight equally.
    share = len(_all_of(sender)) / (len(_all_of(sender)) + len(receivers))
    edges: Edges = [
        (receiver, partner, share / len(sender))
        for part in sender
        for receiver, partner in zip(receivers, part[: len(receivers)], strict=True)
    ]
    idle = [member for part in sender for member in part[len(receivers) :]]
    for start in range(0, len(idle), base):
        edges += _clique(idle[start : start + base])
    return edges


def _hyper_hypercube(members: Members, base: int) -> list[Edges]:
    """Algorithm 1: round d averages the groups of members that differ only in digit d."""
    factors = _factors(len(members), base)
    assert factors is not None, "a prime factor of the size is above the base"
    rounds = []
    # Members that differ only in the current digit are `stride` apart, within a range of `span`
    # members. With the factors (2, 3), the groups are 01, 23, 45, and then 024, 135.
    stride = 1
    for factor in factors:
        span = stride * factor
        rounds.append(
            [
                edge
                for start in range(0, len(members), span)
                for offset in range(start, start + stride)
                for edge in _clique(members[offset : start + span : stride])
            ]
        )
        stride = span
    return rounds


def _clique(members: Members) -> Edges:
    """All pairs of these members: they have the exact average after one round."""
    return [(first, other, 1 / len(members)) for first, other in itertools.combinations(members, 2)]


def _blocks(members: Members, base: int) -> list[Block]:
    """Split n members into blocks, one for each nonzero digit of n, the largest first.

    The digit d at the place baseᵖ gives a block of d parts, each with baseᵖ members. For example,
    7 is 21 in base 3, which gives the blocks [[0, 1, 2], [3, 4, 5]] and [[6]].
    """
    power = 1
    while power * base <= len(members):
        power *= base
    blocks: list[Block] = []
    start = 0
    while power:
        digit = (len(members) - start) // power
        stop = start + digit * power
        if digit:
            blocks.append([members[at : at + power] for at in range(start, stop, power)])
        start = stop
        power = power // base
    return blocks


def _factors(n: int, largest: int) -> tuple[int, ...] | None:
    """The fewest factors up to `largest` whose product is n; None if a prime factor is larger."""
    # Breadth-first search over the divisors of n, so the first factorization found is the shortest.
    divisors = [divisor for divisor in range(2, min(n, largest) + 1) if n % divisor == 0]
    factors_of: dict[int, tuple[int, ...]] = {1: ()}
    newest = factors_of
    while newest and n not in factors_of:
        newest = {
            product * divisor: (*factors, divisor)
            for product, factors in newest.items()
            for divisor in divisors
            if n % (product * divisor) == 0 and product * divisor not in factors_of
        }
        factors_of = factors_of | newest
    return factors_of.get(n)


def _without_small_factors(n: int, largest: int) -> int:
    """Divide n by all its prime factors up to `largest`."""
    for factor in range(2, largest + 1):
        while n % factor == 0:
            n //= factor
    return n


def _in_parallel(groups: Sequence[list[Edges]]) -> list[Edges]:
    """Combine the rounds of disjoint groups; all groups have the same number of rounds."""
    return [list(itertools.chain(*edges)) for edges in zip(*groups, strict=True)]


def _cyclic(rounds: list[Edges], step: int) -> Edges:
    """The edges of round `step`, if `rounds` repeat for ever."""
    return rounds[step % len(rounds)] if rounds else []


def _all_of(block: Block) -> list[int]:
    return [member for part in block for member in part]
