"""Trials with few clusters and no effect are significant about as often as they should be."""

import numpy as np
import pytest

from gossipd_study.statistics.computation import Group, run_together
from gossipd_study.statistics.figures import NORMAL_95
from gossipd_study.statistics.regression import regression
from gossipd_study.statistics.regression_checks import check_regression
from gossipd_study.statistics.rows import Rows, Variable
from learner.job.analysis import Analysis
from learner.job.reading import job_from_table
from tests.study.statistics.site_tables import OUTCOMES

SITES = ("A", "B", "C")
TRIALS = 400
CLUSTER = np.repeat(np.arange(12), 15)


def null_trial(seed, analysis):
    random = np.random.default_rng(seed)
    levels = random.normal(0, 0.7, 12)[CLUSTER]
    data = {
        "treated": CLUSTER % 2,
        "level": random.normal(levels),
        "ill": random.logistic(levels) > 0,
        "days": random.exponential(20 * np.exp(-levels)),
    }
    variables = {
        name: Variable(column, data[name].astype(float), column.classes)
        for name, column in analysis.columns.items()
    }
    return Rows(variables, CLUSTER)


def first_term(rows, analysis, site):
    group = Group(SITES, site, least_records=0)
    checked = yield from check_regression(rows.only(site == CLUSTER // 4), analysis, group)
    terms, _, _ = yield from regression(checked, analysis, group, [])
    return terms[0]


@pytest.mark.parametrize("kind", ["linear", "logistic", "cox"])
def test_about_one_null_trial_in_twenty_is_significant(kind):
    table = {
        "study": {"sites": list(SITES)},
        "data": {"columns": {"treated": {"kind": "yes/no"}} | OUTCOMES[kind]},
        "statistics": {"regression": kind},
    }
    analysis = Analysis.of(job_from_table(table, source="the job"))
    significant = 0
    if_normal = 0
    for seed in range(TRIALS):
        rows = null_trial(seed, analysis)
        term, *_ = run_together([first_term(rows, analysis, site) for site in range(len(SITES))])
        significant += term.p < 0.05
        if_normal += (
            abs(term.estimate) > NORMAL_95 * term.standard_error / term.variance_factor**0.5
        )
    print(f"{kind}: {significant} of {TRIALS}; with the normal distribution {if_normal}")
    assert 12 <= significant <= 29 < if_normal  # 95 % of binomial counts lie within these
