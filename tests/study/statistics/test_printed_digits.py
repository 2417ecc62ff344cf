"""Every digit of Table 1 and the curves is that of the pooled rows, or its figure is marked."""

import re
from dataclasses import asdict
from decimal import Decimal
from itertools import pairwise

import numpy as np
import pytest
from scipy import stats

from gossipd_study.report.document import Paragraph, Table
from gossipd_study.report.number_formats import ABOUT, WITHHELD, format_number
from gossipd_study.report.spreadsheet import as_csv
from gossipd_study.report.survival import survival_sections
from gossipd_study.report.table_one import table_one
from tests.study.statistics.site_tables import answer, cohort

NUMBER = re.compile(r"-?\d+(?:\.\d+)?(?:e[-+]\d+)?")


def check(text, *truths):
    """Assert that a cell has the right digits. Returns whether it claims to."""
    if ABOUT in text or text == WITHHELD:
        return False
    if text.startswith("<"):
        assert truths[0] < 0.001
        return True
    for number, truth in zip(NUMBER.findall(text), truths, strict=True):
        last_digit = 10.0 ** Decimal(number).as_tuple().exponent
        assert abs(float(number) - truth) <= 0.50001 * last_digit, (text, truths)
    return True


def seeded_study(folder, seed):
    """Vary the scale, the decimals, missing and extreme numbers, and the threshold."""
    pandas = pytest.importorskip("pandas")
    random = np.random.default_rng(seed)
    data = cohort((150, 120, 130))
    data["arm"] = random.choice(["a", "b"], 400)
    scale = 10.0 ** int(random.integers(-3, 6))
    data["cost"] = random.lognormal(1, 0.5, 400).round(random.choice([1, 2, 9])) * scale
    data["cost"][random.choice(400, random.choice([0, 1, 120]))] = np.nan
    data["age"][0] = random.choice([60, 60, 1e10])
    data["days"] = random.exponential(20, 400).round(random.choice([0, 1, 3, 9]))
    columns = {
        "arm": {"kind": "category", "values": ["a", "b"]},
        "cost": {"typical": 3 * scale, "spread": scale},
    }
    result = answer(
        folder,
        data,
        "cox",
        columns=columns,
        least=(10, 1, 5)[seed % 3],
        regression="none",
        table_one=True,
        curves=True,
        compare="arm",
        time_step=(0, 0, 0, 1)[seed % 4],
    )
    return pandas.DataFrame(data), asdict(result)


def check_table_one(frame, result):
    (table,) = table_one(result)
    groups = [frame, frame[frame.arm == "a"], frame[frame.arm == "b"]]
    for label, *cells, p, _ in table.rows[1:]:
        label = label.strip()
        if ", " in label:
            parts = [group[label.partition(",")[0]] for group in groups]
        if label.endswith("n (%)"):
            counts = frame.groupby(["ward", "arm"]).size().unstack()
            yield check(p, stats.chi2_contingency(counts).pvalue)
            continue
        if label.endswith("(SD)"):
            assert check(p, stats.ttest_ind(*parts[1:], equal_var=False, nan_policy="omit").pvalue)
        for cell, part in zip(cells, parts, strict=True):
            if label.endswith("(SD)"):
                yield check(cell, part.mean(), part.std())
            elif label.startswith("median"):
                yield check(cell, *part.quantile([0.5, 0.25, 0.75]))
            elif label == "missing":
                yield check(cell, part.isna().sum())
            else:
                has_value = part.isin(label.split(" or "))
                yield check(cell, has_value.sum(), 100 * has_value.mean())


def check_curves(frame, result):
    lifelines = pytest.importorskip("lifelines")
    (section,) = survival_sections(result)
    arms = dict(list(frame.groupby("arm")))
    fits = {
        arm: lifelines.KaplanMeierFitter().fit(rows.days, rows.ill) for arm, rows in arms.items()
    }
    for arm, time, at_risk, share in section.blocks[-1].blocks[0].rows:
        time = float(time)
        yield check(at_risk, (arms[arm].days >= time).sum())
        yield check(share, fits[arm].predict(time), *fits[arm].confidence_interval_.asof(time))
    (overview,) = (block for block in section.blocks if isinstance(block, Table))
    for arm, _, events, median in overview.rows:
        ends = lifelines.utils.median_survival_times(fits[arm].confidence_interval_).iloc[0]
        yield check(events, arms[arm].ill.sum())
        yield check(median, *filter(np.isfinite, [fits[arm].median_survival_time_, *ends]))
    texts = [block.text for block in section.blocks if isinstance(block, Paragraph)]
    (log_rank,) = (text for text in texts if text.startswith("Log-rank"))
    test = lifelines.statistics.multivariate_logrank_test(frame.days, frame.arm, frame.ill)
    yield check(log_rank, 1, test.test_statistic, test.p_value)


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("seed", range(24))
def test_printed_digits_are_those_of_the_libraries(tmp_path, seed):
    frame, result = seeded_study(tmp_path, seed)
    assert sum(check_table_one(frame, result)) >= 10
    assert sum(check_curves(frame, result)) >= 6


@pytest.mark.parametrize("version", [1, 2, 3])
def test_one_missing_cell_marks_the_rounded_mean_everywhere(tmp_path, version):
    data = cohort()
    data["age"] = np.append(np.random.default_rng(0).normal(3240, 600, 239).round(), np.nan)
    columns = {"age": {"typical": 3240, "spread": 600}}
    result = answer(
        tmp_path,
        data,
        columns=columns,
        regression="none",
        table_one=True,
        version=version,
    )
    assert result.table_one.columns[0].summaries[0].decimals == -1
    (table,) = table_one(asdict(result))
    assert f"≈{round(np.nanmean(data['age']), -1):.0f} (" in as_csv(table).decode()
    assert (ABOUT in table.rows[1][-2]) == (version == 1)


def test_a_long_estimate_is_not_filled_up_with_zeros():
    assert format_number(123456790000.0, precision=5) == "1.2345679e+11"


@pytest.mark.parametrize("least", [10, 1])
def test_a_curve_of_few_events_reaches_its_last_event(tmp_path, least):
    data = cohort((20, 20, 20))
    data["days"] = np.arange(60) * 6 + 5
    data["ill"] = (np.arange(60) % 4 == 1) * 1
    columns = {"days": {"predict": True, "typical": 180, "spread": 200}}
    result = answer(
        tmp_path, data, "cox", columns=columns, least=least, regression="none", curves=True
    )
    plot = survival_sections(asdict(result))[0].blocks[0]
    line = plot.lines["all"]
    assert line[-1][1] == pytest.approx(np.prod(1 - data["ill"] / np.arange(60, 0, -1)))
    drops = [(before[0], after[0]) for before, after in pairwise(line) if after[1] < before[1]]
    exact = [(time, time) for time in data["days"][data["ill"] == 1]]
    assert drops == (exact if least == 1 else [(0, 350)])
    assert ("Coarsened" in plot.note) == (least > 1)
