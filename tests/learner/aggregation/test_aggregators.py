"""ByzFL's aggregators compared with their formulas, and their behaviour on unusual inputs."""

import itertools
import math

import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st

from learner.aggregation import order, selecting
from learner.aggregation.byzfl import RULES
from learner.aggregation.preaggregators import ARC, NNM, Bucketing
from learner.errors import LearnerError
from learner.job.byzantine.aggregators import AGGREGATORS

N, F, D = 9, 2, 23


def built(name, f=F):
    fields = RULES[name].__dataclass_fields__
    return RULES[name](**({"f": f} if "f" in fields else {}))


def vectors(n=N, d=D, seed=0):
    return torch.randn(n, d, generator=torch.Generator().manual_seed(seed)) + 1


def subset_mean(x, cost, f):
    best = min(itertools.combinations(range(len(x)), len(x) - f), key=cost)  # the first of equals
    return x[list(best)].mean(0)


def diameter(x, chosen):
    return max(
        (float((x[i] - x[j]).norm()) for i, j in itertools.combinations(chosen, 2)), default=0
    )


def spread(x, chosen):
    part = x[list(chosen)] - x[list(chosen)].mean(0)
    return float(torch.linalg.matrix_norm(part, 2)) ** 2


def krum_scores(x, f):
    distances = torch.stack([(x - row).square().sum(1) for row in x])
    return distances.sort(1).values[:, : len(x) - f].sum(1)


def nearest_mean(x, centre, f):
    return x[(x - centre).norm(dim=1).argsort()[: len(x) - f]].mean(0)


def meamed(x, f):
    ordered = x.sort(0).values
    median = (ordered[(len(x) - 1) // 2] + ordered[len(x) // 2]) / 2
    order = (x - median).abs().argsort(0)[: len(x) - f]
    return x.gather(0, order).mean(0)


def weiszfeld(x, nu=0.1, steps=3):
    y = torch.zeros_like(x[0])
    for _ in range(steps):
        weights = 1 / (x - y).norm(dim=1).clamp(min=nu)
        y = weights @ x / weights.sum()
    return y


def centered_clipping(x, tau=100.0):
    return (x * (tau / x.norm(dim=1)).clamp(max=1)[:, None]).mean(0)


def caf(x, f):
    """With the covariance matrix written out."""
    generator = torch.Generator().manual_seed(0)
    trust, found = torch.ones(len(x), dtype=x.dtype), []
    while trust.sum() > len(x) - 2 * f:
        weights = trust / trust.sum()
        mean = weights @ x
        covariance = (weights[:, None] * (x - mean)).T @ (x - mean)
        start = torch.randn(x.shape[1], generator=generator).double()
        step = covariance @ (start / start.norm())
        found.append((float(step.norm()), mean))
        along = ((x - mean) @ step).square()
        trust = trust * (1 - along / along.max())
    return min(found, key=lambda pair: pair[0])[1]


def arc(x, f):
    norms = x.norm(dim=1)
    cut = 2 * f * (len(x) - f) // len(x)
    limit = norms.sort(descending=True).values[cut]
    return x * (limit / norms).clamp(max=1)[:, None]


FORMULAS = {
    "Average": lambda x, f: x.mean(0),
    "Median": lambda x, f: x.quantile(0.5, dim=0),
    "TrMean": lambda x, f: x.sort(0).values[f : len(x) - f].mean(0),
    "GeometricMedian": lambda x, f: weiszfeld(x),
    "Krum": lambda x, f: x[krum_scores(x, f).argmin()],
    "MultiKrum": lambda x, f: x[krum_scores(x, f).argsort()[: len(x) - f]].mean(0),
    "CenteredClipping": lambda x, f: centered_clipping(x),
    "MDA": lambda x, f: subset_mean(x, lambda chosen: diameter(x, chosen), f),
    "MoNNA": lambda x, f: nearest_mean(x, x[0], f),
    "Meamed": meamed,
    "CAF": caf,
    "SMEA": lambda x, f: subset_mean(x, lambda chosen: spread(x, chosen), f),
    "NNM": lambda x, f: torch.stack([nearest_mean(x, row, f) for row in x]),
    "Bucketing": lambda x, f: x[torch.randperm(len(x), generator=torch.Generator().manual_seed(0))],
    "Clipping": lambda x, f: x * (2 / x.norm(dim=1)).clamp(max=1)[:, None],
    "ARC": arc,
}


@pytest.mark.parametrize("small_chunks", [False, True])
@pytest.mark.parametrize(("n", "f"), [(9, 2), (8, 3), (11, 4), (5, 1)])
@pytest.mark.parametrize("name", RULES)
def test_an_aggregator_equals_its_formula(name, n, f, small_chunks, monkeypatch):
    if small_chunks:
        monkeypatch.setattr("learner.aggregation.distances.CHUNK_COLUMNS", 4)
        monkeypatch.setattr(order, "CHUNK_COLUMNS", 4)
    rows = vectors(n, seed=n)
    expected = FORMULAS[name](rows.double(), f).float()
    torch.testing.assert_close(built(name, f)(rows), expected, rtol=1e-5, atol=1e-5)


@pytest.mark.parametrize("name", RULES)
def test_an_aggregator_changes_no_input_and_has_no_state(name):
    rows, rule = vectors() * 50, built(name)
    before = rows.clone()
    first = rule(rows)
    assert torch.equal(rule(rows), first)
    assert torch.equal(rows, before)
    first.zero_()
    assert torch.equal(rows, before)
    state = torch.random.get_rng_state()
    rule(rows)
    assert torch.equal(torch.random.get_rng_state(), state)


@pytest.mark.parametrize("size", [1e30, 3e38])
@pytest.mark.parametrize("name", RULES)
def test_huge_rows_give_finite_results(name, size):
    rows = vectors()
    rows[0], rows[1] = size, -size
    assert bool(torch.isfinite(built(name)(rows)).all())


@pytest.mark.parametrize("at", [(0, 1), (3, 8), (7, 8)])
@pytest.mark.parametrize(
    "name",
    ["Median", "TrMean", "Krum", "MultiKrum", "MDA", "Meamed", "CAF", "SMEA", "GeometricMedian"],
)
def test_huge_rows_hardly_move_the_result(name, at):
    rows = vectors()
    honest = [row for row in range(N) if row not in at]
    rows[at[0]], rows[at[1]] = 1e30, -1e25
    answer = built(name)(rows)
    assert float((answer - rows[honest].mean(0)).norm()) < 2 * float(rows[honest].std(0).norm())


@pytest.mark.parametrize("name", RULES)
def test_equal_vectors_give_that_vector(name):
    rows = vectors(1).expand(N, D)
    answer = built(name)(rows)
    expected = rows[0] if answer.dim() == 1 else rows
    if name == "Clipping":
        expected = rows * 2 / rows[0].norm()
    torch.testing.assert_close(answer, expected, rtol=1e-6, atol=1e-6)


@pytest.mark.parametrize("name", sorted(set(AGGREGATORS) - {"MoNNA", "MDA"}))  # MDA's ties
@settings(max_examples=10, deadline=None)
@given(order=st.permutations(range(N)))
def test_the_order_of_the_vectors_does_not_matter(name, order):
    rows = vectors()
    torch.testing.assert_close(
        built(name)(rows[list(order)]), built(name)(rows), rtol=1e-5, atol=1e-5
    )


@settings(max_examples=60, deadline=None)
@given(n=st.integers(1, 9), f=st.integers(0, 4), seed=st.integers(0, 10**6), points=st.booleans())
def test_mda_finds_the_lexicographically_first_subset_of_least_diameter(n, f, seed, points):
    f = min(f, (n - 1) // 2)
    generator = torch.Generator().manual_seed(seed)
    # Few whole numbers make many equal distances.
    rows = torch.randint(0, 4 if points else 10**6, (n, 2), generator=generator).float()
    expected = subset_mean(rows, lambda chosen: diameter(rows.double(), chosen), f)
    torch.testing.assert_close(selecting.MDA(f)(rows), expected)


@settings(max_examples=40, deadline=None)
@given(n=st.integers(1, 9), f=st.integers(0, 4), seed=st.integers(0, 10**6))
def test_smea_finds_the_least_spread(n, f, seed):
    f = min(f, (n - 1) // 2)
    rows = torch.randn(n, 3, generator=torch.Generator().manual_seed(seed))
    rows[:f] += 3
    expected = subset_mean(rows.double(), lambda chosen: spread(rows.double(), chosen), f)
    torch.testing.assert_close(selecting.SMEA(f)(rows), expected.float())


def test_mda_does_not_enumerate_all_subsets():
    rows = vectors(50, 40)
    rows[36:] += 5  # 14 of 50: 9e11 subsets
    torch.testing.assert_close(selecting.MDA(14)(rows), rows[:36].mean(0), rtol=1e-4, atol=1e-4)


@pytest.mark.parametrize("spread_over", [1e-3, 1e-6])
def test_small_differences_between_large_vectors_are_not_lost_in_rounding(spread_over):
    """Peers near consensus have such models; the first row is an outlier."""
    base = torch.randn(1, 400, generator=torch.Generator().manual_seed(4)).double()
    noise = torch.randn(8, 400, generator=torch.Generator().manual_seed(5)).double()
    rows = (base + spread_over * noise * torch.arange(1, 9)[:, None]).float()
    rows = torch.cat([torch.full((1, 400), 1e12), rows])
    assert torch.equal(selecting.Krum(2)(rows), rows[krum_scores(rows.double(), 2).argmin()])


def test_centered_clipping_starts_at_m():
    rows, start = vectors(), torch.full((D,), 2.0)
    differences = rows - start
    clipped = differences * (3.0 / differences.norm(dim=1)).clamp(max=1)[:, None]
    answer = RULES["CenteredClipping"](m=start, tau=3.0)(rows)
    torch.testing.assert_close(answer, start + clipped.mean(0))
    with pytest.raises(LearnerError, match="as long as the vectors"):
        RULES["CenteredClipping"](m=start[1:])(rows)


def test_buckets_depend_on_the_round():
    rows, rule = vectors(), Bucketing(4, seed=5)
    assert rule(rows).shape == (3, D)
    assert torch.equal(rule(rows, round=3), rule(rows, round=3))
    assert not torch.equal(rule(rows, round=3), rule(rows, round=4))
    torch.testing.assert_close(
        (rule(rows, round=7) * torch.tensor([4.0, 4, 1])[:, None]).sum(0), rows.sum(0)
    )


def test_monna_trusts_the_vector_with_this_index():
    rows = vectors()
    torch.testing.assert_close(selecting.MoNNA(2, idx=4)(rows), nearest_mean(rows, rows[4], 2))
    with pytest.raises(LearnerError, match="idx = 9 must be below"):
        selecting.MoNNA(2, idx=9)(rows)


WITH_MAJORITY = ["TrMean", "Krum", "MultiKrum", "MDA", "MoNNA", "Meamed", "CAF", "SMEA"]


@pytest.mark.parametrize("name", WITH_MAJORITY)
def test_an_f_of_half_of_the_vectors_is_refused(name):
    with pytest.raises(LearnerError, match=r"f = 3 of 6.*at least 7 vectors, or f ≤ 2") as caught:
        built(name, 3)(vectors(6))
    assert caught.value.kind == "job"
    built(name, 3)(vectors(7))


@pytest.mark.parametrize(("rule", "n"), [(NNM(5), 5), (ARC(6), 5)])
def test_pre_aggregators_refuse_too_large_an_f(rule, n):
    with pytest.raises(LearnerError, match="f = ") as caught:
        rule(vectors(n))
    assert caught.value.kind == "job"


@pytest.mark.parametrize(("rule", "f", "n"), [(selecting.SMEA, 14, 30), (selecting.MDA, 17, 100)])
def test_sizes_that_take_too_long_are_refused(rule, f, n):
    with pytest.raises(LearnerError, match="MultiKrum") as caught:
        rule(f)(torch.zeros(n, 1))
    assert caught.value.kind == "job"


@pytest.mark.parametrize(
    ("name", "parameters"),
    [
        ("TrMean", {"f": -1}), ("Krum", {"f": 1.0}), ("MDA", {"f": True}), ("MoNNA", {"idx": -1}),
        ("GeometricMedian", {"nu": -0.1}), ("GeometricMedian", {"T": -1}), ("SMEA", {"f": "2"}),
        ("GeometricMedian", {"nu": math.nan}), ("CenteredClipping", {"L": -1}),
        ("CenteredClipping", {"tau": -1.0}),
        ("CenteredClipping", {"m": torch.tensor([math.nan])}), ("CAF", {"seed": -1}),
        ("Bucketing", {"s": 0}), ("Clipping", {"c": -1.0}), ("Clipping", {"c": math.inf}),
        ("ARC", {"f": -1}), ("NNM", {"f": -1}), ("Meamed", {"f": -1}), ("MultiKrum", {"f": None}),
    ],
)  # fmt: skip
def test_invalid_parameters_are_refused(name, parameters):
    with pytest.raises(LearnerError, match=name) as caught:
        RULES[name](**parameters)
    assert caught.value.kind == "job"


def test_geometric_median_without_smoothing_is_finite_at_a_data_point():
    rows = torch.zeros(5, 3)
    rows[4] = 1
    assert RULES["GeometricMedian"](nu=0.0, T=4)(rows).tolist() == [0, 0, 0]
