"""Computes mixing weights, and measures a graph's spectral gap, diameter and connectivity.

A rule computes the weights from the degrees (Metropolis, uniform), or reads them from the edges
(explicit).

Rules kept here:
- row i of a mixing matrix W contains the weights with which i averages others, W @ X is one round,
  and rows sum to 1;
- an edge u → v of a directed graph means that u sends its vector to v. Its weight is computed from
  v's in-degree (`own_degree`) and u's out-degree. An undirected edge counts in both directions;
- J/n is the matrix that gives every peer the mean: J is all ones;
- the spectral gap is 1 − |λ₂|, where λ₂ is W's eigenvalue with the second largest absolute value.
  It is the convergence rate when a round is repeated, also if W is not symmetric (Ying et al.,
  "Exponential Graph is Provably Efficient for Decentralized Deep Training", NeurIPS 2021, §3).

networkx, numpy and scipy are imported inside the functions, so that a daemon needs memory for them
only if a user requests an analysis.
"""

from __future__ import annotations

import math
from collections.abc import Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Literal, TypeVar

if TYPE_CHECKING:
    import networkx as nx
    import numpy as np

    Matrix = np.ndarray[Any, Any]

Rule = Literal["metropolis", "uniform", "explicit"]
Peer = TypeVar("Peer", bound=Hashable)

# Dense eigenvalues take n³ time. For more members than this, the gap is estimated by Lanczos
# iteration (ARPACK), and the diameter is not computed.
MAX_DENSE = 1500

# Lanczos iteration stops at this residual, which bounds the eigenvalue's error. Measured errors are
# much smaller: 2.4e-7 on a ring of 10,000 (the slowest graph, 3 s), and below 1e-9 on a random
# regular graph (0.3 s).
LANCZOS_TOLERANCE = 1e-5
# The size of its basis. More vectors need fewer but more expensive restarts.
LANCZOS_VECTORS = 60

# If one round reduces the disagreement by this factor, the average is exact up to rounding errors.
EXACT = 1e-12


@dataclass(frozen=True, slots=True)
class Analysis:
    """The measures of one graph.

    `spectral_gap` is the gap of the mixing matrix under the chosen rule. It is None for a graph
    without peers. It is also None for more than MAX_DENSE peers if the graph is directed or the
    rule is uniform, because the estimate for large graphs needs a symmetric matrix.

    `diameter` is None if the graph is not (strongly) connected or has more than MAX_DENSE peers.
    """

    peers: int
    edges: int
    degree_min: int
    degree_max: int
    connected: bool
    diameter: int | None
    spectral_gap: float | None


def mixing_row(
    rule: str,
    own_degree: int,
    degrees: Mapping[Peer, int],
    stated_weights: Mapping[Peer, float | None],
) -> tuple[float, dict[Peer, float]]:
    """Return this peer's own weight, and the weights of the peers whose models arrived.

    - `rule`: "metropolis", "uniform" or "push"; see the three functions below.
    - `own_degree`, `degrees`: the number of partners of this peer, and of each sender.
    - `stated_weights`: the weights that the graph itself states. The rule computes the others.

    The own weight makes the sum 1. With the rule `push`, it is the fraction that this peer did not
    send away.
    """
    if rule == "push":
        return 1.0 / (1 + own_degree), push_row(own_degree, degrees)
    row = (uniform_row if rule == "uniform" else metropolis_row)(own_degree, degrees)
    for peer in row:
        if (weight := stated_weights.get(peer)) is not None:
            row[peer] = weight
    return 1.0 - sum(row.values()), row


def metropolis_row(own_degree: int, degrees: Mapping[Peer, int]) -> dict[Peer, float]:
    """Weights of the neighbours: 1 / (1 + max(own degree, neighbour's degree)); the peer's own
    vector has the remaining weight.

    Symmetric and doubly stochastic (Xiao, Boyd & Lall, "Distributed average consensus with
    time-varying Metropolis weights", 2006, equation 2).
    """
    return {peer: 1.0 / (1 + max(own_degree, degree)) for peer, degree in degrees.items()}


def uniform_row(own_degree: int, degrees: Mapping[Peer, int]) -> dict[Peer, float]:
    """Weights 1 / (1 + own degree): rows sum to 1, columns only on regular graphs."""
    return {peer: 1.0 / (1 + own_degree) for peer in degrees}


def push_row(own_degree: int, degrees: Mapping[Peer, int]) -> dict[Peer, float]:
    """Weights 1 / (1 + neighbour's out-degree): each peer splits its vector equally among itself
    and its receivers, so columns sum to 1 even in a directed graph (push-sum: Kempe, Dobra &
    Gehrke, FOCS 2003)."""
    return {peer: 1.0 / (1 + degree) for peer, degree in degrees.items()}


def mixing_matrix(graph: nx.Graph, rule: Rule) -> Matrix:
    """Build the mixing matrix W: float64 [n, n], rows and columns in the order of `graph.nodes`.

    The rule "explicit" reads the edge attribute `weight`. The diagonal makes each row sum to 1.
    Raises ValueError for an edge without a weight, and for an unknown rule.
    """
    import numpy as np

    matrix = np.zeros((len(graph), len(graph)))
    for row, column, weight in _entries(graph, rule):
        matrix[row, column] = weight
    np.fill_diagonal(matrix, 1.0 - matrix.sum(axis=1))
    return matrix


def spectral_gap(matrix: Matrix) -> float:
    """With a gap of 1 the peers agree after one round, and with a gap of 0 they never agree."""
    import numpy as np

    if len(matrix) < 2:
        return 1.0
    symmetric = np.allclose(matrix, matrix.T, rtol=0, atol=1e-12)
    values = np.linalg.eigvalsh(matrix) if symmetric else np.linalg.eigvals(matrix)
    return float(1.0 - np.sort(np.abs(values))[-2])


def period_gap(matrices: Sequence[Matrix]) -> float:
    """Compute the gap of an average round, for the matrices W₁ … W_T of a period:
    1 − ‖W_T ⋯ W₁ − J/n‖₂^(1/T). It is 1.0 if the period ends with the exact average.

    Over a long period, that norm may become tiny although the average is not exact. So the average
    counts as exact only if a single round shrinks the norm to rounding errors.
    """
    import numpy as np

    if not matrices or len(matrices[0]) < 2:
        return 1.0
    n = len(matrices[0])
    # After t rounds, `disagreement` is W_t ⋯ W₁ − J/n, scaled to the norm 1 so that it cannot
    # underflow. `log_scale` is the logarithm of the factor by which it was divided.
    disagreement = np.eye(n) - 1.0 / n
    log_scale = 0.0
    # If all columns sum to 1, mixing keeps the mean, so any mean in `disagreement` is a rounding
    # error. It is removed, because mixing would never reduce it.
    keeps_average = all(np.allclose(matrix.sum(axis=0), 1.0) for matrix in matrices)
    for matrix in matrices:
        before = np.linalg.norm(disagreement)
        disagreement = matrix @ disagreement
        if keeps_average:
            disagreement -= disagreement.mean(axis=0)
        after = np.linalg.norm(disagreement)
        if after < EXACT * before:
            return 1.0
        disagreement = disagreement / after
        log_scale = log_scale + math.log(after)
    log_norm = log_scale + math.log(np.linalg.norm(disagreement, 2))
    return float(1.0 - math.exp(log_norm / len(matrices)))


def estimated_gap(graph: nx.Graph, rule: Rule = "metropolis") -> float:
    """The spectral gap of a large graph without its dense matrix, with an error of about 1e-6.

    Lanczos iteration on W − J/n (ARPACK) from a fixed start vector, so equal graphs give equal
    estimates. Needs more than LANCZOS_VECTORS peers. Raises ValueError if W is not symmetric.
    """
    import numpy as np
    from scipy.sparse import csr_array, diags_array
    from scipy.sparse.linalg import LinearOperator, eigsh

    n = len(graph)
    entries = np.array([*_entries(graph, rule)]).reshape(-1, 3)  # [entries, (row, column, weight)]
    sparse = csr_array((entries[:, 2], entries[:, :2].T.astype(int)), shape=(n, n))
    if abs(sparse - sparse.T).max() > 1e-12:
        raise ValueError("the mixing matrix is not symmetric; use spectral_gap on the dense one")
    sparse += diags_array(1.0 - sparse.sum(axis=1))
    # Subtracting J/n removes the eigenvalue 1. So the largest remaining absolute value is |λ₂|.
    centred = LinearOperator((n, n), matvec=lambda x: sparse @ x - x.mean(), dtype=np.float64)
    (value,) = eigsh(
        centred,
        k=1,
        ncv=LANCZOS_VECTORS,
        tol=LANCZOS_TOLERANCE,
        v0=np.random.default_rng(0).standard_normal(n),
        return_eigenvectors=False,
    )
    return float(1.0 - abs(value))


def analyse(graph: nx.Graph, rule: Rule = "metropolis") -> Analysis:
    """All measures of one graph, with the spectral gap under one rule."""
    import networkx as nx

    in_degrees, _ = degrees(graph)
    counts = list(in_degrees.values())
    is_connected = nx.is_strongly_connected if graph.is_directed() else nx.is_connected
    connected = len(graph) > 0 and is_connected(graph)
    return Analysis(
        peers=len(graph),
        edges=graph.number_of_edges(),
        degree_min=min(counts, default=0),
        degree_max=max(counts, default=0),
        connected=connected,
        diameter=nx.diameter(graph) if connected and len(graph) <= MAX_DENSE else None,
        spectral_gap=_gap(graph, rule),
    )


def _gap(graph: nx.Graph, rule: Rule) -> float | None:
    if 0 < len(graph) <= MAX_DENSE:
        return spectral_gap(mixing_matrix(graph, rule))
    if not len(graph) or graph.is_directed() or rule == "uniform":
        return None
    return estimated_gap(graph, rule)


def degrees(graph: nx.Graph) -> tuple[dict[Any, int], dict[Any, int]]:
    """(in-degrees, out-degrees) by peer. In an undirected graph, the two are equal."""
    if graph.is_directed():
        return dict(graph.in_degree), dict(graph.out_degree)
    return dict(graph.degree), dict(graph.degree)


def _entries(graph: nx.Graph, rule: Rule) -> Iterator[tuple[int, int, float]]:
    """(row, column, weight) of every nonzero entry of W outside the diagonal."""
    indices = {node: index for index, node in enumerate(graph.nodes)}
    in_degrees, out_degrees = degrees(graph)
    senders_to = graph.predecessors if graph.is_directed() else graph.neighbors
    for node, row in indices.items():
        senders = {sender: out_degrees[sender] for sender in senders_to(node)}
        for sender, weight in _row(graph, rule, node, in_degrees[node], senders).items():
            yield row, indices[sender], weight


def _row(
    graph: nx.Graph, rule: Rule, node: Peer, own_degree: int, sender_degrees: Mapping[Peer, int]
) -> dict[Peer, float]:
    """Return the weight that `node` gives to each of its senders."""
    match rule:
        case "metropolis":
            return metropolis_row(own_degree, sender_degrees)
        case "uniform":
            return uniform_row(own_degree, sender_degrees)
        case "explicit":
            return {sender: _weight(graph, sender, node) for sender in sender_degrees}
    raise ValueError(f"unknown mixing rule {rule!r}; known: metropolis, uniform, explicit")


def _weight(graph: nx.Graph, source: Hashable, target: Hashable) -> float:
    weight = graph.edges[source, target].get("weight")
    if weight is None:
        raise ValueError(f"edge {source}-{target} has no weight; the explicit rule needs one")
    return float(weight)
