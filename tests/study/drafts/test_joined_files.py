"""Tables and folders of pictures that were put together from several."""

from dataclasses import replace

import pytest
from PIL import Image

from gossipd.inputs.preparation import NEWEST, REDUCED
from gossipd.inputs.proposal import Proposal
from gossipd_study.drafts.check import check
from gossipd_study.drafts.drafted_job import draft_job
from gossipd_study.drafts.proposals.match_view import matching_view
from learner.data.dataset import load_job
from learner.data.disk import folders
from learner.data.tables.files import sizes
from learner.data.tables.files.reading import read
from learner.data.tables.files.second_headers import second_headers_in
from learner.errors import LearnerError
from learner.job.columns import OwnTable
from learner.job.reading import job_from_toml
from tests.table_variants import workbook

NAMES = ["age", "creatinine", "sex", "outcome"]
SWAPPED = ["creatinine", "age", "sex", "outcome"]
CLASSES = ("blight", "mildew", "sound")


@pytest.fixture(autouse=True)
def in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def records(count, order=NAMES):
    rows = []
    for n in range(count):
        values = [30 + n % 50, 0.5 + n % 7 / 4, "mf"[n % 2], "home" if n % 3 else "transfer"]
        rows.append([values[NAMES.index(name)] for name in order])
    return rows


def write(lines, separator=","):
    if separator == "xlsx":
        raw = workbook(lines)
    else:
        raw = "".join(separator.join(map(str, line)) + "\n" for line in lines).encode()
    with open("ward", "wb") as file:
        file.write(raw)


def drafted(source="csv:ward", predict=("outcome",), **flags):
    """Return the draft's job, and all that its founder is told."""
    said = []
    text = draft_job(source, predict, "", OwnTable(), 1, base="none", say=said.append, **flags)
    return job_from_toml(text, source="the job"), "\n".join(map(str, said))


def checked(source="csv:ward", job=None):
    fits, lines = check(source, job, OwnTable())
    return fits, "\n".join(lines)


@pytest.mark.parametrize("separator", [",", ";", "xlsx"])
@pytest.mark.parametrize("above", [0, 1, 60])
def test_names_in_another_order_stop_a_draft(separator, above):
    write([NAMES, *records(above), SWAPPED, *records(40, SWAPPED)], separator)
    said = f"another order (line {above + 2}), so the rows below are misread: creatinine as age"
    with pytest.raises(LearnerError) as refusal:
        drafted()
    assert said in str(refusal.value)
    fits, text = checked()
    assert not fits
    assert text.count(said) == 1


@pytest.mark.parametrize(
    "line",
    [
        ["Creatinine", "AGE ", "Sex", "Outcome"],
        ["creatinine (mg/dL)", "age (years)", "sex", "outcome"],
        ["\ufeffage", "creatinine", "sex", "outcome"],
        ['\ufeff"age"', '"creatinine"', '"sex"', '"outcome"'],
        ["Age", "Creatinine", "Sex", "Outcome"],
    ],
)
def test_so_do_the_names_in_another_spelling(line):
    write([NAMES, *records(60), line, *records(40)])
    with pytest.raises(LearnerError, match=r"column names .*\(line 62\)"):
        drafted()


def test_so_does_a_line_with_most_of_the_names():
    write([NAMES, *records(60), ["crea", "age", "sex", "outcome"], *records(40, SWAPPED)])
    with pytest.raises(LearnerError, match=r"\(line 62\), so .* misread: age as creatinine"):
        drafted()


def test_a_first_part_that_is_taken_for_a_preamble_is_asked_about():
    write([NAMES, *records(2), [], SWAPPED, *records(90, SWAPPED)])
    assert "line 1 has the column names of line 5 in another order" in drafted()[1]


def test_each_chunk_of_a_long_file_names_its_second_headers(monkeypatch):
    monkeypatch.setattr(sizes, "chunk_rows", lambda columns: 50)
    write([NAMES, *records(160), SWAPPED, *records(40, SWAPPED)])
    chunks = read("ward", in_chunks=True).chunks()
    (note,) = [note for chunk in chunks for note in second_headers_in(chunk.notes)]
    assert "(line 162)" in note


@pytest.mark.parametrize("preparation", [REDUCED, NEWEST])
def test_a_stored_job_reads_the_same_rows_and_says_so(preparation):
    write([NAMES, *records(60)])
    job, _ = drafted()
    job = replace(job, data=replace(job.data, source="csv:ward", preparation=preparation))
    write([NAMES, *records(600), SWAPPED, *records(2, SWAPPED)])
    table = read("ward", preparation=preparation)
    assert list(table.columns["age"])[-3:] == ["creatinine", "0.5", "0.75"]
    assert "another order (line 602)" in checked(job=job)[1]
    with pytest.raises(LearnerError, match=r"does not fit the job. the column names .*line 602"):
        load_job(job, "", "")


def test_a_partners_table_with_swapped_columns_does_not_fit_when_it_is_checked():
    names = ["ward", "referrer", "outcome"]
    rows = [[f"w{n % 4}", f"w{n % 5}", "home" if n % 3 else "transfer"] for n in range(300)]
    write([names, *rows])
    job, _ = drafted()
    write([names, ["referrer", "ward", "outcome"], *rows])
    fits, text = checked(job=job)
    assert not fits
    assert text.count("another order (line 2)") == 1
    view = matching_view("csv:ward", read("ward"), job, OwnTable(), Proposal())
    assert not view["fits"]
    assert "another order (line 2)" in view["problems"][0]
    assert view["summary"] == "These data do not fit yet."


@pytest.mark.parametrize(
    "lines",
    [
        pytest.param([NAMES, *records(30), NAMES, *records(30)], id="the same header"),
        pytest.param([NAMES, *records(30), [40, 1, "sex", "home"]], id="one name"),
        pytest.param([[0, 1, 2], *[[5, 6.5, 7]] * 9, [2, 0, 1]], id="numbers as names"),
        pytest.param(
            [["ann", "bob", "cy"], *[["bob", "cy", "ann"], ["cy", "ann", "bob"]] * 9],
            id="all rows are names",
        ),
        pytest.param(
            [["cat", "dog"], *[["dog", "eel"], ["fox", "cat"]] * 9, ["dog", "cat"]],
            id="names are values",
        ),
        pytest.param([NAMES, [name.title() for name in NAMES], *records(30)], id="labels"),
    ],
)
def test_a_table_that_only_looks_joined_is_left_alone(lines):
    write(lines)
    assert second_headers_in(read("ward").notes) == []
    assert checked()[0]


def pictures(tmp_path, paths):
    for number, path in enumerate(paths):
        folder = tmp_path / "leaves" / path
        folder.mkdir(parents=True)
        for n in range(2):
            Image.new("L", (8, 8), 2 * number + n).save(folder / f"{number}-{n}.png")


def below(*outer, inner=CLASSES):
    return [f"{folder}/{name}" for folder in outer for name in inner]


@pytest.mark.parametrize(
    ("paths", "outer"),
    [
        (below("Training", "Testing"), "Testing, Training"),
        (below("Bern", "Graz", "Ulm"), "Bern, Graz, Ulm"),
        (below("a/images", "b/images"), "a, b"),
        (below("train/a", "train/b", "test/a"), "a, b"),
        ([*below("a"), *below("b", inner=("Blight", "MILDEW"))], "a, b"),
        ([*below("a", inner=[*CLASSES, *"uvwxyz"]), *below("b"), "unsorted"], "a, b"),
    ],
)
def test_folders_that_hold_the_same_folders_are_asked_about(tmp_path, paths, outer):
    pictures(tmp_path, paths)
    question = f"the folders {outer} are read as the classes, but hold the same folders: blight"
    assert question.lower() in drafted("folder:leaves", ())[1].lower()
    assert question.lower() in checked("folder:leaves")[1].lower()


@pytest.mark.parametrize(("training", "flat"), [("Training", "Testing"), ("train_set", "new")])
def test_so_is_a_training_set_beside_pictures_without_labels(tmp_path, training, flat):
    pictures(tmp_path, [*below(training), flat])
    question = f"the folder {training} is read as a class, but holds several folders: blight"
    assert question in drafted("folder:leaves", ())[1]
    assert question in checked("folder:leaves")[1]


def test_the_owner_confirms_such_classes_by_naming_them(tmp_path):
    pictures(tmp_path, below("cat", "dog", inner=("front", "side")))
    job, said = drafted("folder:leaves", (), classes=["cat", "dog"])
    assert job.data.classes == ("cat", "dog")
    assert "same folders" not in said + checked("folder:leaves", job)[1]


@pytest.mark.parametrize(
    "paths",
    [
        below("train", "test"),
        below("cat", "dog", inner=["images"]),
        [*below("ill", inner="abcde"), "well"],
        [*below("train", inner="ab"), *below("bus", inner="cd"), "car"],
        [*below("ill", inner="abcde"), *below("well", inner="defgh")],
    ],
)
def test_ordinary_folders_raise_no_question(tmp_path, paths):
    pictures(tmp_path, paths)
    assert folders.contents(tmp_path / "leaves").nesting() is None


def test_a_job_without_classes_keeps_the_outer_folders_and_says_so(tmp_path):
    pictures(tmp_path, below("Training", "Testing"))
    folder = folders.read(tmp_path / "leaves", (), folders.Look(8))
    assert (folder.names, len(folder.y)) == (("Testing", "Training"), 12)
    (note,) = map(str, folder.notes)
    assert "hold the same folders" in note
    assert "blight" not in note, "an inner folder may be a patient's"


def test_a_partner_is_told_where_the_classes_of_the_job_are(tmp_path):
    pictures(tmp_path, below("Training", "Testing"))
    with pytest.raises(LearnerError, match="the classes are inside Testing, Training; move"):
        folders.read(tmp_path / "leaves", CLASSES, folders.Look(8))


FEWER = ["age", "sex", "outcome"]


def with_semicolons(lines):
    return [[";".join(map(str, line))] for line in lines]


@pytest.mark.parametrize(
    ("lines", "question", "rows"),
    [
        (
            [FEWER, *records(100, FEWER), SWAPPED, *records(100, SWAPPED)],
            "line 1 has column names too, but the table is read from line 102 on, so 100 lines",
            100,
        ),
        ([NAMES, *records(30), FEWER, *records(200, FEWER)], "so 30 lines are left out", 200),
        ([*with_semicolons([NAMES, *records(9)]), NAMES, *records(90)], "so 9 lines are", 90),
        (
            [NAMES, *records(200), *with_semicolons([SWAPPED, *records(15, SWAPPED)])],
            "(line 202), with other columns or another separator, so 15 lines are left out",
            200,
        ),
        ([NAMES, *records(90), [], FEWER, *records(5, FEWER)], "so 5 lines are left out", 90),
        ([NAMES, *records(90), *with_semicolons(records(5))], "separator (from line 92)", 90),
    ],
)
def test_a_part_that_is_left_out_is_asked_about_and_stays_out(lines, question, rows):
    write(lines)
    assert question in drafted()[1]
    assert question in checked()[1]
    assert len(read("ward")) == rows


@pytest.mark.parametrize(
    "lines",
    [
        [FEWER, *records(400, FEWER), SWAPPED, *records(100, SWAPPED)],
        [NAMES, *records(400), FEWER, *records(100, FEWER)],
        [NAMES, *records(400), *with_semicolons([NAMES, *records(100)])],
    ],
)
def test_the_refusal_of_a_longer_part_names_its_header(lines):
    write(lines)
    with pytest.raises(LearnerError, match=r"names stand again \(line 402\).*the same columns"):
        drafted()


@pytest.mark.parametrize("separator", [",", "xlsx"])
def test_names_in_other_words_stop_a_draft(separator):
    german = ["Kreatinin", "Alter", "Geschlecht", "Ausgang"]
    write([NAMES, *records(100), german, *records(100, SWAPPED)], separator)
    question = "words in all columns of numbers (line 102)"
    with pytest.raises(LearnerError) as refusal:
        drafted()
    assert question in str(refusal.value)
    fits, text = checked()
    assert not fits
    assert question in text
    assert len(read("ward")) == 201


@pytest.mark.parametrize(
    "lines",
    [
        [NAMES, *records(50), ["refused", "clotted", "m", "home"], *records(50)],
        [NAMES, *records(50), ["refused"] * 4, *records(50)],
        [NAMES, *records(50), ["n/a", "unknown", "", ""], *records(50)],
        [NAMES, *records(50), [">89", "<0.1", "", ""], *records(50)],
        [["#Age", "Creatinine", "Sex", "End"], ["#INT", "REAL", "STR", "STR"], NAMES, *records(50)],
        [["Sorted by", "age", "sex"], ["Exported:", "3 May"], [], NAMES, *records(50)],
        [NAMES, *records(50), [], ["Filters: age; sex; outcome"], ["End of export"]],
    ],
)
def test_odd_records_and_remarks_are_no_further_parts(lines):
    write(lines)
    assert second_headers_in(read("ward").notes) == []
