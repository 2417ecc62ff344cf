"""Table 1 withholds a count if the rule needs it, and only then.

The oracle knows nothing of how gossipd chooses. It has each site's true counts, takes every printed
count as a linear equation, and tries all sets of cells for a sum that follows from the equations.
"""

import itertools
from dataclasses import asdict

import numpy as np
import pytest
from scipy.linalg import null_space

from gossipd_study.report.codebook import with_codebook
from gossipd_study.report.table_one import table_one
from gossipd_study.statistics.computation import Group, run_together
from gossipd_study.statistics.rows import Rows, Variable
from gossipd_study.statistics.table_one import table_one as compute
from learner.job.columns import Column
from tests.study.statistics.site_tables import answer

LIMIT = 10
NAMES = ("east", "north", "south", "west")
BANDS = ("<50", "50-64", "65-79", "80+")
CHOSEN = ("fit", "restricted", "ambulatory", "bedbound")


def computed(values, counts):
    """Return Table 1 of one column, from `counts` [sites, values and missing, arms]."""
    sites = tuple("ABCDE"[: len(counts)])
    arms = tuple("wxyz"[: counts.shape[2]])
    computations = []
    for index, own in enumerate(counts):
        lines, arm = np.divmod(np.repeat(np.arange(own.size), own.ravel()), len(arms))
        lines = np.where(lines < len(values), lines, np.nan)
        variables = {
            "arm": Variable(Column("category", values=arms), arm.astype(float), arms),
            "x": Variable(Column("category", values=values), lines, values),
        }
        group = Group(sites, index, LIMIT)
        computations.append(compute(Rows(variables), ["x"], group, [], by="arm", is_grouped=False))
    first, *others = run_together(computations)
    assert all(other == first for other in others)
    return asdict(first)


def printed_rows(table):
    (block,) = table_one({"table_one": table, "least_records": LIMIT})
    return block.rows[1:]


def cells_of(shape, lines, group):
    """Mark the cells that a count of the table adds up. Group 0 is all rows."""
    cells = np.zeros(shape)
    cells[lines, slice(None) if group == 0 else group - 1] = 1
    return cells.ravel()


def breaks_rule(equations, counts):
    """Whether a reader, or a site that subtracts its own rows, can work out a small count."""
    free = null_space(np.array(equations))
    is_known = np.abs(free).sum(1) < 1e-9
    sets = np.array(list(itertools.product([0, 1], repeat=int((~is_known).sum()))), float)
    sets = sets[np.abs(sets @ free[~is_known]).sum(1) < 1e-9]
    parts = counts.reshape(len(counts), -1)
    for rest in (parts.sum(0), *(parts.sum(0) - parts)):
        sums = np.concatenate([rest[is_known], sets @ rest[~is_known]])
        if ((sums > 0) & (sums < LIMIT)).any():
            return True
    return False


def seeded_counts(seed):
    random = np.random.default_rng(seed)
    sites = 2 + seed % 3
    lines, arms = [(5, 2), (5, 3), (4, 3), (3, 4), (4, 4)][seed % 5]
    means = random.choice([0, 0.5, 3, 8, 14, 20, 20], (1, lines, 1)) * np.ones((sites, 1, arms))
    means *= random.choice([0, 0.3, 1, 1, 1, 1, 1, 1], means.shape)
    counts = random.poisson(means)
    counts[:, random.integers(lines - 1)] += LIMIT  # so each arm has enough patients with a value
    return (NAMES, BANDS, NAMES, CHOSEN)[seed % 4][: lines - 1], counts


def check_seed(seed):
    """Return how many withheld counts were found to be needed."""
    values, counts = seeded_counts(seed)
    table = computed(values, counts)
    (column,) = table["columns"]
    shape = counts.shape[1:]
    lines = [line["rows"] for line in column["counts"]] + [column["missing"]]
    printed = [(list(range(len(lines))), table["records"])]
    printed += [([index], line) for index, line in enumerate(lines)]
    for merged in column["merged"]:
        members = [values.index(value) for value in merged["values"]]
        printed.append((members + [len(values)] * merged["has_missing"], merged["rows"]))

    equations = []
    for members, line in printed:
        for group, count in enumerate(line):
            if count is not None:
                equations.append(cells_of(shape, members, group))
                assert count == equations[-1] @ counts.sum(0).ravel()
    assert not breaks_rule(equations, counts)

    needed = 0
    for index, line in enumerate(lines):
        # A line whose total is withheld is not divided, so only that total is in question.
        groups = [0] if line[0] is None else [at for at, count in enumerate(line) if count is None]
        for group in groups:
            assert breaks_rule([*equations, cells_of(shape, [index], group)], counts), (
                index,
                group,
            )
            needed += 1

    if values[0] not in NAMES:
        occupied = [value for at, value in enumerate(values) if counts[:, at].any()]
        for label, *_ in printed_rows(table):
            bands = [part for part in label.strip().split(" or ") if part in occupied]
            assert " ".join(bands) in " ".join(occupied)
    return needed


@pytest.mark.parametrize("first", range(0, 120, 30))
def test_each_withheld_count_would_break_the_rule_and_no_printed_one_does(first):
    assert sum(map(check_seed, range(first, first + 30))) > 60


def test_a_small_count_in_one_of_three_arms_leaves_another_arm_shown():
    own = [[40, 40, 40], [15, 12, 2], [0, 0, 0]]
    (column,) = computed(("no", "yes"), np.array([own, own]))["columns"]
    assert [line["rows"] for line in column["counts"]] == [
        [240, 80, None, None],
        [58, 30, None, None],
    ]


def test_the_youngest_and_the_oldest_each_share_a_line_with_their_neighbour():
    own = [[3, 20], [30, 30], [40, 40], [20, 4], [0, 0]]
    rows = printed_rows(computed(BANDS, np.array([own, own])))
    assert [row[:4] for row in rows[1:]] == [
        ["  <50 or 50-64", "166 (44.4)", "66 (35.5)", "100 (53.2)"],
        ["    <50", "46 (12.3)", "*", "*"],
        ["    50-64", "120 (32.1)", "*", "*"],
        ["  65-79 or 80+", "208 (55.6)", "120 (64.5)", "88 (46.8)"],
        ["    65-79", "160 (42.8)", "*", "*"],
        ["    80+", "48 (12.8)", "*", "*"],
    ]
    assert rows[0][-1] == "chi-squared test, counting merged values as one"


@pytest.mark.parametrize("is_stored_by_0_4", [False, True])
def test_all_percentages_of_a_column_have_one_kind_of_denominator(is_stored_by_0_4):
    counts = np.array([[[60, 60], [20, 20], [60, 40]], [[60, 60], [20, 20], [3, 40]]])
    table = computed(NAMES[:2], counts)
    if is_stored_by_0_4:
        del table["columns"][0]["merged"]
    heading, east, merged, *_ = printed_rows(table)
    assert heading[0] == "x, n (% of all records)"
    assert east[1:4] == ["240 (51.8)", "120 (53.8)", "120 (50.0)"]
    assert merged[:4] == ["  north or missing", "223 (48.2)", "103 (46.2)", "120 (50.0)"]


def test_a_merged_line_has_the_labels_of_its_values():
    own = [[3, 20], [30, 30], [40, 40], [0, 0]]
    table = computed(("1", "2", "3"), np.array([own, own]))
    columns = {"x": {"labels": {"1": "mild", "2": "moderate", "3": "severe"}}}
    rows = printed_rows(with_codebook({"table_one": table}, columns)["table_one"])
    labels = [row[0].strip() for row in rows[1:]]
    assert labels == ["mild or moderate", "mild", "moderate", "severe"]


def test_the_mean_of_an_arm_is_shown_beside_two_that_hide_each_other(tmp_path):
    rows = np.arange(240)
    data = {"site": rows // 120, "arm": np.array(["a", "b", "c"])[rows % 3], "ill": rows // 3 % 2}
    data |= {"age": rows % 37 + 40.0, "cost": 1e6 + rows % 11, "ward": np.full(240, "east")}
    data["age"][(data["arm"] == "c") & (rows > 130)] = np.nan
    arms = {"arm": {"kind": "category", "values": ["a", "b", "c"]}}
    result = answer(tmp_path, data, columns=arms, regression="none", table_one=True, compare="arm")
    age = result.table_one.columns[0]
    assert [summary is None for summary in age.summaries] == [False, False, True, True]
    assert age.summaries[1].median == np.median(data["age"][data["arm"] == "a"])
    assert age.p is None
