import re

import numpy as np
import pyarrow
import pytest
import torch
from PIL import Image
from pyarrow import parquet

import gossipd
from gossipd_study.commands.answer_file import unnamed_file, write_csv
from gossipd_study.commands.prediction_text import answers as shown_answers
from gossipd_study.results import right_answers
from gossipd_study.results.prediction import answered
from gossipd_study.results.row_notes import RowNotes
from learner.data.tables.files import reading, sizes, text_form
from learner.errors import LearnerError
from learner.job.reading import job_from_table
from learner.protocol.messages import Configure, Export
from learner.session import Session
from tests.table_variants import workbook

COLUMNS = {
    "age": {"kind": "number", "typical": 60, "spread": 20, "unit": "years"},
    "smoker": {"kind": "yes/no"},
    "patient": {"kind": "left out"},
}
OUTCOME = {"kind": "category", "values": ["home", "transfer"], "predict": True}


@pytest.fixture
def exported(tmp_path):
    """Export the initial model of a job. Returns the file, and the module."""

    def made(table, source=""):
        job = job_from_table({"model": {"options": {"hidden": [8]}}} | table, source="the job")
        command = Configure(
            job.to_json(), source, "", 0, str(tmp_path / "3-0123456789abcdef"), False, 1
        )
        session = Session(command, lambda working: None)
        session.export(Export(str(tmp_path / "model.safetensors")), b"")
        return str(tmp_path / "model.safetensors"), session._trainer.module().eval()

    return made


@pytest.fixture
def ward(exported, tmp_path):
    """A model for tables."""
    rows = [f"P{n},{20 + n},{('no', 'yes')[n % 2]},{('home', 'transfer')[n % 3 // 2]}"
            for n in range(40)]  # fmt: skip
    (tmp_path / "ward.csv").write_text("\n".join(["patient,age,smoker,outcome", *rows]))
    columns = COLUMNS | {"outcome": OUTCOME}
    return exported({"data": {"columns": columns}}, f"csv:{tmp_path}/ward.csv")[0]


def ask(file, path, text="", **more):
    if text:
        path.write_text(text)
    return answered(file, str(path), {}, **more)


def test_a_table_is_answered_row_by_row_as_gossipd_load_does(ward, tmp_path):
    found = ask(ward, tmp_path / "new.csv", "patient,Age,smoker\nA,33,yes\nB,71,no\n",
                keep=["patient"])  # fmt: skip
    model = gossipd.load(ward)
    expected = model.predict({"age": 33, "smoker": "yes"})
    first, second = found["rows"]
    assert first["values"] == pytest.approx(expected)
    assert first["answer"] == max(expected, key=expected.get)
    assert (first["record"], first["kept"], second["record"]) == ("line 2", {"patient": "A"},
                                                                  "line 3")  # fmt: skip
    assert (found["figures"], found["notes"]) == ([], [])


def test_what_cannot_be_read_is_named_and_the_rest_is_answered(ward, tmp_path):
    text = "patient,age,smoker\nA,old,yes\nB,,\nC,50,perhaps\n"
    found = ask(ward, tmp_path / "new.csv", text)
    assert [row["record"] for row in found["rows"]] == ["line 2", "line 4"]
    assert "age: 1 cell is no number: old (line 2)" in " ".join(found["notes"])
    assert "smoker: 1 cell is neither yes nor no: perhaps (line 4)" in " ".join(found["notes"])
    assert "line 3: there is nothing that the model can read" in found["notes"]
    with pytest.raises(LearnerError, match="no record can be read"):
        ask(ward, tmp_path / "new.csv", "patient,age,smoker\nB,,\n")


def test_empty_cells_are_named_briefly(ward, tmp_path):
    found = ask(ward, tmp_path / "new.csv", "age,smoker\n50,no\n60,\n" + 500 * "70,no\nNA,no\n")
    assert found["notes"] == [
        "age: 500 cells are empty (lines 5, 7, 9, 11, 13, …)",
        "smoker: 1 cell is empty (line 3)",
        "501 answers were given without the values of empty cells, and may be less exact",
    ]


@pytest.mark.parametrize(
    "ids", [["000071", "72"], ["7.1", "7.10"], ["9100000000000003", "9100000000000004"]]
)
def test_kept_cells_are_as_they_stand_in_the_table(ward, tmp_path, ids):
    text = "patient,age,smoker\n" + "".join(f"{one},50.25,no\n" for one in ids)
    found = ask(ward, tmp_path / "new.csv", text, keep=["patient"])
    assert [row["kept"]["patient"] for row in found["rows"]] == ids


def test_one_old_patient_has_no_other_unit_but_twenty_have(ward, tmp_path):
    row = "A,300,yes\n"
    found = ask(ward, tmp_path / "new.csv", "patient,age,smoker\n" + row)
    assert "another unit?" in found["notes"][0]
    with pytest.raises(LearnerError, match="another unit"):
        ask(ward, tmp_path / "new.csv", "patient,age,smoker\n" + 20 * row)
    with pytest.raises(LearnerError, match="age: in months here, in years in the job"):
        ask(ward, tmp_path / "new.csv", "patient,age (months),smoker\n" + row)


def test_a_missing_column_is_refused_by_its_name(ward, tmp_path):
    with pytest.raises(LearnerError, match=r"smoker: there is no such column.*an empty column"):
        ask(ward, tmp_path / "new.csv", "patient,age\nA,40\n")
    with pytest.raises(LearnerError, match=r"no column 'patent' .did you mean 'patient'"):
        ask(ward, tmp_path / "new.csv", "patient,age,smoker\nA,40,no\n", keep=["patent"])


def test_right_answers_in_the_table_give_the_accuracy(ward, tmp_path):
    text = "age,smoker\n30,yes\n40,no\n70,yes\n80,no\n"
    answers = [row["answer"] for row in ask(ward, tmp_path / "new.csv", text)["rows"]]
    other = {"home": "transfer", "transfer": "home"}[answers[1]]
    right = ["outcome", answers[0], other, answers[2], ""]
    rows = [f"{row},{word}" for row, word in zip(text.split(), right, strict=True)]
    found = ask(ward, tmp_path / "new.csv", "\n".join(rows))
    assert found["figures"] == [{"name": "", "accuracy": 2 / 3, "records": 3}]
    assert [row["right"] for row in found["rows"]] == [answers[0], other, answers[2], None]


def test_numbers_have_their_units_and_their_error(exported, tmp_path):
    rows = "\n".join(f"{n},{100 + n},{5 - n}" for n in range(30))
    (tmp_path / "a.csv").write_text(f"age,pulse,score\n{rows}")
    columns = {"age": {"typical": 15, "spread": 9}} | {
        name: {"typical": typical, "spread": 9, "predict": True}
        for name, typical in (("pulse", 115), ("score", -10))
    }
    file, _ = exported({"data": {"columns": columns}}, f"csv:{tmp_path}/a.csv")
    expected = gossipd.load(file).predict({"age": 7})
    found = ask(file, tmp_path / "new.csv", "age,pulse,score\n7,100,-10\n")
    assert found["rows"][0]["values"] == pytest.approx(expected)
    assert expected.keys() == {"pulse", "score"}
    errors = {figure["name"]: figure["error"] for figure in found["figures"]}
    assert errors == pytest.approx({"pulse": abs(expected["pulse"] - 100),
                                    "score": abs(expected["score"] + 10)})  # fmt: skip


def test_a_table_of_plain_numbers_is_matched_by_its_names(exported, tmp_path):
    rows = "\n".join(f"{n},{n % 5},{('a', 'b')[n % 2]}" for n in range(30))
    (tmp_path / "a.csv").write_text(f"width,height (cm),kind\n{rows}")
    data = {"source": "own", "options": {"target": "kind"}}
    file, module = exported({"data": data}, f"csv:{tmp_path}/a.csv")
    text = "Height,width,kind\n3,7,b\n,8,a\n"
    found = ask(file, tmp_path / "new.csv", text)
    with torch.no_grad():
        chances = module(torch.tensor([[7.0, 3.0]])).softmax(1)[0].tolist()
    (row,) = found["rows"]
    assert [*row["values"].values()] == pytest.approx(chances)
    assert row["right"] == "b"
    assert gossipd.load(file).predict({"height": 3, "width": 7}) == pytest.approx(row["values"])
    with pytest.raises(LearnerError, match="has no column height"):
        ask(file, tmp_path / "new.csv", "width,kind\n7,b\n")


def test_pictures_in_folders_of_their_classes_give_the_accuracy(exported, tmp_path):
    for label, grey in (("a", 40), ("b", 220)):
        (tmp_path / "scans" / label).mkdir(parents=True)
        for number in range(4):
            image = Image.fromarray(np.full((12, 16), grey + number, np.uint8))
            image.save(tmp_path / "scans" / label / f"{number}.png")
    data = {"source": "own", "image_size": 8, "classes": ["a", "b"]}
    file, _ = exported({"data": data}, f"folder:{tmp_path}/scans")
    (tmp_path / "scans" / "a" / "0.png").write_bytes(b"no picture")
    found = ask(file, tmp_path / "scans")
    assert len(found["rows"]) == found["figures"][0]["records"] == 7
    assert "a/0.png is not readable as a picture" in found["notes"][0]
    one = ask(file, tmp_path / "scans" / "b" / "1.png")
    assert one["rows"][0]["values"] == pytest.approx(found["rows"][4]["values"], abs=1e-6)
    with pytest.raises(LearnerError, match="does not read tables; give a picture"):
        ask(file, tmp_path / "new.csv", "a,b\n1,2\n")


@pytest.mark.parametrize(("preparation", "answered"), [(2, 2), (3, 4)])
@pytest.mark.posix("links need special rights on Windows")
def test_every_file_gets_an_answer_or_is_counted(exported, tmp_path, preparation, answered):
    for number, name in enumerate(["scans/a/0", "scans/a/1", "scans/b/0", "scans/b/1"] * 2):
        (file := tmp_path / f"{name}{number}.png").parent.mkdir(parents=True, exist_ok=True)
        Image.new("L", (8, 8), number).save(file)
    data = {"source": "own", "image_size": 8, "preparation": preparation}
    file, _ = exported({"data": data}, f"folder:{tmp_path}/scans")
    for name in ("a/00.png", "a/11.png", "b/02.png", "b/13.png"):
        (tmp_path / "scans" / name).unlink()
    (tmp_path / "scans" / "a" / "more").symlink_to(tmp_path / "scans" / "b")
    (tmp_path / "scans" / "a" / "film.mp4").touch()
    found = ask(file, tmp_path / "scans" / "a")
    assert len(found["rows"]) == answered
    notes = "\n".join(found["notes"])
    assert re.search(r"1 file is not used: videos; .* \(film.mp4\)", notes)
    assert ("2 files are not used: a linked folder" in notes) == (preparation == 2)


def test_arrays_are_answered_in_their_order(exported, tmp_path):
    x = np.random.default_rng(1).normal(size=(30, 3))
    np.savez(tmp_path / "a.npz", x=x, y=x[:, :1])
    data = {"source": "own", "target": "value"}
    file, module = exported({"data": data}, f"npz:{tmp_path}/a.npz")
    found = ask(file, tmp_path / "a.npz")
    with torch.no_grad():
        expected = module(torch.tensor(x).float())[:, 0].tolist()
    assert [row["values"]["0"] for row in found["rows"]] == pytest.approx(expected, abs=1e-6)
    assert found["figures"][0]["records"] == 30


def test_own_code_runs_only_if_the_user_names_it(exported, tmp_path):
    file, module = exported({"model": {"name": "learner.model.networks:mlp"}})
    np.savez(tmp_path / "a.npz", x=np.zeros((1, 1, 8, 8), np.uint8))
    with pytest.raises(LearnerError, match=r"add: --network learner\.model\.networks:mlp"):
        ask(file, tmp_path / "a.npz")
    found = ask(file, tmp_path / "a.npz", network="learner.model.networks:mlp")
    with torch.no_grad():
        expected = module(torch.zeros(1, 1, 8, 8)).softmax(1)[0].tolist()
    assert [*found["rows"][0]["values"].values()] == pytest.approx(expected)


def test_only_the_code_that_was_passed_on_runs_and_never_that_of_the_file(exported, tmp_path):
    code = "from gossipd.inputs.networks import mlp\n\nbuild = mlp\n"
    file, _ = exported({"model": {"name": "net.py:build", "code": code}})
    np.savez(tmp_path / "a.npz", x=np.zeros((1, 1, 8, 8), np.uint8))
    assert ask(file, tmp_path / "a.npz", network="net.py:build", code=code)["rows"]
    with pytest.raises(LearnerError, match="has no 'build'"):
        ask(file, tmp_path / "a.npz", network="net.py:build")
    with pytest.raises(ValueError, match="give the function"):
        gossipd.load(file).network()


def test_without_records_the_file_says_what_it_is(ward):
    facts = answered(ward, "", {})["facts"]
    assert facts["classes"] == ["home", "transfer"]
    assert facts["job"]["name"] == "digits"
    assert facts["figures"]["records"] == 8
    assert {"gossipd", "torch", "python"} <= facts["versions"].keys()
    assert "data" not in facts["job"]


def test_a_record_that_is_unlike_those_of_training_is_named(ward, tmp_path):
    found = ask(ward, tmp_path / "new.csv", "age,smoker\n50,no\n610,no\n70,no\n")
    assert found["notes"] == [
        "age is far from the job's 60 ± 20 years (line 3); these answers may be wrong"
    ]


def test_a_threshold_changes_the_decisions_and_not_the_probabilities(ward, tmp_path):
    usual = ask(ward, tmp_path / "ward.csv")
    risks = [row["values"]["transfer"] for row in usual["rows"]]
    threshold = sum(sorted(risks)[9:11]) / 2
    found = ask(ward, tmp_path / "ward.csv", threshold=threshold)
    said = [row["answer"] for row in found["rows"]]
    assert said == ["transfer" if risk > threshold else "home" for risk in risks]
    assert gossipd.load(ward).decide({"age": 20, "smoker": "no"}, threshold=threshold) == said[0]
    events = [row["answer"] for row in found["rows"] if row["right"] == "transfer"]
    metrics = found["metrics"]
    assert metrics["sensitivity"]["model"] == events.count("transfer") / 13
    assert metrics["sensitivity"]["constant"] == (threshold < 13 / 40)
    assert metrics["accuracy"]["model"] == found["figures"][0]["accuracy"]
    assert all(metrics[name] == usual["metrics"][name] for name in ("auroc", "brier"))
    assert usual["metrics"]["accuracy"]["constant"] == 27 / 40
    text = shown_answers(found)
    assert re.search(r"FIGURE +MODEL +CONSTANT ANSWER\nAUROC +0\.\d+ +0\.500", text)
    assert "sensitivity for transfer" in text
    assert "the answer is transfer if its probability is above" in text

    other = ask(ward, tmp_path / "ward.csv", threshold=1 - threshold, event="home")
    assert [row["answer"] for row in other["rows"]] == said
    assert other["metrics"]["specificity"] == metrics["sensitivity"]


def test_a_threshold_that_the_model_cannot_have_is_refused(ward, exported, tmp_path):
    for threshold in (0, 1, 10, float("nan")):
        with pytest.raises(ValueError, match="between 0 and 1"):
            ask(ward, tmp_path / "ward.csv", threshold=threshold)
    with pytest.raises(ValueError, match="'died' is neither 'home' nor 'transfer'"):
        ask(ward, tmp_path / "ward.csv", event="died")
    with pytest.raises(ValueError, match="the model has 10 classes"):
        gossipd.load(exported({})[0]).scoring(threshold=0.2)


def test_labels_of_a_table_are_compared_at_the_threshold(exported, tmp_path):
    rows = [f"{n},{('yes', 'no', 'no', 'no')[n % 4]},{('yes', 'no')[n % 2]}" for n in range(40)]
    (tmp_path / "a.csv").write_text("\n".join(["age,cough,fever", *rows]))
    label = {"kind": "yes/no", "predict": True}
    columns = {"age": {"typical": 20, "spread": 20}, "cough": label, "fever": label}
    file, _ = exported({"data": {"columns": columns}}, f"csv:{tmp_path}/a.csv")
    found = ask(file, tmp_path / "a.csv", threshold=0.001)
    assert found["rows"][0]["answer"] == ["cough", "fever"]
    assert [figure["accuracy"] for figure in found["figures"]] == [0.25, 0.5]
    assert found["metrics"]["accuracy"]["model"] == 0.375
    assert "cough, fever" in shown_answers(found)


def test_values_have_their_error_in_the_columns_unit(exported, tmp_path):
    (tmp_path / "a.csv").write_text("age,pulse\n" + "".join(f"{n},{60 + n}\n" for n in range(30)))
    pulse = {"typical": 75, "spread": 9, "predict": True, "unit": "bpm"}
    columns = {"age": {"typical": 15, "spread": 9}, "pulse": pulse}
    file, _ = exported({"data": {"columns": columns}}, f"csv:{tmp_path}/a.csv")
    found = ask(file, tmp_path / "a.csv")
    error = {"model": found["figures"][0]["error"], "constant": 7.5}
    assert found["metrics"]["mean_absolute_error"] == pytest.approx(error)
    assert found["metrics"]["r2"]["constant"] == 0
    assert "7.5 bpm" in shown_answers(found)
    assert 3 < gossipd.load(file).facts["figures"]["mean_absolute_error"] < 15


def test_the_jobs_event_is_in_the_file(ward, exported, tmp_path):
    data = {"columns": COLUMNS | {"outcome": OUTCOME}, "event": "home"}
    file, _ = exported({"data": data}, f"csv:{tmp_path}/ward.csv")
    assert gossipd.load(file).scoring().event_name == "home"


@pytest.fixture
def in_chunks(monkeypatch):
    """Call it, and a table of more than 100 rows is read in parts, from small blocks."""

    def begin():
        monkeypatch.setattr(sizes, "MAX_CHUNK_ROWS", 100)
        monkeypatch.setattr(text_form, "BLOCK_BYTES", 2000)
        monkeypatch.setattr(text_form, "LINES_IN_BLOCK", 1)

    return begin


def long_table(**lines):
    rows = [
        f"{n:05},{str(20 + n % 70) * (n % 45 > 0)},{('no', 'yes')[n % 2]},"
        + ("home", "transfer")[n % 3 // 2]
        for n in range(500)
    ]
    rows = [lines.get(f"line_{line}", row) for line, row in enumerate(rows, 2)]
    return "\n".join(["patient,age,smoker,outcome", *rows])


def assert_same_rows(found, expected):
    for one, other in zip(found["rows"], expected["rows"], strict=True):
        assert one == other | {"values": pytest.approx(other["values"], abs=1e-6)}


@pytest.mark.parametrize(
    "lines",
    [
        {},
        {"line_9": "", "line_150": "a remark", "line_300": "1,900,no,", "line_400": "2,,,home"},
        {"line_120": '"two\nlines",50,no,home', "line_480": "x,50 years,no,home"},
        {"line_333": "P" * 900 + ",50,no,home"},  # longer than a part's blocks
        {"line_101": "Total,50,no,home"},
        {f"line_{n}": f"{n},{n},no,home" for n in range(400, 502)},  # no other unit
    ],
)
def test_a_table_in_parts_gets_the_same_answers_and_notes(ward, tmp_path, in_chunks, lines):
    whole = ask(ward, tmp_path / "new.csv", long_table(**lines), keep=["patient"])
    in_chunks()
    assert len([*reading.read(str(tmp_path / "new.csv"), in_chunks=True).chunks()]) == 5
    found = ask(ward, tmp_path / "new.csv", keep=["patient"])
    assert_same_rows(found, whole)
    assert (found["notes"], found["figures"]) == (whole["notes"], whole["figures"])
    assert found["metrics"]["brier"] == pytest.approx(whole["metrics"]["brier"])


@pytest.mark.parametrize("row_group", [7, 130, 1000])
def test_parquet_in_parts_gets_the_same_answers_and_notes(ward, tmp_path, in_chunks, row_group):
    rows = [
        {
            "patient": f"{n:05}" if n > 150 else None,
            "visits": [n],
            "age": 900 if n == 333 else 20 + n % 70 if n % 45 else None,
            "smoker": "perhaps" if n == 222 else ("no", "yes")[n % 2],
            "outcome": ("home", "transfer")[n % 3 // 2],
        }
        for n in range(493)
    ]
    file = tmp_path / "new.parquet"
    parquet.write_table(pyarrow.Table.from_pylist(rows), file, row_group_size=row_group)
    whole = ask(ward, file, keep=["patient"])
    in_chunks()
    sample = reading.read(str(file), in_chunks=True)
    assert [*map(len, sample.chunks())] == [100, 100, 100, 100, 93]
    ids = sample.columns["patient"]
    assert [*ids] == [rows[line - 1]["patient"] or "" for line in sample.lines]
    assert {*ids.texts} == {*ids}
    found = ask(ward, file, keep=["patient"])
    assert_same_rows(found, whole)
    assert (found["notes"], found["figures"]) == (whole["notes"], whole["figures"])


def test_long_parquet_has_its_dates_in_one_order(tmp_path, in_chunks):
    in_chunks()
    days = ["01/02/2024"] * 199 + ["13/02/2024"]
    parquet.write_table(pyarrow.table({"day": days, "n": range(200)}), tmp_path / "a")
    table = reading.read(str(tmp_path / "a"), in_chunks=True)
    assert table.columns["day"].counts == {"2024-02-01": 199, "2024-02-13": 1}


def test_a_note_on_one_part_names_its_lines(ward, tmp_path, in_chunks):
    in_chunks()
    text = long_table(line_250="1,old,no,home") + "\n,,," * 200
    found = ask(ward, tmp_path / "new.csv", text)
    assert len(found["rows"]) == 500
    assert found["notes"][0].startswith("age: 1 cell is no number: old (line 250)")


def test_a_note_without_lines_gets_those_of_its_part():
    notes = RowNotes()
    notes.begin(np.arange(2, 10), ["everywhere"])
    notes.begin(np.arange(10, 20), ["everywhere", "only here"])
    assert [*map(str, notes.messages({}))] == ["everywhere", "lines 10 to 19: only here"]


def test_a_missing_folder_for_the_answers_is_named(tmp_path):
    with pytest.raises(OSError, match="absent: No such file or directory; choose another"):
        unnamed_file(tmp_path / "absent" / "answers.csv")


def test_a_long_table_with_another_unit_is_refused(ward, tmp_path, in_chunks):
    in_chunks()
    text = "age,smoker\n" + "".join(f"{365 * (20 + n % 70)},no\n" for n in range(500))
    with pytest.raises(LearnerError, match="another unit"):
        ask(ward, tmp_path / "new.csv", text)


@pytest.mark.parametrize(("end", "step"), [("first", 1), ("last", -1)])
@pytest.mark.parametrize("order", [list, sorted])
def test_a_unit_that_changes_within_a_table_is_named(ward, tmp_path, end, step, order):
    ages = order((365 if n > 200 else 1) * (40 + n % 40) for n in range(500))
    rows = [f"{age},no" for age in ages]
    with pytest.raises(LearnerError, match=f"the {end} rows seem to fit. If the unit changes"):
        ask(ward, tmp_path / "new.csv", "\n".join(["age,smoker", *rows[::step]]))


def test_the_small_numbers_of_a_sorted_table_are_no_second_unit(ward, tmp_path):
    with pytest.raises(LearnerError, match="another unit"):
        ask(ward, tmp_path / "new.csv", "age,smoker" + "".join(f"\n{2 * n},no" for n in range(500)))


def test_a_part_without_values_counts_among_the_empty_cells(ward, tmp_path, in_chunks):
    text = long_table(**{f"line_{n}": f"{n},,no,home" for n in range(2, 223)})
    whole = ask(ward, tmp_path / "new.csv", text)
    in_chunks()
    assert whole["notes"][0].startswith("age: 228 cells are empty")
    assert ask(ward, tmp_path / "new.csv")["notes"][-2:] == whole["notes"]


def test_empty_cells_are_counted_also_if_the_sample_has_no_value(ward, tmp_path, in_chunks):
    in_chunks()
    text = long_table(**{f"line_{n}": f"{n},,no,home" for n in range(2, 502) if n != 304})
    assert ask(ward, tmp_path / "new.csv", text)["notes"][-2].startswith("age: 499 cells are empty")


@pytest.mark.parametrize("encoding", ["DELTA_BYTE_ARRAY", "DELTA_LENGTH_BYTE_ARRAY"])
def test_an_unsupported_encoding_of_parquet_is_named(ward, tmp_path, encoding):
    table, file = pyarrow.table({"age": [50], "smoker": ["no"]}), tmp_path / "a"
    parquet.write_table(table, file, use_dictionary=False, column_encoding={"smoker": encoding})
    with pytest.raises(LearnerError, match="has DELTA-encoded texts"):
        ask(ward, file)


def test_bytes_that_are_no_text_leave_no_part_without_its_ids(ward, tmp_path, in_chunks):
    in_chunks()
    columns = {"patient": [b"a"] * 199 + [b"\xfc"], "age": [50] * 200, "smoker": ["no"] * 200}
    parquet.write_table(pyarrow.table(columns), tmp_path / "a")
    with pytest.raises(LearnerError, match="patient: its bytes are not all UTF-8"):
        ask(ward, tmp_path / "a", keep=["patient"])


def test_a_damaged_page_of_parquet_is_named(ward, tmp_path):
    parquet.write_table(pyarrow.table({"age": [50], "smoker": ["no"]}), file := tmp_path / "a")
    file.write_bytes(b"PAR1\xff\xff\xff\xff" + file.read_bytes()[8:])
    with pytest.raises(LearnerError, match=r"no readable Parquet file.*copy or write it again$"):
        ask(ward, file)


def test_a_long_table_has_its_dates_in_one_order(tmp_path, in_chunks):
    in_chunks()
    (tmp_path / "a.csv").write_text("day,n\n" + "01/02/2024,1\n" * 100 + "13/02/2024,1\n" * 100)
    table = reading.read(str(tmp_path / "a.csv"), in_chunks=True)
    assert table.unclear == {}
    assert table.columns["day"].counts == {"2024-02-01": 100, "2024-02-13": 100}


def test_the_metrics_of_very_many_records_are_of_a_sample(ward, tmp_path, in_chunks, monkeypatch):
    whole = ask(ward, tmp_path / "new.csv", long_table())
    in_chunks()
    monkeypatch.setattr(right_answers, "MAX_OUTPUTS", 0)
    monkeypatch.setattr(right_answers, "MIN_LIMIT", 400)
    exact = ask(ward, tmp_path / "new.csv")  # as for --json
    assert exact["notes"] == whole["notes"]
    assert exact["metrics"]["brier"] == pytest.approx(whole["metrics"]["brier"])
    found = ask(ward, tmp_path / "new.csv", most_rows=20)
    assert re.search(r"random sample: 2\d\d of the 500 records", found["notes"][-1])
    assert found["figures"] == whole["figures"]
    assert found["metrics"]["brier"] == pytest.approx(whole["metrics"]["brier"], abs=0.05)


def test_the_file_has_all_answers_or_stays_as_it_was(ward, tmp_path, in_chunks):
    in_chunks()
    unknown = {f"line_{n}": f"{n},50,no," for n in range(2, 200)}
    text, output = long_table(**unknown, line_450="=Jörg,50,no,home"), tmp_path / "answers.csv"
    whole = ask(ward, tmp_path / "new.csv", text, keep=["patient"])
    write_csv(whole, tmp_path / "expected.csv")
    with unnamed_file(output) as file:
        more = {"keep": ["patient"], "most_rows": 50, "descriptor": file.fileno()}
        found = ask(ward, tmp_path / "new.csv", **more)
        file.seek(0)
        lines = [*file]
    assert (len(found["rows"]), shown_answers(found)) == (50, shown_answers(whole))
    write_csv(found, output, lines)
    for end in ([], [lines[-1][:-9]], [b"[1, 2]"]):
        with pytest.raises(ValueError, match=r"400 of 500|Unterminated|items"):
            write_csv(found, output, lines[:-1] + end)
    assert output.read_bytes() == (tmp_path / "expected.csv").read_bytes()


@pytest.mark.parametrize(("rare", "usual"), [("50.5", "41.125"), ("#DIV/0!", "41")])
def test_one_rare_cell_means_the_same_in_a_long_table(ward, tmp_path, monkeypatch, rare, usual):
    rows = [f"{rare if n == 17 else usual};no;{n},5" for n in range(500)]
    text = "\n".join(["age;smoker;patient", *rows])
    whole = ask(ward, tmp_path / "new.csv", text)
    monkeypatch.setattr(sizes, "MAX_CHUNK_ROWS", 100)
    long = ask(ward, tmp_path / "new.csv", text, device="cpu")
    assert len(long["notes"]) == len(whole["notes"])
    for one, other in zip(long["rows"], whole["rows"], strict=True):
        assert one["values"] == pytest.approx(other["values"])


def test_the_page_gets_only_remedies_that_its_form_for_predictions_has(ward, tmp_path):
    with pytest.raises(LearnerError, match=r"write under \[data\]: decimal") as unclear:
        ask(ward, tmp_path / "new.tsv", "age\tsmoker\n33,500\tyes\n71,250\tno\n")
    shown = unclear.value.message.for_page()
    assert (shown.advice, shown.field) == ("choose the decimal mark", "decimal")

    with pytest.raises(LearnerError, match=r"data\.names") as missing:
        ask(ward, tmp_path / "new.csv", "Alter,smoker\n33,yes\n71,no\n")
    assert missing.value.message.for_page().advice == (
        "write this column as in the file that you chose for the study; what was not measured may"
        " be an empty column"
    )


def test_a_mistyped_sheet_is_named_with_its_input(ward, tmp_path):
    (tmp_path / "new.xlsx").write_bytes(workbook([["age", "smoker"], [33, "yes"]]))
    with pytest.raises(LearnerError, match="has no sheet 'Mar'; name one of: ") as refused:
        ask(ward, tmp_path / "new.xlsx#Mar")
    assert refused.value.message.field == "sheet"


def test_a_column_that_cannot_be_read_puts_the_answers_in_doubt(ward, tmp_path):
    notes = ask(ward, tmp_path / "new.csv", "age,smoker\n3 y 2 m,yes\n7 y 1 m,no\n")["notes"]
    assert notes[0].endswith("the answers may be wrong")
