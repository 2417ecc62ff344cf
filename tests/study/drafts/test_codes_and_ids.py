"""Codes, ids and second spellings are recognised by their values, at the founder and a partner."""

import csv
import os
import subprocess
import tomllib

import numpy
import pytest

from gossipd.launch import module_command
from gossipd_study.choices import Choices
from gossipd_study.drafts.column_draft import as_toml, job_columns
from gossipd_study.drafts.columns import drafted_columns
from gossipd_study.drafts.proposals import propose
from gossipd_study.drafts.proposals.doubts import doubts_about
from gossipd_study.drafts.report import OPEN_QUESTIONS
from gossipd_study.drafts.table_report import compare
from learner.data.tables.files.notation import Unclear
from learner.data.tables.files.reading import read
from learner.data.tables.heaps import heaps
from learner.data.tables.matching import fit
from learner.job.columns import Column, OwnTable

ROWS = 300
RANDOM = numpy.random.default_rng(0)
AGES = RANDOM.normal(65, 12, ROWS).round().clip(20, 89).astype(int)
DIED = RANDOM.choice(["yes", "no"], ROWS)
SKEWED = RANDOM.lognormal(3, 1, ROWS).round()
CODED_AGES = numpy.where(numpy.arange(ROWS) < 20, 300, AGES)
DATES = (numpy.datetime64("2020-01-01") + RANDOM.integers(0, 1000, ROWS)).astype(str)
SEX = Column("category", values=("Female", "Male"))
OUTCOME = {"died": Column("yes/no", predict=True)}


@pytest.fixture
def table(tmp_path):
    def write(*, preparation=6, delimiter=",", **columns):
        with (tmp_path / "t.csv").open("w", newline="", encoding="utf-8") as file:
            rows = [columns, *zip(*columns.values(), strict=True)]
            csv.writer(file, delimiter=delimiter).writerows(rows)
        return read(str(tmp_path / "t.csv"), preparation=preparation)

    return write


def drafted(table, own=None, **kinds):
    return drafted_columns(table, ["died"], "", own or OwnTable(), least=10, choices=Choices(kinds))


def gossipd(*words):
    command = [*module_command("cli.gossipd"), *words]
    return subprocess.run(command, capture_output=True, encoding="utf-8", timeout=120)


def cycled(*cells):
    return [cells[row % len(cells)] for row in range(ROWS)]


@pytest.mark.parametrize(
    ("numbers", "codes"),
    [
        ([*AGES, *[300] * 20], [300]),
        ([*AGES, *[300] * 900], [300]),
        ([*AGES, *[300] * 20, 150, 650], [300]),
        ([*AGES, *[-7] * 3, *[555] * 4, *[666] * 9], [-7, 555, 666]),
        ([*AGES + 60, *[0] * 5], [0]),
        ([*AGES / 2, *[88] * 5], [88]),
        ([*SKEWED, *[-3] * 5], [-3]),
        ([*[1, 2, 3, 4, 5] * 20, *[66] * 4], [66]),
        ([1, 2, 3, 4, 5, -9, -8] * 20, [-9, -8]),
        ([1, 2, -9, -8, -7] * 20, [-9, -8, -7]),
        ([0, 1, 2, 3, -9, -8] * 20, [-9, -8]),
        ([1, 2, 3, 4, 5, -1, -2, -3] * 20, [-3, -2, -1]),
        ([0, 1, 2, 3, -2] * 20, [-2]),
        ([-3, -2, -1, 0, 1, 2, 3] * 20, []),
        ([-3, -2, -1, 1, 2, 3] * 20, []),
        ([*range(-5, 5)] * 20, []),
        ([*AGES, *[90] * 40], []),
        ([*AGES, 300], []),
        ([*SKEWED, *[0] * 200], []),
        ([*SKEWED.round(-1)] * 3, []),
        ([0, 10, 20, 50, 100] * 20, []),
        ([*range(-20, 20)] * 5, []),
        ([], []),
    ],
)
def test_a_heap_is_one_value_far_from_the_rest(numbers, codes):
    assert list(heaps(numpy.array(numbers, float))) == codes


def test_a_heap_is_a_question_for_the_founder_and_for_a_partner(table):
    job = job_columns(drafted(table(age=AGES, died=DIED)))
    coded = table(age=CODED_AGES, died=DIED)
    age = drafted(coded)["age"]
    assert age.doubts_cells
    assert "--missing age=300" in str(age.why)
    assert "--recode age:300=NUMBER" in str(age.why)
    (doubt,) = doubts_about("age", coded.columns["age"], job["age"], {})
    assert doubt.question == "Does 300 (20 rows) stand for a missing value?"
    (note,) = fit(coded, job).notes
    assert "300 (20 rows) may stand for a missing value" in str(note)


@pytest.mark.parametrize(
    ("own", "meant"),
    [
        (OwnTable(missing={"age": [300]}), numpy.nan),
        (OwnTable(values={"age": {"91": "300"}}), 91),
        (OwnTable(values={"age": {"70": "300"}}), 70),
        (OwnTable(values={"age": {"300": "300"}}), 300),
    ],
    ids=["missing", "a top code", "a number that occurs", "real"],
)
def test_each_answer_about_a_heap_is_applied_and_ends_the_question(table, own, meant):
    coded = table(age=CODED_AGES, died=DIED)
    drafts = drafted(coded, own)
    assert not drafts["age"].is_warning
    assert (drafts["age"].column.log_around == 0) == (meant != 300)
    fitted = fit(coded, job_columns(drafts), own)
    assert (fitted.problems, fitted.notes) == ([], [])
    numpy.testing.assert_equal(fitted.values["age"], [*[meant] * 20, *AGES[20:]])


def test_a_founders_answer_names_a_column_by_its_heading(table):
    coded = table(**{"Age (years)": CODED_AGES, "died": DIED})
    own = OwnTable(values={"Age (years)": {"91": "300"}})
    assert fit(coded.copy(), job_columns(drafted(coded, own)), own).values["Age"].max() == 91
    with pytest.raises(Unclear, match="no column old to recode"):
        drafted(coded, OwnTable(values={"old": {"91": "300"}}))


def test_the_job_does_not_quote_a_heap_of_few_patients(table):
    drafts = drafted(table(age=[*[312] * 4, *AGES[4:]], died=DIED))
    assert "312" in str(drafts["age"].why)
    assert "312" not in as_toml(drafts)


@pytest.mark.parametrize("day", ["1900-01-01", "1970-01-01"])
def test_a_heap_of_dates_is_a_question(table, day):
    coded = table(seen=[*[day] * 12, *DATES[12:]], age=AGES, died=DIED)
    assert f"--missing seen={day}" in str(drafted(coded, seen="date")["seen"].why)
    answered = drafted(coded, OwnTable(missing={"seen": [day]}), seen="date")
    assert not answered["seen"].is_warning
    (doubt,) = doubts_about("seen", coded.columns["seen"], answered["seen"].column, {})
    assert doubt.cell == day
    assert f"{day} (12 rows)" in str(fit(coded, job_columns(answered)).notes[0])


@pytest.mark.parametrize("source", ["seen", "left"])
def test_a_real_day_ends_the_question_also_in_a_time(table, source):
    days = {"seen": DATES, "left": (DATES.astype("datetime64[D]") + 1000 + AGES).astype(str)}
    day = {"seen": "2001-01-01", "left": "2041-01-01"}[source]
    days[source] = [*[day] * 12, *days[source][12:]]
    coded = table(**days, age=AGES, died=DIED)
    own = OwnTable(values={source: {day: day}})
    as_date = job_columns(drafted(coded, own, seen="date", left="date"))
    as_time = {
        "died": Column("yes/no", predict=True, events=("yes",)),
        "seen": Column("left out"),
        "left": Column(predict=True, typical=1000, spread=3000, since="seen"),
        "age": Column(typical=65, spread=10),
    }
    for job in (as_date, as_time):
        assert "may stand for" in str(fit(coded.copy(), job).notes)
        fitted = fit(coded.copy(), job, own)
        assert fitted.problems == []
        assert "may stand for" not in str(fitted.notes)


def test_a_check_asks_about_a_heap_with_its_flags(table):
    job = job_columns(drafted(table(age=AGES, died=DIED)))
    report = compare(table(age=CODED_AGES, died=DIED), "t.csv", job, OwnTable(), is_strict=True)
    assert report.fits
    assert report.lines()[-2:] == [
        OPEN_QUESTIONS,
        "  1. age: 300 (20 rows) may stand for a missing value; if so, give --missing age=300;"
        " if it is real, give --recode age:300=300; if it stands for another number, give --recode"
        " age:300=NUMBER",
    ]
    mostly_coded = table(age=[*[9999] * 200, *AGES[200:]], died=DIED)
    refusal = compare(mostly_coded, "t.csv", job, OwnTable(), is_strict=True)
    assert not refusal.fits
    assert "--missing age=9999" in "".join(refusal.lines())


def visits(sizes, *, patients=80):
    """Return each row's patient, in no order, and the columns of a table of their visits."""
    random = numpy.random.default_rng(1)
    patient = random.permutation(
        numpy.repeat(numpy.arange(patients), random.choice(sizes, patients))
    )
    columns = {"age": AGES[patient], "died": DIED[patient]}
    columns["pulse"] = random.normal(80, 12, len(patient)).round()
    return patient, columns


@pytest.mark.parametrize("sizes", [[2], [1, 1, 2, 5], range(2, 31)], ids=str)
@pytest.mark.parametrize("form", ["{}", "14{:04}", "{}-x"])
def test_an_id_is_recognised_under_any_heading(table, sizes, form):
    patient, columns = visits(sizes)
    drafts = drafted(table(v1=[form.format(3 * number) for number in patient], **columns))
    assert drafts["v1"].column.kind == "group"
    assert "agree in age" in str(drafts["v1"].why)
    assert [name for name in drafts if drafts[name].is_input] == ["age", "pulse"]


def test_the_patients_of_a_trial_may_be_numbered_arm_by_arm(table):
    patient = numpy.arange(ROWS) // 3
    drafts = drafted(table(v1=patient, arm=patient // 50, pulse=AGES, died=DIED))
    assert "agree in arm" in drafts["v1"].question.text


def test_an_id_with_little_evidence_is_a_question_with_two_answers(table):
    patient, columns = visits([3])
    columns["died"] = DIED[: len(patient)]
    stays = table(v1=patient, **columns)
    question = drafted(stays)["v1"].question
    for kind in (question.if_yes, question.if_no):
        answered = drafted(stays, v1=kind)["v1"]
        assert (answered.column.kind, answered.question) == (kind, None)
    assert (question.if_yes, question.if_no) == ("group", "number")
    with pytest.raises(Unclear, match="only one column can be the group"):
        drafted(stays, v1="group", age="group")


def test_of_two_ids_the_wider_may_be_the_group_and_a_patients_measurement_is_none(table):
    stay, columns = visits([3], patients=120)
    columns |= {"age": AGES[stay // 2], "died": DIED[stay // 2]}
    stays = table(v1=stay, v2=stay // 2, v3=(SKEWED * 7 + AGES)[stay], **columns)
    drafts = drafted(stays)
    kinds = [drafts[name].column.kind for name in ("v1", "v2", "v3")]
    assert kinds == ["group", "left out", "number"]
    drafts = drafted(stays, v2=drafts["v2"].question.if_yes)
    assert [drafts[name].column.kind for name in ("v1", "v2", "v3")] == [
        "left out",
        "group",
        "number",
    ]


@pytest.mark.parametrize(
    "columns",
    [
        {"v1": AGES, "v2": AGES // 10, "v3": 2 * AGES + 5},
        {"v1": AGES + 1930, "v2": SKEWED[AGES], "v3": DIED[AGES]},
        {"v1": AGES % 8, "v2": SKEWED[AGES % 8], "v3": DIED[AGES % 8]},
        {"v1": numpy.repeat(AGES[:100], 3), "v2": numpy.repeat(SKEWED[:100].clip(0, 30), 3)},
        {"v1": AGES % 30, "v2": SKEWED},
    ],
    ids=["an age and its band", "a year", "a few centres", "sorted visits", "many centres"],
)
def test_what_repeats_is_not_always_an_id(table, columns):
    drafts = drafted(table(died=DIED, **columns))
    assert all(drafts[name].is_input and not drafts[name].question for name in columns)


def test_a_partner_is_told_of_an_id_that_repeats_only_there(table):
    patient, columns = visits([2])
    job = OUTCOME | {"v1": Column("left out"), "age": Column(typical=65, spread=10)}
    (note,) = fit(table(v1=patient, **columns), job).notes
    assert "v1 has 80 ids in 160 rows" in str(note)


@pytest.mark.parametrize(
    ("column", "cells", "words"),
    [
        (SEX, ["Male", "M", "Female", "f"], {"Female": "f", "Male": "M"}),
        (SEX, ["MALE", "m", "männlich", "Fem."], {"Female": "Fem.", "Male": ["m", "männlich"]}),
        (Column("category", values=("no", "yes", "maybe")), ["y", "Yes"], {"yes": "y"}),
        (SEX, ["Male", "H", "M", "Female"], {}),
        (Column("category", values=("High", "Medium")), ["H", "High", "M"], {}),
    ],
)
def test_each_spelling_is_matched_as_it_would_be_alone(table, column, cells, words):
    job = {"x": column} | OUTCOME
    mixed = table(x=cycled(*cells), died=DIED)
    match = propose(mixed, job, OwnTable(), {}).matches[0]
    assert (match.values, match.is_misread) == (words, bool(words))
    assert bool(match.spelling_doubts) != bool(words)
    places = fit(mixed, job, OwnTable(values={"x": words})).values["x"]
    assert (places >= 0).all() == bool(words)


def test_the_founder_is_asked_about_second_spellings(table):
    mixed = table(x=cycled("positive", "pos", "P", "negative"), died=DIED)
    assert "--recode x:pos=positive --recode x:P=positive" in str(drafted(mixed)["x"].why)
    joined = drafted(mixed, OwnTable(values={"x": {"positive": ["pos", "P"]}}))["x"]
    assert (joined.column.values, joined.is_warning) == (("negative", "positive"), False)
    assert not drafted(mixed, OwnTable(values={"x": {"pos": "pos", "P": "P"}}))["x"].is_warning


@pytest.mark.parametrize("space", [" ", "\u00a0", "\u2009", "\u202f"], ids=ascii)
@pytest.mark.parametrize(("mark", "delimiter"), [("", ","), (".", ","), (",", ";"), (",", "\t")])
def test_a_space_between_thousands_is_read(table, space, mark, delimiter):
    amounts = AGES * 17 + (0.125 if mark else 0)
    cells = [f"{amount:_}".replace("_", space).replace(".", mark) for amount in amounts]
    spaced = table(x=cells, died=DIED, delimiter=delimiter)
    assert fit(spaced, job_columns(drafted(spaced))).values["x"].tolist() == amounts.tolist()


@pytest.mark.parametrize("other", ["1", "1.5", "1,5"])
@pytest.mark.parametrize(
    "bands",
    [("< 5 000", "5 000 - 19 999", "100 000 +"), ("<5 000", "≥5 000"), ("0", "1 - 999", "1 000+")],
)
def test_the_labels_of_a_category_keep_their_spaces(table, bands, other):
    counts = cycled("< 5 000", "6 000", "7 500", "900")
    banded = table(x=cycled(*bands), count=counts, other=cycled(other), died=DIED, delimiter=";")
    assert set(drafted(banded)["x"].column.values) == set(bands)
    assert set(banded.columns["count"].texts) == {"< 5000", "6000", "7500", "900"}


def test_an_earlier_job_reads_as_it_did_whatever_it_could_train_on(table):
    job = {"x": Column(typical=900, spread=300)} | OUTCOME
    few = fit(table(x=["1 200", *AGES[1:] + 800], died=DIED, preparation=5), job)
    assert numpy.isnan(few.values["x"][0])
    assert "need data.preparation = 6" in str(few.notes[0])
    many = fit(table(x=cycled("1 200", "900"), died=DIED, preparation=5), job)  # was refused
    assert (many.problems, many.values["x"][:2].tolist()) == ([], [1200, 900])
    bands = {"x": Column("category", values=("900", "1 200"))} | OUTCOME
    assert fit(table(x=cycled("1 200", "900"), died=DIED, preparation=5), bands).values["x"][0] == 1


def test_the_flags_of_the_questions_answer_them(table, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    table(age=CODED_AGES, sex=cycled("Male", "Female", "M", "Man"), died=DIED)
    init = ("--data", "t.csv", "--predict", "died")
    questions = gossipd("init", "open", *init).stderr.partition("open questions")[2]
    assert "1. age: 300 (20 rows)" in questions
    assert "--recode sex:Man=Male --recode sex:M=Male" in questions

    flags = ("--recode", "age:300=91", "--recode", "sex:M=Male", "--recode", "sex:Man=Male")
    answered = gossipd("init", "answered", *init, *flags)
    assert "open questions" not in answered.stderr
    suggested = answered.stdout.partition("then compare: ")[2].splitlines()[0]
    assert " --config " in suggested
    own = tomllib.loads((tmp_path / "answered/gossipd.toml").read_text())
    assert own["data"]["values"] == {"age": {"91": "300"}, "sex": {"Male": ["M", "Man"]}}

    (tmp_path / "partner.toml").touch()
    check = ("data", "check", "t.csv", "--job", "answered/job.toml", "--config", "partner.toml")
    accepted = gossipd(*check, "--recode", "age:300=91", "--accept").stdout
    assert "wrote the matching" in accepted
    assert "age: your 300 is 91" in accepted
    assert "your M is Male, your Man is Male" in accepted
    assert "may stand for" not in accepted


def test_a_draft_ends_quietly_and_whole_when_its_reader_has_gone(table, tmp_path):
    table(age=AGES, died=DIED)
    reader, writer = os.pipe()
    os.close(reader)
    command = [*module_command("cli.gossipd"), "init", "--data", "t.csv", "--predict", "died"]
    with os.fdopen(writer, "wb") as output:
        ended = subprocess.run(
            command, stdout=output, stderr=subprocess.PIPE, cwd=tmp_path, timeout=120
        )
    assert b"Error" not in ended.stderr
    assert {file.name for file in tmp_path.glob("*.toml")} == {"gossipd.toml", "job.toml"}


def test_one_spaced_number_does_not_decide_the_decimal_mark_of_other_columns(table):
    costs = [f"2.{500 + row}" for row in range(ROWS)]
    notes = ["1 200,50 EUR", *["paid"] * (ROWS - 1)]
    fitted = fit(table(cost=costs, note=notes), {"cost": Column("number", typical=2.6)}, OwnTable())
    assert fitted.values["cost"].max() < 3


def test_an_earlier_job_reads_a_column_without_a_scale_as_before(table):
    costs = ["1 234", "5 678", "950"] * 100
    columns = {"cost": Column("number", spread=0, flag=True)}
    fitted = fit(table(preparation=5, cost=costs, died=DIED), columns, OwnTable())
    assert numpy.isnan(fitted.values["cost"]).sum() == 200


def test_words_for_a_column_that_is_only_spelled_alike_stay_unused(table):
    own = OwnTable(values={"Died": {"yes": "no", "no": "yes"}})
    fitted = fit(table(age=AGES, died=DIED), OUTCOME, own)
    assert ((fitted.values["died"] > 0) == (DIED == "yes")).all()


def test_measurements_below_a_limit_are_no_ids(table):
    amounts = numpy.repeat(numpy.random.default_rng(1).permutation(50) + 6, 6) / 1000
    written = [f"<{amount}" if amount < 0.015 else str(amount) for amount in amounts]
    rows = table(nh4=written, copy=amounts, batch=amounts * 1000 % 7 // 1, died=DIED)
    assert drafted_columns(rows, ["died"], "", OwnTable(), least=10)["nh4"].column.kind == "number"


def test_the_only_input_is_not_taken_for_an_id(table):
    rows = table(t=numpy.repeat(numpy.arange(50), 6), died=numpy.repeat(DIED[:50], 6))
    assert drafted_columns(rows, ["died"], "", OwnTable(), least=10)["t"].column.kind == "number"
