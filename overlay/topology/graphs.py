"""Builds the schedules of the standard graphs (ring, torus, exponential, …) for n peers.

Rules kept here:
- equal arguments give equal schedules on every machine and Python version. So a seed is hashed with
  BLAKE2b, and no edge depends on a logarithm, which may differ between platforms. Python guarantees
  the sequence only of `Random.random()`, so this module has its own `_choice` and `_shuffled`;
- every function works for any n ≥ 0; its docstring says what happens if n is too small;
- the job's rule sets the weights, except if the graph requires certain weights (exponential graphs,
  matchings, an explicit graph).
"""

from __future__ import annotations

import hashlib
import itertools
import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from random import Random

from overlay.topology.schedule import CompleteRow, Rows, Schedule, from_edges, mutual_rows

# (i, j, weight, one_way): i and j exchange their vectors; if one_way, only i sends its vector to j.
Edge = tuple[int, int, float | None, bool]
Pair = tuple[int, int]

# How many times an Erdős–Rényi graph is drawn in search of a connected one. Above the threshold
# p = ln(n)/n, one of the first draws is connected. Far below the threshold, no draw would be.
DRAWS = 10

# Weights that a user writes as decimals may add up to this much more than 1, by rounding.
SUM_TOLERANCE = 1e-9


def complete(n: int) -> Schedule:
    """Each position mixes with all others. A row needs constant memory for any n."""
    return Schedule((tuple(CompleteRow(n, position) for position in range(n)),))


def ring(n: int) -> Schedule:
    """0 – 1 – … – n−1 – 0; for n = 2 a single edge."""
    if n < 3:
        return complete(n)
    return from_edges(n, ((position, (position + 1) % n) for position in range(n)))


def star(n: int) -> Schedule:
    """Position 0 is the neighbour of all others."""
    return from_edges(n, ((0, leaf) for leaf in range(1, n)))


def torus(n: int) -> Schedule:
    """A two-dimensional grid that wraps around. The number of rows is the largest divisor of n that
    is at most √n.

    Position i has row i // columns and column i % columns. In a dimension of size two, both
    directions lead to the same neighbour, with one edge. For a prime n the result is a ring.
    """
    rows = max((d for d in range(1, math.isqrt(n) + 1) if n % d == 0), default=0)
    if rows < 2:
        return ring(n)
    columns = n // rows
    # `i - i % columns` is the first position in the row of i.
    right = ((i, i - i % columns + (i + 1) % columns) for i in range(n))
    down = ((i, (i + columns) % n) for i in range(n))
    return from_edges(n, itertools.chain(right, down))


def random_regular(n: int, degree: int, seed: str) -> Schedule:
    """A random graph in which each position has `degree` neighbours, nearly uniform among all such
    graphs; connected for degree ≥ 2. If n · degree is odd, the last position has one neighbour
    fewer. A degree ≥ n − 1 gives the complete graph.

    Raises ValueError for a degree below 1.
    """
    if degree < 1:
        raise ValueError(f"the degree (neighbours per position) must be at least 1, not {degree}")
    if degree >= n - 1:
        return complete(n)
    # With degree 2, only a single cycle is connected. The general method below would draw one with
    # a probability of only about 1/√n.
    if degree == 2:
        order = _shuffled(range(n), _random(seed, "random-regular", n, 2))
        return from_edges(n, zip(order, order[1:] + order[:1], strict=True))
    degrees = [degree] * n
    degrees[-1] -= n * degree % 2  # each edge has two ends, so the sum of degrees must be even
    attempt = 0
    while True:
        edges = _with_degrees(degrees, _random(seed, "random-regular", n, degree, attempt))
        # With degree 1, the graph consists of pairs and cannot be connected.
        if edges and (degree == 1 or len(_components(n, edges)) == 1):
            return from_edges(n, edges)
        attempt += 1


def erdos_renyi(n: int, probability: float, seed: str) -> Schedule:
    """A connected graph in which every pair is an edge with this probability.

    The result is the first connected graph of DRAWS draws. If none is connected, the components of
    the last one are sorted by their lowest position, and one random edge is added between each
    component and the next. Raises ValueError for a probability outside 0..1.
    """
    if not 0 <= probability <= 1:
        raise ValueError(f"the probability must be between 0 and 1, not {probability}")
    for attempt in range(DRAWS):
        random = _random(seed, "erdos-renyi", n, float(probability), attempt)
        edges = list(_random_edges(n, probability, random))
        components = _components(n, edges)
        if len(components) <= 1:
            break
    bridges = [
        (_choice(first, random), _choice(second, random))
        for first, second in itertools.pairwise(components)
    ]
    return from_edges(n, edges + bridges)


def exponential(n: int) -> Schedule:
    """The static exponential graph: i sends to i + 1, i + 2, i + 4, … (mod n). All weights,
    including that of i's own vector, are 1 / (⌈log₂ n⌉ + 1): doubly stochastic.

    Ying, Yuan, Chen, Hu, Pan & Yin, "Exponential Graph is Provably Efficient for Decentralized
    Deep Training", NeurIPS 2021, section 3: the spectral gap is 2 / (⌈log₂ n⌉ + 1) for even n and
    larger for odd n (proposition 1).
    """
    hops = [2**power for power in range(_log2_up(n))]
    return Schedule((_circulant(n, hops, 1 / (len(hops) + 1)),))


def one_peer_exponential(n: int) -> Schedule:
    """The exponential graph with one hop per round: in round r, i sends to i + 2ʳ, and the receiver
    uses the weight 1/2. The period is ⌈log₂ n⌉; if n is a power of two, a period gives the exact
    average (Ying et al. 2021, section 4, lemma 1).
    """
    rounds = [_circulant(n, [2**power], 1 / 2) for power in range(_log2_up(n))]
    return Schedule(tuple(rounds) or (mutual_rows(n, ()),))  # for n < 2, one round without edges


def random_matching(n: int, period: int, seed: str) -> Schedule:
    """In each of `period` rounds, random pairs average their vectors; if n is odd, one position has
    no partner. Raises ValueError for a period below 1.
    """
    if period < 1:
        raise ValueError(f"the period (number of rounds) must be at least 1, not {period}")
    return Schedule(tuple(_matching(n, _random(seed, "matching", n, r)) for r in range(period)))


def static(n: int, edges: Iterable[Edge]) -> Schedule:
    """An explicit graph.

    Either all edges have a weight, or none has one and the job's rule decides. Raises ValueError
    for a duplicate edge, a loop, an unknown position, or invalid weights. Each weight must be in
    (0, 1], and those of a position may add up to at most 1.
    """
    # `rows[receiver][sender]` is the weight with which the receiver averages the sender's vector.
    rows: list[dict[int, float | None]] = [{} for _ in range(n)]
    for edge in edges:
        first, second, weight, one_way = edge
        _check_edge(n, edge)
        for receiver, sender in (
            [(second, first)] if one_way else [(second, first), (first, second)]
        ):
            if sender in rows[receiver]:
                raise ValueError(f"edge {first}-{second} is given twice")
            rows[receiver][sender] = weight
    _check_weights(rows)
    return Schedule((tuple(rows),))


def _check_edge(n: int, edge: Edge) -> None:
    first, second, weight, _ = edge
    if not (0 <= first < n and 0 <= second < n):
        raise ValueError(f"edge {first}-{second} is outside the graph; positions are 0 to {n - 1}")
    if first == second:
        raise ValueError(
            f"edge {first}-{second} is a loop; a position's own weight is set implicitly"
        )
    if weight is not None and not 0 < weight <= 1:
        raise ValueError(f"edge {first}-{second} has weight {weight}; it must be in (0, 1]")


def _check_weights(rows: Sequence[dict[int, float | None]]) -> None:
    explicit = [[weight for weight in row.values() if weight is not None] for row in rows]
    if 0 < sum(map(len, explicit)) < sum(map(len, rows)):
        raise ValueError("only some edges have a weight; give a weight to all edges or to none")
    for position, weights in enumerate(explicit):
        if math.fsum(weights) > 1 + SUM_TOLERANCE:
            total = math.fsum(weights)
            raise ValueError(
                f"the weights at position {position} add up to {total:g}; the maximum is 1"
            )


def _circulant(n: int, hops: Sequence[int], weight: float) -> Rows:
    """Each position i receives from i − hop for every hop."""
    return tuple({(position - hop) % n: weight for hop in hops} for position in range(n))


def _log2_up(n: int) -> int:
    """⌈log₂ n⌉, 0 for n < 2."""
    return max(n - 1, 0).bit_length()


def _matching(n: int, random: Random) -> Rows:
    order = _shuffled(range(n), random)
    return mutual_rows(n, ((order[at - 1], order[at], 1 / 2) for at in range(1, n, 2)))


def _random_edges(n: int, probability: float, random: Random) -> Iterator[Pair]:
    """Each pair (i, j), i < j, with this probability. The time depends on the number of edges, not
    of pairs: the number of skipped pairs is drawn at once (geometric distribution)."""
    skipped = _geometric(1 - probability, math.comb(n, 2), random)
    # The pairs are in the order (0, 1), (0, 2), …, (1, 2), … `at` is the index of the next edge
    # among the pairs that begin with `first`. What exceeds these is carried to the next `first`.
    at = skipped()
    for first in range(n):
        others = n - 1 - first
        while at < others:
            yield first, first + 1 + at
            at += 1 + skipped()
        at -= others


def _geometric(failure: float, limit: int, random: Random) -> Callable[[], int]:
    """Return a function that draws the number of failures before the first success.

    `failure` is the probability of a failure. A draw is the largest g with failureᵍ > u for a
    uniform u. It uses products, because the usual floor(log u / log failure) depends on the
    platform. A draw above `limit` may come out smaller, but is still above `limit`.
    """
    powers = [failure]  # failure to the power of 1, 2, 4, …
    for _ in range(limit.bit_length()):
        powers.append(powers[-1] * powers[-1])

    def draw() -> int:
        target = random.random()
        product = 1.0
        failures = 0
        # Find the binary digits of g, from the highest to the lowest.
        for exponent in reversed(range(len(powers))):
            if product * powers[exponent] > target:
                product *= powers[exponent]
                failures += 2**exponent
        return failures

    return draw


def _with_degrees(degrees: Sequence[int], random: Random) -> list[Pair] | None:
    """A random simple graph with these degrees (their sum is even); None if this draw failed.

    A dense graph is computed as the complement of a sparse one, which is easier to draw.
    """
    n = len(degrees)
    if 2 * sum(degrees) <= n * (n - 1):
        return _pairing_model(degrees, random)
    missing = _pairing_model([n - 1 - degree for degree in degrees], random)
    if missing is None:
        return None
    absent = {frozenset(pair) for pair in missing}
    return [pair for pair in itertools.combinations(range(n), 2) if frozenset(pair) not in absent]


def _pairing_model(degrees: Sequence[int], random: Random) -> list[Pair] | None:
    """The pairing model (Bollobás 1980): each position has as many edge ends as its degree, and the
    ends are paired at random. A loop or a duplicate is repaired by `_swap_ends`. Returns None if
    that fails.
    """
    ends = _shuffled([i for i, degree in enumerate(degrees) for _ in range(degree)], random)
    edges: list[Pair] = []
    known: set[frozenset[int]] = set()
    invalid: list[Pair] = []
    for first, second in zip(ends[::2], ends[1::2], strict=True):
        pair = frozenset((first, second))
        if first == second or pair in known:
            invalid.append((first, second))
        else:
            edges.append((first, second))
            known.add(pair)
    return edges if all(_swap_ends(pair, edges, known, random) for pair in invalid) else None


def _swap_ends(
    pair: Pair, edges: list[Pair], known: set[frozenset[int]], random: Random, *, tries: int = 1000
) -> bool:
    """Replace the invalid pair (a, b) and a random edge (c, d) by (a, c) and (b, d). Returns
    whether a valid replacement was found."""
    a, b = pair
    for _ in range(tries if edges else 0):
        at = _below(len(edges), random)
        c, d = edges[at] if random.random() < 1 / 2 else edges[at][::-1]
        first_edge = frozenset((a, c))
        second_edge = frozenset((b, d))
        # Neither new edge may be a loop, equal the other, or exist already.
        if (
            len(first_edge) == len(second_edge) == 2
            and first_edge != second_edge
            and not {first_edge, second_edge} & known
        ):
            known.remove(frozenset((c, d)))
            known.update((first_edge, second_edge))
            edges[at] = (a, c)
            edges.append((b, d))
            return True
    return False


def _components(n: int, edges: Iterable[Pair]) -> list[list[int]]:
    """The connected components, each in ascending order, the one with the lowest position first."""
    neighbours: list[list[int]] = [[] for _ in range(n)]
    for first, second in edges:
        neighbours[first].append(second)
        neighbours[second].append(first)
    components = []
    seen = [False] * n
    for start in range(n):
        if not seen[start]:
            seen[start] = True
            component = [start]
            for position in component:  # the loop also visits the positions added below
                for second in neighbours[position]:
                    if not seen[second]:
                        seen[second] = True
                        component.append(second)
            components.append(sorted(component))
    return components


def _random(seed: str, *purpose: object) -> Random:
    """A generator that depends only on the seed and on `purpose`."""
    text = "/".join(map(str, (seed, *purpose)))
    return Random(int.from_bytes(hashlib.blake2b(text.encode(), digest_size=16).digest()))


def _below(limit: int, random: Random) -> int:
    """A uniform integer from 0 to `limit` − 1."""
    return int(random.random() * limit)


def _choice(items: Sequence[int], random: Random) -> int:
    return items[_below(len(items), random)]


def _shuffled(items: Iterable[int], random: Random) -> list[int]:
    """A random permutation (Fisher & Yates)."""
    result = list(items)
    for last in range(len(result) - 1, 0, -1):
        other = _below(last + 1, random)
        result[last], result[other] = result[other], result[last]
    return result
