"""What `init` drafts is accepted and fits the table that it came from, or `init` says why not.

More tables: DRAFT_SEEDS=5000 python -m pytest tests/study/drafts/test_drafts_fit.py
"""

import os
import warnings
from collections import Counter
from dataclasses import replace

import numpy
import pytest

import gossipd
from gossipd.inputs.columns import one_line
from gossipd_study.drafts.check import check
from gossipd_study.drafts.drafted_job import draft_job
from learner.data.tables import matching, samples
from learner.data.tables.source import opened
from learner.errors import LearnerError
from learner.job.columns import OwnTable, read
from learner.job.reading import job_from_toml
from learner.job.settings import Partition
from learner.protocol.messages import Configure, Export
from learner.session import Session
from tests.learner.data.generated_tables import Case, generated

SEEDS = int(os.environ.get("DRAFT_SEEDS", "150"))
COMPARED_ROWS = 40


def outcome(seed, folder):
    """The task of the drafted job, or 'refused'."""
    case = generated(seed)
    path = case.save(folder)
    source = f"csv:{path}"
    try:
        wishes = {"least": case.least, "time": case.time, "events": case.events}
        text = draft_job(source, case.predict, case.kind, OwnTable(), 2, **wishes)
    except LearnerError as error:
        reason = str(error).removeprefix(f"{path}: ")
        assert len(reason.split()) >= 4, reason
        assert not any(word in reason for word in ("could not convert", "array", "data.columns")), (
            reason
        )
        return "refused"
    assert "do not fit" not in text, "a column was drafted as the wrong kind"
    job = job_from_toml(text, source="the draft")
    fits, lines = check(source, job, OwnTable())
    assert fits, lines

    table = opened(str(path), OwnTable())
    rows, notes = table.rows.tolist(), table.notes
    assert len(rows) == len(case.rows) or notes, "rows are missing without a note"
    found = matching.fit(table, read(job.data.columns), OwnTable())
    x = samples.inputs(found, numpy.ones(len(rows), numpy.bool_))
    assert numpy.isfinite(x).all()

    try:
        model = exported(job, source, folder)
    except LearnerError as error:
        if "too few to hold any out" in str(error):
            return "too few to train"
        raise
    alike = Counter(map(one_line, case.headings))
    once = [name for name in case.headings if one_line(name) and alike[one_line(name)] == 1]
    for place, row in enumerate(rows[:COMPARED_ROWS]):
        cells = dict(zip(case.headings, case.rows[row], strict=True))
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", UserWarning)  # about unusual cells
            try:
                seen = model.inputs({name: cells[name] for name in once})
            except ValueError:  # training notes such cells, and takes them as missing
                assert any("missing values for the model" in str(note) for note in found.notes), (
                    cells
                )
                continue
        numpy.testing.assert_allclose(seen[0], x[place], atol=1e-4, err_msg=str(cells))
    return job.data.target


def exported(job, source, folder):
    """The model with which a learner begins."""
    job = replace(job, partition=Partition(kind="none"))  # as the daemon does for its own data
    command = Configure(job.to_json(), source, "", 0, str(folder / "1-0123456789abcdef"), False, 1)
    Session(command, lambda working: None).export(Export(str(folder / "model.safetensors")), b"")
    return gossipd.load(folder / "model.safetensors")


def test_a_drafted_job_fits_its_table_and_gives_the_same_inputs_in_training_and_use(tmp_path):
    outcomes = Counter()
    for seed in range(SEEDS):
        (folder := tmp_path / str(seed)).mkdir()
        try:
            outcomes[outcome(seed, folder)] += 1
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise
    assert outcomes["refused"] < 0.6 * SEEDS
    assert outcomes["too few to train"] < 0.05 * SEEDS
    assert outcomes.keys() >= {"class", "value", "labels", "survival"}


def drafted(folder, headings, row, predict, kind=""):
    """The columns that are drafted for 60 rows, which must fit them."""
    rows = [row(number) for number in range(60)]
    source = f"csv:{Case(headings, rows, 'csv', predict, '', [], kind, 10).save(folder)}"
    job = job_from_toml(draft_job(source, predict, kind, OwnTable(), 2), source="the draft")
    assert check(source, job, OwnTable())[0]
    return read(job.data.columns)


def test_wrapped_headings_are_drafted_and_typed_on_one_line(tmp_path):
    headings = ["Serum\ncreatinine\n(mg/dl)", "Died\r\nin hospital"]
    columns = drafted(tmp_path, headings, lambda n: [n % 7 / 4, n % 2], ["Died in hospital"])
    assert [*columns] == ["Died in hospital", "Serum creatinine"]
    assert columns["Serum creatinine"].unit == "mg/dl"


def test_classes_that_differ_in_capitals_are_one_in_the_usual_spelling(tmp_path):
    words = ["home", "Home", "home", "WARD", "ward", "WARD"]
    columns = drafted(tmp_path, ["age", "to"], lambda n: [n % 17, words[n % 6]], ["to"])
    assert columns["to"].values == ("WARD", "home")


def test_classes_with_a_unit_are_in_the_order_of_their_numbers(tmp_path):
    doses = ["100 mg", "5 mg", "20 mg"]
    columns = drafted(tmp_path, ["a", "b"], lambda n: [n % 17, doses[n % 3]], ["b"], "category")
    assert columns["b"].values == ("5 mg", "20 mg", "100 mg")


@pytest.mark.parametrize(
    ("row", "kind", "reason"),
    [
        (lambda n: [n % 17, None], "", "b is empty in every row"),
        (lambda n: [n % 17, 0.5], "", "b has only one value"),
        (lambda n: [n % 17, "xy"[n % 2]], "number", "b has texts that are no numbers"),
        (lambda n: [n % 17, ["x\ny", "z"][n % 2]], "", "has a line break"),
        (lambda n: [n % 17, 70.5 + n if n < 5 else None], "", "lower --least-records"),
        (lambda n: [n, n % 2], "", r"no column to predict from \(a: numbers the rows"),
    ],
)
def test_init_says_why_it_drafts_nothing(tmp_path, row, kind, reason):
    with pytest.raises(LearnerError, match=reason):
        drafted(tmp_path, ["a", "b"], row, ["b"], kind)


def test_a_table_in_the_jobs_words_is_told_how_to_do_without_the_owners(tmp_path):
    columns = drafted(tmp_path, ["age", "b"], lambda n: [n % 17, n % 2], ["b"])
    own = OwnTable(names={"age": "Alter"})
    (problem,) = matching.fit(opened(str(tmp_path / "ward.csv"), own), columns, own).problems
    assert "use --config with an empty file" in str(problem.message)
