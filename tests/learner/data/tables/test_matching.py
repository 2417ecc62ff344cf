import numpy as np
import pytest

from learner.data.tables.files.reading import read
from learner.data.tables.matching import fit
from learner.data.tables.samples import samples
from learner.data.tables.source import does_not_fit
from learner.job import columns
from learner.job.columns import OwnTable

JOB = columns.read({
    "creatinine": {"kind": "number", "unit": "mg/dl", "typical": 1.1, "spread": 0.4},
    "outcome": {"kind": "category", "values": ["home", "transfer"], "predict": True},
    "smoker": {"kind": "yes/no"},
    "ward": {"kind": "category", "values": ["north", "south"]},
})  # fmt: skip
HEAD = "Outcome,WARD,smoker,Creatinine (mg/dl)\n"
ROWS = "home,north,yes,1.5\ntransfer,South,no,0.7\nHOME,,ja,\n,north,no,1.1\n"


@pytest.fixture
def fitted(tmp_path):
    """Compare a table with JOB."""

    def made(text, **own):
        (tmp_path / "a.csv").write_text(text)
        return fit(read(str(tmp_path / "a.csv")), JOB, OwnTable(**own))

    return made


def test_columns_and_values_match_by_name(fitted):
    made = samples(fitted(HEAD + ROWS))
    assert np.allclose(made.x, [[1, 1, 1, 0], [-1, -1, 0, 1], [0, 1, 0, 0]])
    assert made.y.tolist() == [0, 1, 0]


def test_rows_without_the_predicted_value_are_left_out_and_said(fitted):
    found = fitted(HEAD + ROWS)
    samples(found)
    assert "1 row without outcome is left out" in list(map(str, found.notes))


@pytest.mark.parametrize(
    ("text", "problem", "told"),
    [
        (HEAD.replace("smoker", "smokes") + ROWS, "smoker: there is no such column; if it is"
         " smokes, write under", "no-column"),
        (HEAD.replace("smoker", "Tabak") + ROWS, "smoker: there is no such column; if it is"
         ' Tabak, write under [data.names]: "smoker" = "…"', "no-column"),
        (HEAD + ROWS.replace("transfer", "died"), "outcome: died (1 row) is not in the job",
         "values"),
        (HEAD.replace("mg/dl", "µmol/l") + ROWS, "creatinine: in µmol/l here, in mg/dl in the job",
         "unit"),
        (HEAD.replace(" (mg/dl)", "") + ROWS.replace("1.5", "133").replace("0.7", "62").replace(
            "1.1", "97"), "creatinine: 97 here, 1.1 in the job (88 times): another unit?",
         "unit"),
        (HEAD + ROWS.replace("yes", "often").replace("ja", "rarely"),
         "smoker: 2 cells are neither yes nor no: often, rarely (lines 2, 4)",
         "kind"),
        (HEAD + ROWS.replace("north", "Nord").replace("South", "Süd"),
         "ward: Nord (2 rows), Süd (1 row) are not in the job", "values"),
    ],
)  # fmt: skip
def test_a_table_that_does_not_fit_says_why(fitted, text, problem, told):
    found = fitted(text)
    assert len(found.problems) == 1
    assert problem in str(found.problems[0])
    assert found.problems[0].code == told  # nothing from the cells


def test_an_owners_own_words_and_units(fitted):
    text = "Entlassung,Station,Raucher,Krea\nnach Hause,Nord,ja,133\nverlegt,Süd,nein,62\n"
    names = {"outcome": "Entlassung", "ward": "Station", "smoker": "Raucher", "creatinine": "Krea"}
    values = {
        "outcome": {"home": "nach Hause", "transfer": "verlegt"},
        "ward": {"north": "Nord", "south": "Süd"},
    }
    found = fitted(text, names=names, values=values, factors={"creatinine": 1 / 88.4})
    assert not found.problems
    made = samples(found)
    assert made.y.tolist() == [0, 1]
    assert made.x[0, 0] == pytest.approx((133 / 88.4 - 1.1) / 0.4)


def test_few_odd_cells_are_missing_values_with_a_note(fitted):
    rows = "".join(f"{'home' if n % 2 else 'transfer'},north,yes,1.{n % 9}\n" for n in range(20))
    found = fitted(HEAD + rows + "home,north,yes,see notes\nhome,east,yes,#N/A\n")
    assert not found.problems
    notes = " ".join(map(str, found.notes))
    assert "1 cell is no number: see notes (line 22)" in notes
    assert "spreadsheet errors are missing values: #N/A (line 23)" in notes
    assert "east (1 row) is not in the job, and kept apart from its values" in notes


def test_an_owner_may_have_one_class(fitted):
    assert samples(fitted(HEAD + "home,north,yes,1\nhome,north,yes,1.2\n")).y.tolist() == [0, 0]


@pytest.mark.parametrize(("median", "fits"), [(1.1, True), (2.0, True), (0.3, True), (6, False)])
def test_other_patients_are_no_other_unit(fitted, median, fits):
    rows = "".join(f"{'home' if n % 2 else 'transfer'},north,yes,{median + n / 100}\n"
                   for n in range(10))  # fmt: skip
    assert (not fitted(HEAD + rows).problems) is fits


def test_a_column_that_a_site_never_measured_is_noted(fitted):
    found = fitted(HEAD + "home,north,,1\ntransfer,north,,1.2\n")
    assert not found.problems
    assert list(map(str, found.notes)) == ["smoker: has no values here; the model does without it"]


def test_a_wrong_table_of_thousands_of_columns_is_refused_at_once(tmp_path):
    def table(letter):
        names = [f"{letter}{number:05}" for number in range(3000)]
        (tmp_path / letter).write_text("\n".join([",".join(names), *[",".join("12" * 1500)] * 3]))
        return read(str(tmp_path / letter))

    job = columns.read({**{name: {} for name in table("a").columns},
                        "y": {"kind": "yes/no", "predict": True}})  # fmt: skip
    found = fit(table("b"), job)
    assert len(found.problems) == 3001
    assert len(found.unused) == 3000


def test_a_hint_never_guesses_which_word_means_which_value(fitted):
    text = HEAD + "verlegt,north,no,1\ndaheim,south,no,1\n"
    (problem,) = fitted(text).problems
    assert str(problem.message).endswith('"outcome" = {"home" = "…", "transfer" = "…"}')
    (problem,) = fitted(text, values={"outcome": {"home": "daheim"}}).problems
    assert str(problem.message).endswith('"outcome" = {"transfer" = "…", "home" = "daheim"}')
    (problem,) = fitted(HEAD + ROWS + "died,north,no,1\n").problems
    assert "data.values" not in str(problem.message)


def test_a_factor_is_checked_by_the_numbers_that_it_gives(fitted):
    text = HEAD.replace("mg/dl", "µmol/l") + "home,north,no,88\ntransfer,south,no,104\n"
    (problem,) = fitted(text, factors={"creatinine": 80}).problems
    assert str(problem.message).endswith('"creatinine" = 0.0125')
    (note,) = fitted(text, factors={"creatinine": 0.125}).notes
    assert "multiplied by 0.125, the numbers are far from those of the job" in str(note)
    for factor in (0.0125, 1):
        found = fitted(text, factors={"creatinine": factor})
        assert (found.problems, found.notes) == ([], [])


def test_an_owner_reads_that_new_settings_need_a_new_start(fitted):
    found = fitted(HEAD + ROWS.replace("transfer", "verlegt"))
    error = does_not_fit("a.csv", found.problems, OwnTable(file="/etc/own.toml"), notes=())
    assert "in /etc/own.toml, which you may have to create with its folder; then" in str(error)
