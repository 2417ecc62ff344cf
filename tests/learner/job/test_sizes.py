"""What sites tell of their records, and the mixing weights that follow."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from learner.job import sizes
from learner.job.reading import job_from_table
from learner.schema import SchemaError

pytestmark = pytest.mark.quick


def job_of(name="qg-dsgdm", weighting="samples", **table):
    return job_from_table({"algorithm": {"name": name, "weighting": weighting}, **table}, source="")


def test_only_a_job_that_weighs_records_tells_their_exact_number():
    assert sizes.announced(job_of(), 3000) == 3000
    assert sizes.announced(job_of(weighting="equal"), 3000) == 4096
    assert not sizes.are_announced(job_of(weighting="equal"))
    assert sizes.are_announced(job_of(weighting="equal", optimizer={"penalty": 10.0}))
    private = {"optimizer": {"penalty": 10.0}, "privacy": {"mechanism": "records"}}
    assert not sizes.are_announced(job_of(weighting="equal", **private))
    assert not sizes.are_announced(job_of("sgp"))  # its masses do it, as in earlier releases


@pytest.mark.parametrize(
    ("liars", "claims", "counted"),
    [
        (0, [10**9, 300, 200, 60], [10**9, 300, 200, 60]),
        (1, [10**9, 300, 200, 60], [300, 300, 200, 60]),
        (2, [10**9, 10**9, 300, 200, 60], [300, 300, 300, 200, 60]),
        (1, [10**9, 10**9, 100, 100, 100], [400, 400, 100, 100, 100]),
        (3, [10**9, 50], [50, 50]),
    ],
)
def test_a_robust_rule_bounds_the_claims(liars, claims, counted):
    found = sizes.counted(job_of(robust={"liars": liars}), dict(enumerate(claims)))
    assert [*found.values()] == counted


@settings(max_examples=40, derandomize=True, deadline=None)
@given(
    st.lists(st.integers(1, sizes.MAX_RECORDS), min_size=5, max_size=5),
    st.sets(st.frozensets(st.integers(0, 4), min_size=2, max_size=2)),
    st.sampled_from([None, 0.1, 0.25]),
)
def test_on_any_graph_both_ends_of_an_edge_move_as_many_records(records, edges, weight):
    rows = [{j: weight for j in range(5) if {i, j} in edges} for i in range(5)]
    known = [{j: records[j] for j in row} for row in rows]
    around = [*map(sizes.records_around, records, known, rows)]
    found = [
        sizes.weights_by_records(records[i], known[i], row, {j: around[j] for j in row})
        for i, row in enumerate(rows)
    ]
    for i, j in edges:
        assert records[i] * found[i][j] == pytest.approx(records[j] * found[j][i])
    assert all(sum(row.values()) <= 1 + 1e-12 for row in found)


def test_a_partner_cannot_raise_its_weight_by_what_it_announces():
    found = sizes.weights_by_records(300, {"a": 100, "b": 100}, {}, {"a": 0.0, "b": 1000.0})
    assert found == {"a": 0.2, "b": 0.1}


@pytest.mark.parametrize(
    ("table", "reason"),
    [
        ({"name": "gossip-learning"}, "by age"),
        ({"gossip": {"topology": "exponential"}}, "one-way edges"),
        ({"gossip": {"topology": "static", "edges": ["a -> b", "b -> a"]}}, "one-way edges"),
        ({"gossip": {"mixing": "uniform"}}, "many partners"),
        ({"robust": {"liars": 1, "rule": "median"}}, "has no weights"),
        ({"privacy": {"mechanism": "records"}}, "how many there are"),
    ],
)
def test_where_records_cannot_count_the_same_the_job_is_refused(table, reason):
    with pytest.raises(SchemaError, match=reason) as refused:
        job_of(**table)
    assert 'algorithm.weighting = "equal"' in str(refused.value)
