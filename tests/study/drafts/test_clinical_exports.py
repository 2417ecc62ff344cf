"""Tables as hospitals export them: what the draft makes of them, and what it says is lost."""

import csv
import datetime
import random
import tomllib
from collections import Counter

import numpy
import pytest

from gossipd.inputs.columns import UNSEEN, read_columns, row_inputs
from gossipd_study.choices import Choices
from gossipd_study.drafts.column_draft import as_toml
from gossipd_study.drafts.columns import drafted_columns
from gossipd_study.drafts.measurements import draft_number
from learner.data.account import Account, Lost
from learner.data.tables.files.notation import Unclear
from learner.data.tables.files.reading import read
from learner.data.tables.matching import fit
from learner.data.tables.samples import inputs, samples
from learner.data.tables.source import by_columns
from learner.job import columns
from learner.job.columns import Column, OwnTable
from learner.job.settings import Data

ROWS = 120
DAYS = [10 + n * 37 % 900 for n in range(ROWS)]
UNRELATED = [n // 7 % 2 for n in range(ROWS)]  # an outcome that no short cycle gives away
AMOUNTS = [f"{20 + n * 13 % 97 / 10:.1f}" for n in range(ROWS)]


def cycle(*cells):
    return [cells[n % len(cells)] for n in range(ROWS)]


def every(step, cell, others):
    return [other if n % step else cell for n, other in enumerate(others)]


def date(days):
    return str(datetime.date(2019, 1, 1) + datetime.timedelta(days))


class Site:
    """A table with `age`, `y` and more columns, and the job that was last drafted from it."""

    def __init__(self, path):
        self.path = path

    def write(self, **cells):
        self.cells = {"age": [30 + n * 7 % 53 for n in range(ROWS)], "y": cycle(0, 1), **cells}
        with self.path.open("w", newline="") as file:
            csv.writer(file).writerows([self.cells, *zip(*self.cells.values(), strict=True)])
        return self

    def draft(
        self, predict=("y",), kind="", *, time="", events=(), classes=(), missing=(), **choices
    ):
        self.account, own = Account(), OwnTable(missing=dict(missing))
        wishes = {"time": time, "events": events, "classes": classes, "choices": Choices(**choices)}
        self.drafts = drafted_columns(
            read(str(self.path)), predict, kind, own, least=10, account=self.account, **wishes
        )
        self.rules = tomllib.loads(as_toml(self.drafts))["data"]["columns"]
        self.job, self.said = columns.read(self.rules), "\n".join(self.account.lines())
        return self.job

    def fit(self, **own):
        return fit(read(str(self.path)), self.job, OwnTable(**own), is_strict=True)

    def reads_single_rows_alike(self):
        names = read_columns(self.rules)
        rows = [{name: self.cells[name][n] for name in names} for n in range(ROWS)]
        x = inputs(self.fit(), numpy.ones(ROWS, bool))
        return numpy.allclose(x, [row_inputs(self.rules, row) for row in rows], atol=1e-5)


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path / "ward.csv")


@pytest.mark.parametrize(
    "values",
    [
        ("Nil", "Minor", "Major"),
        ("-", "+", "++"),
        ("-", "+"),
        ("–", "1+", "2+"),
        ("AA", "Aa", "aa"),
        ("038.9", "38.9", "345.1", "345.10", "428.0", "V30.00"),
        ("345.1", "345.10", "428.0"),
        ("8507", "8532", "44814653"),
    ],
)
def test_different_values_stay_apart_as_classes_and_as_inputs(site, values):
    job = site.write(diagnosis=cycle(*values)).draft(["DIAGNOSIS"])
    assert [job["diagnosis"].values[y] for y in samples(site.fit()).y] == cycle(*values)
    site.write(diagnosis=cycle(*values), y=UNRELATED)
    assert set(site.draft()["diagnosis"].values) == set(values)
    assert site.reads_single_rows_alike()


def test_a_partner_with_only_numeric_codes_reads_them_as_written(site):
    job = site.write(y=cycle("345.1", "345.10", "V30.00")).draft()
    y = samples(site.write(y=cycle("345.10", "345.1")).fit()).y
    assert [job["y"].values[place] for place in y] == site.cells["y"]


def test_codes_without_a_telling_name_are_known_by_their_zeros(site):
    job = site.write(
        x=cycle("345.1", "345.10", "428.0"), dose=cycle("112.5", "225.0", "37.5")
    ).draft()
    assert (len(job["x"].values), job["dose"].kind) == (3, "number")
    assert "columns retyped: x" in site.said


def test_a_mark_can_be_the_status_of_censored_rows(site):
    site.write(y=cycle("-", "dead"), days=DAYS).draft(time="days", classes=["-"])
    assert samples(site.fit()).y[:, 1].tolist() == cycle(0, 1)


def test_merged_spellings_are_said_with_the_flag_that_keeps_them_apart(site):
    assert len(site.write(x=cycle("M", "m", "W")).draft()["x"].values) == 2
    assert "x: M = m; init --column x=codes" in site.said
    assert len(site.draft(kinds={"X": "codes"})["x"].values) == 3
    assert site.said == "nothing is left out"


@pytest.mark.parametrize("values", [("-", "Minor", "Major"), ("Nil", "1", "2"), ("None", "1", "2")])
def test_a_frequent_mark_in_the_outcome_is_asked_about(site, values):
    with pytest.raises(Unclear, match=f"40 rows with {values[0]} .*--classes.*--missing"):
        site.write(y=cycle(*values)).draft()
    site.draft(classes=values[:1])
    assert numpy.bincount(samples(site.fit()).y).tolist() == [40, 40, 40]
    assert len(site.draft(missing={"y": values[:1]})["y"].values) == 2
    assert "rows not used: 40: no y" in site.said
    assert "[data.missing]" in str(site.fit().problems[0].message)


@pytest.mark.parametrize("word", ["UNK", "not done", "[Not Available]", "haemolysed"])
def test_words_in_a_measurement_are_missing_values_everywhere(site, word):
    assert site.write(x=every(3, word, AMOUNTS)).draft()["x"].kind == "number"
    assert f"x (40): {word}" in site.said
    assert site.reads_single_rows_alike()
    assert not site.write(x=every(2, "NASK", AMOUNTS)).fit().problems
    assert site.write(x=cycle("low", "high")).fit().problems


def test_an_unknown_outcome_is_no_class_unless_the_founder_says_so(site):
    assert site.write(y=cycle("home", "ward", "UNK")).draft()["y"].values == ("home", "ward")
    assert "y (40): UNK" in site.said
    assert "UNK" in site.draft(classes=["UNK"])["y"].values


@pytest.mark.parametrize("units", [("kg/m2",), ("kg", ""), ("mL/min/1.73m2",)])
def test_numbers_with_one_unit_are_numbers(site, units):
    cells = [f"{amount} {unit}" for amount, unit in zip(AMOUNTS, cycle(*units), strict=True)]
    assert site.write(x=every(5, "UNK", cells)).draft()["x"].unit == units[0]
    assert site.reads_single_rows_alike()


@pytest.mark.parametrize("different", [4, 100])
def test_numbers_with_several_units_are_named(site, different):
    site.write(
        x=[f"{60 + n % different} {('kg', 'lb')[n % 2]}" for n in range(ROWS)], y=UNRELATED
    ).draft()
    assert "several units" in site.said


def test_decimal_commas_beside_codes_with_points_name_their_flag(site):
    site.write(
        x=[one.replace(".", ",") for one in AMOUNTS], icd=cycle(345.1, 428.2), z=AMOUNTS
    ).draft()
    assert "give --decimal ," in site.said


def test_a_date_is_an_input_only_if_the_founder_asks(site):
    assert site.write(seen=[*map(date, DAYS)]).draft()["seen"].kind == "left out"
    assert "seen: a calendar date" in site.said
    assert site.draft(kinds={"seen": "date"})["seen"].kind == "date"


def test_the_living_have_their_times_in_another_column(site):
    last = [day - 5 * (n % 2) for n, day in enumerate(DAYS)]
    death = [*every(2, "'--", DAYS)[:-1], ""]
    site.write(y=cycle("Alive", "Dead"), death=death, last=last)
    with pytest.raises(Unclear, match=r"60 of the 60 rows with Alive .*--censored-at"):
        site.draft(time="death")
    site.draft(time="death", censored_at="last")
    assert site.said.splitlines()[1:] == ["  rows not used: y = Dead (1): no death"]
    expected = [[day, n % 2] for n, day in enumerate(DAYS[:-1])]
    assert samples(site.fit()).y.tolist() == expected
    site.write(y=cycle("Alive", "Dead"), death=death, zuletzt=last)
    assert '[data.names]: "last"' in str(site.fit().problems[0].message)
    assert samples(site.fit(names={"last": "zuletzt"})).y.tolist() == expected


def test_a_time_between_two_dates_names_the_date_that_rows_lack(site):
    ends = [date(n + day) for n, day in enumerate(DAYS)]
    site.write(start=["", "UNK", *map(date, range(2, ROWS))], end=ends)
    assert site.draft(time="end", since="start")["end"].unit == "days"
    assert "y = no (1), y = yes (1): no date in start" in site.said
    assert samples(site.fit()).y[:, 0].tolist() == DAYS[2:]
    assert "needs start" in str(site.write(end=ends).fit().problems[0].message)


def test_a_founder_without_censoring_can_have_a_partner_with_it(site):
    with pytest.raises(Unclear, match="--no-censoring"):
        site.write(days=DAYS, y=cycle(1)).draft(time="days")
    site.draft([], time="days", no_censoring=True)
    assert samples(site.fit()).y.tolist() == [[day, 1] for day in DAYS]
    assert samples(site.write(days=DAYS, event=cycle(0, 1)).fit()).y[:, 1].tolist() == cycle(0, 1)
    (problem,) = site.write(days=DAYS, tot=cycle(0, 1)).fit().problems
    assert "If one of tot tells censored rows" in str(problem.message)
    assert not site.fit(unmeasured=["event"]).problems


@pytest.mark.parametrize("copy", [cycle("died", "seen"), cycle(*range(20))])
def test_a_copy_of_the_event_is_noticed_among_many_status_codes(site, copy):
    site.write(y=cycle(0, 1, 0, 2, 0, 3), days=DAYS, x=copy).draft(time="days", events=["0"])
    assert "nearly tells y" in str(site.drafts["x"].remarks)


def test_an_input_with_values_only_in_dropped_rows_is_left_out(site):
    assert site.write(y=cycle(0, 1, ""), x=cycle("", "", 7.5)).draft()["x"].kind == "left out"
    assert site.drafts["x"].is_warning


def test_a_job_without_the_new_keys_reads_as_before(site):
    site.write(y=cycle("Nil", "Minor", "Major"), x=cycle("345.1", "345.10"))
    job = {
        "x": Column("category", values=("345.1",)),
        "y": Column("category", values=("Major", "Minor"), predict=True),
    }
    found = fit(read(str(site.path)), job)
    assert not found.problems
    assert "345.1 = 345.10" in str(found.account.of(Lost.MERGED)[0].reason)
    assert samples(found).x.tolist() == [[1]] * 80


@pytest.mark.parametrize(
    "head",
    [
        "#Patient,Age,Sex\n#Its id,In years,Sex\n#STRING,NUMBER,STRING\n#1,1,1\nid,age,sex",
        "# exported by a, b, c\nid,age,sex",
        "# one, two\n" * 60 + "id,age,sex",
        "##format=4,2\n##source=a,b\n#id,age,sex",
        "#id,age,sex\np,UNK,m\nq,UNK,f",
    ],
)
def test_the_names_are_found_among_lines_that_begin_with_a_hash(site, head):
    site.path.write_text(head + "".join(f"\np{n},{40 + n},{'mf'[n % 2]}" for n in range(9)))
    assert [*read(str(site.path)).columns] == ["id", "age", "sex"]


POOLS = (
    AMOUNTS,
    [f"{amount} kg" for amount in AMOUNTS],
    [*map(date, DAYS)],
    ["5 mg", "1 g", "20 mg"],
    ["yes", "no"],
    ["Nil", "Minor", "Major", "major"],
    ["-", "+", "++"],
    ["AA", "Aa", "aa"],
    ["345.1", "345.10", "V30.00"],
    [*"aaaabbbb" * 5, *"cdefgh"],
)


@pytest.mark.parametrize("seed", range(24))
def test_what_goes_in_is_used_or_is_in_the_account(site, seed):
    chance = random.Random(seed)

    def drawn(pool, marks):
        mark, share = chance.choice(marks), chance.choice([0, 0.03, 0.2])
        return [mark if chance.random() < share else chance.choice(pool) for _ in range(ROWS)]

    marks = ["", "NA", "UNK", "not done", "-", "see note", "#REF!", "7 or 8"]
    cells = {f"x{n}": drawn(chance.choice(POOLS), marks) for n in range(5)}
    time = "days" * (seed % 2)
    y = drawn(["alive", "dead"] if time else chance.choice(POOLS[4:]), marks[:4])
    job = site.write(y=y, days=drawn(DAYS, marks[:5]), **cells).draft(time=time)
    found = site.fit()
    assert all("7 or 8" in str(problem) for problem in found.problems)
    assert found.problems == found.questions
    for account in (site.account, found.account):
        unused = {name for name in site.cells if job[name].kind in UNSEEN}
        assert {loss.name for loss in account.of(Lost.COLUMNS)} == unused
        for name in site.cells.keys() - unused:
            values = found.values[name]
            pairs = {
                pair for pair in zip(site.cells[name], values, strict=True) if pair[1] == pair[1]
            }
            if len(pairs) > len({value for _, value in pairs}):
                assert name in {loss.name for loss in account.of(Lost.MERGED)}
            lost = sum(loss.count for loss in account.of(Lost.CELLS) if loss.name == name)
            assert job[name].predict or numpy.isfinite(values).sum() + lost == ROWS
    assert site.account.of(Lost.ROWS) == found.account.of(Lost.ROWS)
    dropped, made = Counter(), samples(found)
    for loss in site.account.of(Lost.ROWS):
        dropped[loss.name] += loss.count
    assert len(made.y) + dropped.total() == ROWS
    if time:
        assert made.y[:, 1].sum() + dropped["y = dead"] == y.count("dead")
    else:
        assert dropped.total() == sum(cell in marks[:4] for cell in y)


@pytest.mark.parametrize(("preparation", "name"), [(0, "Years"), (3, "Years"), (4, "age")])
def test_a_stored_job_keeps_the_names_of_a_line_with_a_hash(site, preparation, name):
    rows = "".join(f"{40 + n % 30},{n % 2}\n" for n in range(ROWS))
    site.path.write_text("#Years,y\n#NUMBER,STRING\nage,y\n" + rows)
    job = {name: {"typical": 55, "spread": 9}, "y": {"kind": "yes/no", "predict": True}}
    found = by_columns(str(site.path), job, OwnTable(), data=Data(preparation=preparation))
    assert found.x[-1].tolist() == pytest.approx([(69 - 55) / 9])


@pytest.mark.parametrize(
    ("name", "kind"),
    [
        ("CD4", "number"),
        ("baseline_cd8", "number"),
        ("days_to_icd", "number"),
        ("dgns_cd_1", "category"),
    ],
)
def test_counts_of_immune_cells_are_no_codes(site, name, kind):
    assert site.write(**{name: cycle(250, 410, 780)}).draft()[name].kind == kind


def test_nil_is_a_value_whatever_the_other_rows_have(site):
    values = site.write(x=cycle("Nil", 1, 2, "many"), y=UNRELATED).draft()["x"].values
    assert site.write(x=cycle("Nil", 1)).fit().values["x"][0] == values.index("Nil")


def test_a_list_has_no_label_for_a_remark_or_a_missing_value(site):
    site.write(y=every(ROWS, "Mass; call Mrs Smith", cycle("Edema|Mass", "Mass", "not done")))
    assert "call Mrs Smith" not in site.draft()
    assert not site.fit().problems
    assert "not done" not in site.draft(classes=["call Mrs Smith"])
    assert samples(site.fit()).rows_without_target == ROWS // 3


def test_the_values_of_single_patients_stay_out_of_the_job_without_their_id(site):
    ids = [n // 10 for n in range(ROWS)]
    site.write(patient_id=[f"p{n}" for n in ids], town=[f"t{n % 7}" for n in ids])
    assert not site.draft(kinds={"patient_id": "left out"})["town"].values


def test_a_code_for_no_death_is_no_follow_up(site):
    site.write(death=every(2, 9999, DAYS), last=["", *DAYS[1:]])
    site.draft(time="death", censored_at="last")
    assert samples(site.fit()).y[:, 0].tolist() == DAYS[1:]
    site.write(death=DAYS, last=every(8, 9999, DAYS)).draft(time="death", censored_at="last")
    assert "--missing last=9999" in str(site.drafts["last"].remarks)


@pytest.mark.parametrize("never", ["9999-12-31", "1900-01-01"])
def test_a_placeholder_is_no_date(site, never):
    ends = [*map(date, DAYS)]
    site.write(dx=cycle(date(0)), death=every(2, never, ends), last=["", *ends[1:]])
    with pytest.raises(Unclear, match=r"a placeholder date in death.*--censored-at"):
        site.draft(time="death", since="dx")
    site.draft(time="death", since="dx", censored_at="last")
    assert samples(site.fit()).y[:, 0].tolist() == DAYS[1:]


@pytest.mark.parametrize("code", ["31.12.9999", "01/02/2020"])
def test_a_missing_date_is_named_as_it_is_written(site, code):
    site.write(dx=cycle(code, *(day.replace(".", code[2]) for day in ("02.01.2020", "21.03.2020"))))
    site.draft()
    assert "dx: a calendar date" in site.said
    site.draft(kinds={"dx": "date"}, missing={"dx": [code]})
    assert "dx (40): empty" in site.said


def test_a_likely_code_for_missing_is_a_warning(site):
    site.write(weight=every(9, 999, AMOUNTS)).draft()
    assert "# WARNING: 999 (14 rows)" in as_toml(site.drafts)


def test_redcaps_own_columns_are_no_inputs(site):
    site.write(redcap_event_name=cycle("a"), a_complete=cycle(2), rt_complete=cycle(0, 1, 1))
    left_out = {name for name, one in site.draft().items() if one.kind == "left out"}
    assert left_out == {"redcap_event_name", "a_complete"}
    assert site.draft(kinds={"a_complete": "category"})["a_complete"].kind == "category"


def test_a_patients_rows_are_to_be_joined(site):
    ids = [n // 2 for n in range(ROWS)]
    site.write(record_id=ids, y=cycle(0, "", 1, ""), bmi=every(2, "", AMOUNTS))
    assert site.draft()["bmi"].kind == "left out"
    assert "several rows, join them" in str(site.drafts["bmi"].why)
    assert site.draft(kinds={"bmi": "left out"})["record_id"].kind == "group"


def test_an_empty_list_is_named_by_its_column(site):
    site.write(y=["", *cycle("Mass", "Mass|Edema", "No Finding")[1:]]).draft()
    assert "1: an empty cell in y" in site.said


@pytest.mark.parametrize("kind", ["category", "number"])
def test_a_label_is_not_swapped_like_the_owners_codes(site, kind):
    column = Column(kind, values=("1", "2") * (kind == "category"), labels={"1": "Male"})
    table = read(str(site.write(sex=cycle(1, 2, "Male")).path))
    found = fit(table, {"sex": column}, OwnTable(values={"sex": {"1": "2", "2": "1"}}))
    one, two, male = found.values["sex"][:3]
    assert male == two < one


def test_an_ambiguous_date_is_quoted_to_the_owner_and_not_in_the_job(site):
    site.write(died=cycle("03/04/1951", "05/06/1951")).draft()
    assert "1951" in site.said
    assert "1951" not in as_toml(site.drafts)


@pytest.mark.parametrize("name", ["MRN", "Fallnummer", "Patient", "costs"])
def test_the_numbers_of_patients_are_no_input(name):
    drafted = draft_number(name, 1e6 + numpy.arange(200.0) ** 2, "")
    assert drafted.column.kind == ("number" if name == "costs" else "left out")
