"""Questions that need more than one column: shared codes, units, and unfilled forms."""

import csv

import numpy
import pytest

from cli.gossipd import main
from gossipd.inputs.columns import plain
from gossipd.inputs.preparation import SUBHEADINGS
from gossipd_study.drafts.cell_doubts import table_questions
from gossipd_study.drafts.column_draft import job_columns
from gossipd_study.drafts.columns import apply_own_settings, drafted_columns
from gossipd_study.drafts.report import OPEN_QUESTIONS
from gossipd_study.drafts.table_report import compare, describe
from learner.data.tables import qualifiers
from learner.data.tables.files.reading import read
from learner.data.tables.matching import fit
from learner.data.tables.qualifiers import Headings, measurements_of
from learner.job.columns import OwnTable

ROWS = 120
RANDOM = numpy.random.default_rng(0)
AGES = RANDOM.integers(40, 70, ROWS)
WALKS = RANDOM.integers(0, 8, ROWS)
DIED = RANDOM.choice(["yes", "no"], ROWS)
GLUCOSE = RANDOM.integers(8, 24, ROWS) * 9
IS_ODD = numpy.arange(ROWS) % 5 == 0
MIXED = numpy.where(IS_ODD, GLUCOSE / 18, GLUCOSE)
UNITS = numpy.where(IS_ODD, "mmol/L", "mg/dL")


@pytest.fixture
def table(tmp_path):
    def write(**columns):
        columns = {"age": AGES, **columns, "died": DIED}
        with (tmp_path / "t.csv").open("w", newline="", encoding="utf-8") as file:
            csv.writer(file).writerows([columns, *zip(*columns.values(), strict=True)])
        return read(str(tmp_path / "t.csv"))

    return write


def found(table, **settings):
    """Return a founder's columns and questions."""
    own = OwnTable(**settings)
    drafts = drafted_columns(table, ["died"], "", own, least=10)
    questions = table_questions(drafts, apply_own_settings(table, own), own)
    questions += [drafted.why for drafted in drafts.values() if drafted.doubts_cells]
    return job_columns(drafts), [str(question) for question in questions]


def coded(values, code):
    return numpy.where(IS_ODD, code, values)


def test_a_code_is_asked_about_once_and_may_have_exceptions(table):
    job, _ = found(table(walks=WALKS, frost=AGES[::-1] - 50))
    cohort = table(age=coded(AGES, -1), walks=coded(WALKS, -1), frost=AGES[::-1] - 50)
    (question,) = found(cohort)[1]
    assert "--missing age=-1 --missing frost=-1 --missing walks=-1" in question
    assert compare(cohort.copy(), "t", job, OwnTable()).lines()[-2:] == [
        OPEN_QUESTIONS,
        f"  1. {question}",
    ]
    (question,) = found(cohort, missing={"age": [-1]})[1]
    assert "give --missing frost=-1 --missing walks=-1" in question
    assert not found(cohort, missing={"age": [-1], "walks": [-1]}, values={"frost": {"-1": -1}})[1]


@pytest.mark.parametrize(
    ("numbers", "is_asked"), [(range(-2, 6), True), (range(-2, 3), False), (range(-8, 14), False)]
)
def test_a_negative_number_beside_a_code_is_asked_about_too(table, numbers, is_asked):
    cohort = table(age=coded(AGES, -1), kids=numpy.resize(numbers, ROWS))
    assert ("--missing kids=-2" in str(found(cohort)[1])) == is_asked
    answered = found(cohort, missing={"age": [-1]}, values={"kids": {"-1": -1}})
    assert not answered[1]


def test_a_count_is_asked_about_a_code_that_remains(table):
    cohort = table(kids=numpy.resize(range(-2, 6), ROWS))
    assert "--missing kids=-2" in str(found(cohort, missing={"kids": [-1]})[1])


@pytest.mark.parametrize(("code", "other"), [(0, WALKS), (99, AGES + 45), (99, AGES + 30)])
def test_an_ordinary_value_is_no_code_because_of_another_column(table, code, other):
    assert code in other
    (question,) = found(table(age=coded(AGES, code), other=other))[1]
    assert "other=" not in question


@pytest.mark.parametrize(
    ("value", "unit", "cells"),
    [
        ("glucose", "glucose_unit", UNITS),
        ("valuenum", "valueuom", UNITS),
        ("LBSTRESN", "LBSTRESU", UNITS),
        ("glucose_v1", "glucose_unit_v1", UNITS),
        ("glucose_v1", "glucose_unit_v1", numpy.where(IS_ODD, 2, 1)),
        ("sugar", "unit_sugar", UNITS),
        ("glucose", "measured in", UNITS),
        ("glucose", "glucose_unit", numpy.where(IS_ODD, 2, 1)),
    ],
)
def test_a_second_unit_is_converted_only_after_the_answer(table, value, unit, cells):
    lab = table(**{value: MIXED, unit: cells})
    other, usual = map(str, cells[:2])
    job, questions = found(lab)
    assert f"{unit}:{other}=FACTOR x {usual}" in questions[0]
    assert (fit(lab.copy(), job).values[value] == MIXED).all()
    assert "FACTOR" not in str(found(lab, values={unit: {other: other}})[1])
    assert fit(lab.copy(), job, OwnTable(values={unit: {"18": other}})).qualifier_doubts

    answer = {unit: {f"18 x {usual}": other}}
    job, questions = found(lab, values=answer)
    fitted = fit(lab, job, OwnTable(values=answer))
    assert questions == fitted.problems == []
    assert (fitted.values[value] == GLUCOSE).all()


@pytest.mark.parametrize(
    "answer",
    [
        {"mg/dL": "(no unit)", "18 x mg/dL": "mmol/L"},
        {"18 x mg/dL": "mmol/L", f"{1 / 18} x mmol/L": "(no unit)"},
    ],
)
def test_measured_rows_without_a_unit_are_asked_about(table, answer):
    lab = table(glucose=MIXED, glucose_unit=numpy.where(IS_ODD, "mmol/L", ""))
    job, (question,) = found(lab)
    assert "glucose_unit:(no unit)=FACTOR x mmol/L" in question
    assert job["glucose"].unit == ""
    kept = OwnTable(values={"glucose_unit": {"(no unit)": "(no unit)"}})
    job, questions = found(lab, values=kept.values)
    assert questions == fit(lab.copy(), job, kept).problems == []

    job, questions = found(lab, values={"glucose_unit": answer})
    fitted = fit(lab, job, OwnTable(values={"glucose_unit": answer}))
    assert questions == fitted.problems == []
    assert job["glucose"].unit == "mg/dL"
    assert fitted.values["glucose"] == pytest.approx(GLUCOSE)


def test_a_row_without_a_measurement_needs_no_unit(table):
    lab = table(glucose=numpy.where(IS_ODD, "", GLUCOSE), unit=numpy.where(IS_ODD, "", "mg/dL"))
    job, questions = found(lab)
    assert (job["glucose"].unit, questions) == ("mg/dL", [])


def test_a_site_with_one_other_unit_is_asked(table):
    job, questions = found(table(glucose=GLUCOSE, unit=["mg/dL"] * ROWS))
    assert (job["glucose"].unit, questions) == ("mg/dL", [])
    assert job["unit"].kind == "left out"
    lab = table(glucose=["<2", *GLUCOSE[1:] / 18], unit=["mmol/L"] * ROWS)
    assert "FACTOR x mg/dL" in str(compare(lab.copy(), "t", job, OwnTable()).lines())
    assert not fit(lab.copy(), job, OwnTable(factors={"glucose": 18})).qualifier_doubts
    fitted = fit(lab, job, OwnTable(values={"unit": {"18 x mg/dL": "mmol/L"}}))
    assert fitted.values["glucose"].tolist() == [36, *GLUCOSE[1:]]


@pytest.mark.parametrize(
    ("heading", "cells"),
    [
        ("sex", "MF"),
        ("unit", "AB"),
        ("unit", "CF"),
        ("care_unit", ["ICU", "CCU"]),
        ("age_units", "12"),
        ("snp", ["A/G", "G/G"]),
    ],
)
def test_what_only_looks_like_units_raises_no_question(table, heading, cells):
    assert not found(table(**{heading: numpy.where(IS_ODD, *cells)}))[1]


def test_a_stored_word_like_a_multiple_converts_nothing(table):
    ward = table(dosing=numpy.where(IS_ODD, "bid", "once"))
    own = OwnTable(values={"dosing": {"2 x daily": "bid"}})
    assert (fit(ward.copy(), found(ward)[0], own).values["age"] == AGES).all()


@pytest.mark.parametrize(
    ("box", "status", "answers", "states"),
    [
        ("pain___1", "pain_complete", "10", "02"),
        ("Pain (choice=Head)", "Complete?", ["Checked", "Unchecked"], ["Incomplete", "Complete"]),
    ],
)
def test_the_boxes_of_an_unfilled_form_are_unknown_after_the_answer(
    table, box, status, answers, states
):
    is_ticked = WALKS > 4
    form = {box: numpy.where(is_ticked, *answers), status: numpy.where(IS_ODD, *states)}
    export = table(race___1=AGES % 2, intake_complete=[2] * ROWS, **form)
    job, (question,) = found(export)
    assert f"{status}:{states[0]}=boxes unknown" in question
    assert not fit(export.copy(), job).missing
    fitted = fit(export, job, OwnTable(values={status: {"boxes unknown": states[0]}}))
    assert fitted.problems == fitted.qualifier_doubts == []
    assert fitted.missing == {box: (IS_ODD & ~is_ticked).sum()}


@pytest.mark.parametrize("between", ["flag", "range_high", "method"])
def test_a_unit_belongs_to_the_measurement_before_its_annotations(table, between):
    lab = table(glucose=MIXED, **{between: AGES[::-1]}, unit=UNITS)
    job, questions = found(lab)
    assert "COLUMN_unit" in questions[0]
    fitted = fit(lab, job, OwnTable(values={"unit": {"18 x mg/dL": "mmol/L"}}))
    assert (fitted.values["glucose"] == GLUCOSE).all()


def test_a_bare_unit_between_two_measurements_is_given_to_neither(table):
    job, _ = found(table(unit=["mg/dL"] * ROWS, glucose=GLUCOSE))
    assert job["age"].unit == job["glucose"].unit == ""


@pytest.mark.parametrize(
    ("headings", "measurements"),
    [
        ("glucose unit result", "glucose"),
        ("weight unit systolic diastolic", "weight"),
        ("result weight unit num", "weight"),
        ("weight systolic diastolic unit", "systolic diastolic"),
        ("test result flag unit", "result"),
        ("test unit value", "value"),
        ("weight_v1 weight_v2 height_v1 weight_unit_v1", "weight_v1"),
        ("systolic weight unit_systolic", "systolic"),
        ("bp_dia age BP_sys weight bp_unit", "bp_dia BP_sys"),
        ("LBSTRESC LBSTRESN LBORRES LBSTRES_unit", "LBSTRESC LBSTRESN"),
    ],
)
def test_which_columns_a_unit_belongs_to(headings, measurements):
    (unit,) = [heading for heading in headings.split() if "unit" in heading]
    assert measurements_of(unit, Headings(headings.split())) == measurements.split()


def test_two_scales_of_temperature_are_asked_about_without_a_factor(table):
    celsius = 36 + WALKS / 2
    ward = table(
        body_temperature=numpy.where(IS_ODD, celsius * 1.8 + 32, celsius),
        temp_unit=numpy.where(IS_ODD, "F", "C"),
    )
    question = found(ward)[1][0]
    assert "body_temperature has numbers in the unit F" in question
    assert "FACTOR" not in question


def test_two_units_without_a_measurement_are_reported(table):
    lab = table(glucose=MIXED, device=numpy.where(WALKS > 3, "old", "new"), unit=UNITS)
    job, (question,) = found(lab)
    assert "mg/dL and mmol/L" in question
    assert "COLUMN_unit" in question
    assert "COLUMN_unit" in str(fit(lab.copy(), job).notes)
    assert not found(lab, values={"unit": {"mmol/L": "mmol/L"}})[1]


def test_two_spellings_of_micro_are_one_unit(table):
    units = numpy.where(IS_ODD, "umol/L", "\N{MICRO SIGN}mol/L")
    assert not found(table(creatinine=GLUCOSE, creatinine_unit=units))[1]


def test_subheadings_may_share_a_cell(tmp_path):
    lines = ["Q1,Q2", "Age,Died?", "Age,Response", *map("{},{}".format, AGES, DIED)]
    (tmp_path / "survey.csv").write_text("\n".join(lines))
    assert len(read(str(tmp_path / "survey.csv"))) == ROWS


@pytest.mark.parametrize("unit", ["lab{}_unit", "unit_of_lab{}", "units_{}"])
def test_the_work_on_headings_grows_like_the_number_of_columns_of_units(table, monkeypatch, unit):
    normalized = []
    monkeypatch.setattr(qualifiers, "plain", lambda name: normalized.append(name) or plain(name))

    def work(analytes):
        columns = {}
        for number in range(analytes):
            columns |= {f"lab{number}": GLUCOSE + number, unit.format(number): ["mg/dL"] * ROWS}
        normalized.clear()
        describe(table(**columns), "t.csv")
        return len(normalized)

    assert 0 < work(20) <= 2 * work(10)


def test_init_and_training_stop_at_a_second_unit_until_it_is_answered(table, tmp_path):
    lab = table(glucose=MIXED, glucose_unit=UNITS)
    job, _ = found(lab)
    (problem,) = fit(lab.copy(), job).problems
    assert "in the unit mmol/L, which count as mg/dL" in str(problem)
    stored = fit(read(str(tmp_path / "t.csv"), preparation=SUBHEADINGS), job)
    assert not stored.problems
    assert problem.message in [note.message for note in stored.notes]

    init = ["init", str(tmp_path / "job"), "--data", str(tmp_path / "t.csv"), "--predict", "died"]
    assert main(init) != 0
    assert not (tmp_path / "job" / "job.toml").exists()
    assert main([*init, "--recode", "glucose_unit:mmol/L=18 x mg/dL"]) == 0
    assert "preparation = 9" in (tmp_path / "job" / "job.toml").read_text()
