"""The printed results say what each figure rests on, and name each thing in one way."""

import numpy as np

from gossipd_study.answer.in_short import of_study
from gossipd_study.report.number_formats import format_count, format_interval, format_number
from gossipd_study.report.sources import inputs
from gossipd_study.report.spreadsheet import as_csv
from gossipd_study.report.survival import survival_sections
from gossipd_study.report.table_one import table_one
from tests.study.statistics.site_tables import answer, cohort
from tests.study.statistics.test_trials import as_json, compared, text_of, trial


def test_an_end_of_a_ratio_shows_its_side_of_one():
    assert format_interval(0.986, 0.9722, 1.00004, 3, is_ratio=True).endswith("to 1.00004)")
    assert "(0.999996 to" in format_interval(1.2, 0.999996, 1.44, 3, is_ratio=True)


def test_halves_are_rounded_away_from_zero():
    assert [format_number(value, 10) for value in (14.5, -14.5, 14.49)] == ["15", "-15", "14"]
    assert format_count(1, 16) == "1 (6.3)"


def test_a_column_outside_the_regression_is_named():
    settings = {
        "data": {"columns": {"age": {}, "meal": {}, "arm": {}}},
        "statistics": {"only": True, "regression": "cox", "terms": ["age"], "compare": "arm"},
    }
    assert inputs(settings, has_table_one=True)[0].text.endswith("Only in Table 1: meal.")
    assert "Table 1" not in inputs(settings, has_table_one=False)[0].text


def test_the_regression_and_the_curves_each_state_their_records(tmp_path):
    data = trial()
    data["age"][::8] = np.nan
    result = compared(tmp_path, data, "cox", table_one=True, curves=True)
    stored = as_json(result)
    text = text_of(result)
    assert "30 (12.5 %) are left out for missing values." in text
    assert "Limits ------ The regression shows associations" in text

    assert "95 % confidence interval" in of_study(stored).sentences[0]
    assert of_study(stored).sentences[2] == "The regression rests on 210 of 240 records at 3 sites."
    assert table_one(stored)[0].head[2:4] == ["arm: placebo", "arm: drug"]
    assert list(survival_sections(stored)[0].blocks[0].lines) == ["placebo", "drug"]

    stored["regression_fit"] = None
    log_rank = of_study(stored).sentences[1]
    assert log_rank.startswith("In 240 records")
    assert log_rank.endswith(f"p = {result.curves.log_rank_within_sites.p:#.2g}).")
    stored["curves"]["curves"][0]["records"] = None  # the sum would tell it
    assert of_study(stored).sentences[1].startswith("Without adjustment, the survival curves")


def test_records_without_time_at_risk_are_not_called_missing(tmp_path):
    data = trial()
    data["years"] = np.where(np.arange(240) % 8, 2.0, 0.0)
    columns = {"years": {"typical": 2, "spread": 1}}
    result = compared(tmp_path, data, "poisson", columns, exposure="years")
    assert "are left out for missing values or having no time at risk." in text_of(result)


def test_table_one_names_the_event_and_its_csv_keeps_the_heading(tmp_path):
    stored = as_json(answer(tmp_path, cohort(), "cox", table_one=True))
    stored["regression_fit"]["event"] = "ill=dead"
    (table,) = table_one(stored)
    assert table.head[2:4] == ["ill: censored", "ill: death"]
    assert b"ill: censored,ill: event" in as_csv(table)
