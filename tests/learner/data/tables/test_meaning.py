"""Columns as real sites have them, and cells that can be read but mean something else."""

import datetime
import random
import tomllib

import numpy as np
import pytest

from gossipd_study.drafts.column_draft import as_toml
from gossipd_study.drafts.columns import drafted_columns
from gossipd_study.drafts.drafting import draft
from gossipd_study.drafts.table_report import describe
from learner.data.tables.files.reading import read
from learner.data.tables.matching import fit
from learner.data.tables.own_scales import own_scales
from learner.data.tables.samples import samples
from learner.data.tables.suspicions import missing_codes
from learner.job import columns, scales
from learner.job.columns import OwnTable, check_own
from learner.job.scales import agreed, as_table

FIRST = datetime.date(2024, 1, 1)


@pytest.fixture
def table(tmp_path):
    """A table with age, y, and these columns, each a function of the row number."""

    def made(makers, count=120):
        makers = {"age": lambda n: 30 + n * 7 % 50, "y": lambda n: "ab"[n % 3 > 0], **makers}
        lines = [",".join(str(make(n)) for make in makers.values()) for n in range(count)]
        (tmp_path / "a.csv").write_text("\n".join([",".join(makers), *lines]))
        return read(str(tmp_path / "a.csv"))

    return made


@pytest.fixture
def job(table):
    """The columns that are drafted from such a table, as its file gives them."""

    def made(makers, count=120):
        text = as_toml(draft(table(makers, count), ["y"]))
        return columns.read(tomllib.loads(text)["data"]["columns"])

    return made


def cycle(*cells):
    return lambda n: cells[n % len(cells)]


def day(n):
    return FIRST + datetime.timedelta(n)


def since(*origin, times=1):
    return lambda n: (day(n) - datetime.date(*origin)).days * times


def chol(n):
    return 150 + n * 37 % 160


@pytest.mark.parametrize(
    ("founder", "partner", "said", "answer"),
    [
        (cycle("no", "yes"), cycle(1, 2), "has 1 and 2", {"values": {"x": {"no": 1, "yes": 2}}}),
        (
            lambda n: int(n < 3),
            lambda n: 1 + (n < 3),
            "has 1 and 2",
            {"values": {"x": {"no": "1", "yes": "2"}}},
        ),
        (
            cycle(1, 2),
            cycle(0, 1),
            "has 0, 1 here, 1, 2 in the job",
            {"values": {"x": {"1": 0, "2": 1}}},
        ),
        (cycle(1, 2), cycle("m", "f"), "are no number", {"values": {"x": {"1": "m", "2": "f"}}}),
        (
            cycle(1, 2, 3),
            cycle(0, 1, 2),
            "has 0, 1, 2 here",
            {"values": {"x": {"1": 0, "2": 1, "3": 2}}},
        ),
        (
            cycle("01", "02", "03", "x"),
            cycle("a", "b", "c", "d"),
            "not in the job",
            {"values": {"x": {"01": "a", "02": "b", "03": "c", "x": "d"}}},
        ),
        (
            day,
            since(1960, 1, 1),
            '"x" = "days from 1960"',
            {"date_numbers": {"x": "days from 1960"}},
        ),
        (
            day,
            since(1970, 1, 1),
            '"x" = "days from 1970"',
            {"date_numbers": {"x": "days from 1970"}},
        ),
        (
            day,
            since(1582, 10, 14, times=86400),
            '"x" = "seconds from 1582"',
            {"date_numbers": {"x": "seconds from 1582"}},
        ),
        (
            day,
            since(1960, 1, 1, times=86_400_000),
            '"x" = "milliseconds from 1960"',
            {"date_numbers": {"x": "milliseconds from 1960"}},
        ),
        (lambda n: "", lambda n: 0, None, {"missing": {"x": [0]}}),
        (
            lambda n: chol(n) if n % 3 else "",
            lambda n: chol(n) if n % 3 else "unknown",
            '[data.missing]: "x" = ["unknown"]',
            {"missing": {"*": ["Unknown"]}},
        ),
    ],
)
def test_other_codes_are_refused_and_the_owners_answer_gives_the_founders_inputs(
    table, job, founder, partner, said, answer
):
    wanted = job({"x": founder})
    if said:
        (problem,) = fit(table({"x": partner}), wanted).problems
        assert said in str(problem.message)
    found = fit(table({"x": partner}), wanted, OwnTable(**answer))
    assert not found.problems
    assert np.array_equal(samples(found).x, samples(fit(table({"x": founder}), wanted)).x)


@pytest.mark.parametrize(
    ("founder", "partner"),
    [
        (day, lambda n: f"{day(n):%Y%m%d}"),
        (lambda n: f"{day(n):%Y%m%d}", day),
        (day, since(1899, 12, 30)),
        (cycle("no", "yes"), cycle("0.0", "1.0")),
        (cycle("no", "yes"), cycle("Unchecked", "Checked")),
    ],
)
def test_other_spellings_give_the_same_inputs(table, job, founder, partner):
    wanted = job({"x": founder})
    found = fit(table({"x": partner}), wanted)
    assert (found.problems, found.notes) == ([], [])
    assert np.array_equal(samples(found).x, samples(fit(table({"x": founder}), wanted)).x)


@pytest.mark.parametrize(
    ("founder", "partner"),
    [
        (cycle(0), cycle(0, 1)),
        (cycle(1, 2), cycle(1, 2, 3)),
        (cycle(2018, 2019), cycle(2020, 2021)),
        (cycle("no"), cycle("no", "yes")),
        (day, lambda n: day(n + 1500)),
        (lambda n: f"K{n % 30}x", lambda n: f"K{n % 40 + 20}x"),
    ],
)
def test_other_patients_are_no_mistake(table, job, founder, partner):
    found = fit(table({"x": partner}, 600), job({"x": founder}, 600))
    assert (found.problems, found.notes) == ([], [])


def test_an_owner_can_say_that_other_codes_are_meant(table, job):
    own = OwnTable(values={"x": {}})
    assert not fit(table({"x": cycle(0, 1)}), job({"x": cycle(1, 2)}), own).problems
    assert not fit(table({"x": cycle("c", "d")}), job({"x": cycle("a", "b")}), own).problems


def test_half_an_answer_is_refused(table, job):
    own = OwnTable(values={"x": {"yes": "2"}})
    (problem,) = fit(table({"x": cycle(1, 2)}), job({"x": cycle("no", "yes")}), own).problems
    assert "add what your 1 means" in str(problem.message)


def test_a_stored_job_without_levels_notes_other_codes(table, job):
    wanted = {**job({}), "x": columns.Column(typical=1.5, spread=0.5)}
    found = fit(table({"x": cycle(0, 1)}), wanted)
    assert not found.problems
    assert "x: has 0, 1 here, unlike the job's 1.5 ± 0.5" in str(found.notes[0])


def test_a_skewed_amount_in_another_unit_is_refused(table, job):
    amount = lambda n: round(random.Random(n).lognormvariate(0, 1.2), 3)  # noqa: E731
    wanted = job({"x": amount}, 300)
    assert wanted["x"].log_around
    for factor in (10, 0.1):
        (problem,) = fit(table({"x": lambda n, f=factor: amount(n) * f}), wanted).problems
        assert "another unit?" in str(problem.message)
    assert not fit(table({"x": lambda n: amount(n) * 3}), wanted).problems


def test_brackets_that_are_no_unit_tell_columns_apart(table, job):
    answers = cycle("no", "yes")
    wanted = job({"Death (30 days)": answers, "weight (kg)": chol})
    assert {"Death (30 days)", "weight"} < wanted.keys()
    (problem,) = fit(table({"Death (5 years)": answers, "weight": chol}), wanted).problems
    assert 'the same as Death (5 years), write under [data.names]: "Death (30 days)" = "…"' in str(
        problem
    )
    (note,) = fit(table({"Death": answers, "weight": chol}), wanted).notes
    assert "your 'Death' is taken for it" in str(note)
    found = fit(table({"death_30_days": answers, "Weight [kg]": chol}), wanted)
    assert (found.problems, found.notes) == ([], [])


def test_an_owner_trains_without_a_column_that_was_never_measured(table, job):
    wanted = job({"x": chol})
    (problem,) = fit(table({}), wanted).problems
    assert str(problem.message).endswith('write under [data]: unmeasured = ["x"]')
    found = fit(table({}), wanted, OwnTable(unmeasured=["x"]))
    assert list(map(str, found.notes)) == ["x: is in data.unmeasured; the model does without it"]
    assert samples(found).x[:, 2:].tolist() == [[0, 1]] * 120
    (problem,) = fit(table({}), wanted, OwnTable(unmeasured=["x", "age"])).problems
    assert "nor has any other input" in str(problem.message)


def test_a_column_that_the_founder_lacks_gets_its_scale_from_the_others(table, job):
    wanted = job({"x": lambda n: ""})
    found = fit(table({"x": chol}, 300), wanted)
    assert not found.problems
    assert "the job has no scale for it" in str(found.notes[0])
    shared = own_scales(found)
    assert not samples(found).x[:, 2:].any()
    found = fit(table({"x": chol}), columns.read(as_table(agreed(wanted, [shared]))))
    assert samples(found).x[:, 2].std() == pytest.approx(1, abs=0.2)


def test_an_agreed_scale_keeps_the_other_keys(table, job):
    makers = {"cost": lambda n: 1.04 ** (n % 300), "sex": cycle(1, 2), "ward": cycle("a", "b")}
    wanted = job(makers, 300)
    assert wanted["cost"].log_around
    shared = own_scales(fit(table(makers, 300), wanted))
    assert columns.read(as_table(agreed(wanted, [shared]))) == wanted


def test_codes_for_missing_values_are_noted_at_founder_and_partner(table, job):
    coded = {"x": lambda n: chol(n) if n % 4 else 0}
    said = "0 (30 rows) may stand for a missing value; if so, "
    assert said in "".join(describe(table(coded), "a.csv").lines())
    drafted = drafted_columns(table(coded), ["y"], "", OwnTable(), least=10)["x"]
    assert str(drafted.remarks).startswith(said + "give --missing x=0")
    drafted = drafted_columns(table(coded), ["y"], "", OwnTable(missing={"x": [0]}), least=10)["x"]
    assert (drafted.column.typical, str(drafted.remarks)) == (230, "")
    (note,) = fit(table(coded), job({"x": chol})).notes
    assert str(note).startswith(f'x: {said}write under [data.missing]: "x" = [0]')
    (problem,) = fit(table({"x": cycle(0)}), job({"x": chol})).problems
    assert '[data.missing]: "x" = [0]' in str(problem.message)
    found = fit(table(coded), job({"x": chol}), OwnTable(missing={"X": [0], "z": [9]}))
    assert (found.missing, list(map(str, found.notes))) == (
        {"x": 30},
        ["data.missing.z names no column here"],
    )


@pytest.mark.parametrize(
    ("numbers", "codes"),
    [
        ([*range(90, 200), 0, 0, 0], [0]),
        ([*range(90, 200), 0], []),
        ([*range(18, 80), 999], [999]),
        ([*range(50), -9, -8], [-9, -8]),
        ([*range(18, 80), 99, 99, 99, 99, 999], [99, 999]),
        ([1, 2, 9] * 5, [9]),
        ([*range(-20, 20), -999], [-999]),
        ([*range(20), *[-1] * 9], [-1]),
        ([*range(100)], []),
        ([*range(18, 100)], []),
        ([*range(-9, 10)], []),
        ([-1, 0, 1] * 9, []),
        ([0, 25, 50, 99] * 9, []),
        ([0, 1] * 9, []),
        ([0] * 50 + [n**2 for n in range(1, 50)], []),
    ],
)
def test_which_numbers_look_like_codes(numbers, codes):
    assert [*missing_codes(np.array(numbers, float))] == codes


def test_many_values_are_a_category_but_names_and_ids_are_not(table):
    makers = {
        "diagnosis": lambda n: f"K{n % 30}x" if n < 590 else f"rare{n}",
        "Surgeon": lambda n: f"Dr Who{n % 25}",
        "full name": lambda n: f"Anna Maria Secret{n}",
        "token": lambda n: f"{n * 7919:x}-ab-cd-ef",
        "remark": lambda n: f"secret pain in knee{n}",
    }
    found = draft(table(makers, 600), ["y"])
    kinds = [found[name].column.kind for name in makers]
    assert kinds == ["category", "left out", "left out", "left out", "text"]
    assert (len(found["diagnosis"].column.values), found["diagnosis"].column.buckets) == (30, 64)
    assert not any(word in as_toml(found).lower() for word in ("secret", "who", "rare5", "knee"))


def test_wrong_settings_of_an_owner_are_named():
    own = {"names": {}, "values": {}, "factors": {}, "missing": {"a": 0}, "date_numbers": {"b": []}}
    assert [problem.key for problem in check_own(own, "")] == [
        "data.missing.a",
        "data.date_numbers.b",
    ]


@pytest.mark.parametrize("pair", ["[0, 1e200]", f"[{10**400}, 1]", "[NaN, 1]", "[0, 0]"])
def test_an_owners_scale_that_cannot_be_combined_is_refused(pair):
    with pytest.raises(ValueError, match="pairs of numbers"):
        scales.read(f'{{"a": {pair}}}')
