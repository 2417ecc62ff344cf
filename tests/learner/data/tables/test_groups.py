import numpy
import pytest
import torch

from gossipd.inputs import columns as rules
from gossipd_study.drafts import table_report
from gossipd_study.drafts.drafting import draft
from learner.data import dataset, partition
from learner.data.tables.files.reading import read
from learner.errors import LearnerError
from learner.job.columns import OwnTable
from learner.job.reading import job_from_table
from learner.job.settings import Data, Job, Partition, Privacy
from learner.schema import SchemaError

PATIENT = numpy.arange(240) // 4
COLUMNS = {
    "patient": {"kind": "group"},
    "a": {"kind": "number", "spread": 64.0},
    "b": {"kind": "number"},
    "died": {"kind": "yes/no", "predict": True},
}


@pytest.fixture
def table(tmp_path):
    """table(**columns): four rows of each patient; `a` is the patient's number."""

    def write(*, alike=True, **columns):
        random = numpy.random.default_rng(0)
        a = PATIENT + 0.25 if alike else random.normal(size=240)
        b = random.normal(size=60)[PATIENT] * alike + random.normal(size=240) / 10
        columns = {"a": a, "b": b.round(3), "died": PATIENT % 2, **columns}
        lines = [columns, *zip(*columns.values(), strict=True)]
        (tmp_path / "t.csv").write_text("".join(",".join(map(str, row)) + "\n" for row in lines))
        return str(tmp_path / "t.csv")

    return write


def loaded(path, columns=COLUMNS, **own):
    return dataset.load(Data(f"csv:{path}", columns=columns), "", "", 0, OwnTable(**own))


def patients(x):
    return set((x[:, 0] * 64).floor().tolist())


@pytest.mark.parametrize(
    ("name", "form", "alike", "is_group"),
    [
        ("patient_id", "1{:03}", False, True),
        ("Patient No.", "{}", False, True),
        ("MRN", "00{}", False, True),
        ("customer", "Name {}", False, True),
        ("ID", "{}", False, True),
        ("stay_key", "{}", True, True),
        ("ref", "AB-{}", True, True),
        ("visit_no", "{}", False, False),
        ("ref", "AB-{}", False, False),
        ("age", "{}", True, False),
        ("patient_age", "{}", True, False),
        ("score", "1{:03}", True, False),
        ("postcode", "SW{}A", True, False),
        ("zip_no", "80{:03}", True, False),
        ("patient", "{}.5", True, False),
    ],
)
def test_a_repeating_identifier_is_proposed(table, name, form, alike, is_group):
    found = read(table(alike=alike, **{name: [form.format(n) for n in PATIENT]}))
    assert (draft(found, ["died"])[name].column.kind == "group") == is_group
    assert ("60 ids in 240 rows" in "".join(table_report.describe(found, "t").lines())) == is_group


def test_of_two_identifiers_the_wider_one_is_the_group(table):
    drafted = draft(read(table(case_id=numpy.arange(240) // 2, subject=PATIENT)), ["died"])
    assert [drafted[name].column.kind for name in ("subject", "case_id")] == ["group", "left out"]


def test_the_rows_of_a_group_are_on_one_side_and_its_id_is_no_input(table):
    found = loaded(table(patient=PATIENT))
    assert (found.input_shape, found.grouped_by, found.notes) == ((2,), "patient", ())
    assert not patients(found.x_train) & patients(found.x_test)
    assert found.held_out_groups == len(patients(found.x_test)) > 5
    assert loaded(table(patient=[f"00{n}" for n in PATIENT])).fingerprint == found.fingerprint
    for row in ({"a": 32}, {"a": 32, "patient": "P7"}):
        assert rules.row_inputs(COLUMNS, row) == [0.5, 0.0]


def test_a_table_without_ids_is_used_and_its_owner_is_told(table):
    found = loaded(table(patient=[n if n >= 10 else "" for n in PATIENT]))
    assert found.notes == ("patient: 40 rows have no id; each counts as its own group",)
    assert len(torch.cat([found.train_groups, found.test_groups]).unique()) == 90
    path = table(MRN=PATIENT)
    assert loaded(path).notes[0].endswith('[data.names]: "patient" = "MRN"')
    assert loaded(path, names={"patient": "MRN"}).grouped_by == "patient"
    with pytest.raises(LearnerError, match="there is no column 'Nr'"):
        loaded(path, names={"patient": "Nr"})


def test_a_job_that_lacks_the_group_is_noted(table):
    found = loaded(table(patient=PATIENT), COLUMNS | {"patient": {"kind": "left out"}})
    assert found.notes[0].startswith("patient has 60 ids in 240 rows")


@pytest.mark.parametrize("kind", ["iid", "dirichlet", "contiguous", "quantity", "shards"])
def test_a_group_is_at_one_peer(table, kind):
    found = loaded(table(patient=PATIENT))
    parts = [partition.take(found, Partition(kind, parts=3), part, 0) for part in range(3)]
    assert sum(len(patients(part.x_train)) for part in parts) == len(patients(found.x_train))
    assert sum(len(part.train_groups) for part in parts) == len(found.y_train)


def test_a_private_job_says_that_it_protects_rows(table):
    found = loaded(table(patient=PATIENT))
    (note,) = dataset.privacy_notes(Job(privacy=Privacy("dp-sgd", epsilon=3.0)), found)
    assert "not a group (patient): the largest has 4" in note
    assert dataset.privacy_notes(Job(), found) == ()


@pytest.mark.parametrize(
    ("data", "problem"),
    [
        ({"columns": COLUMNS | {"b": {"kind": "group"}}}, "only one column can be the group"),
        ({"columns": COLUMNS | {"died": {"kind": "group", "predict": True}}}, "be predicted"),
        ({"columns": COLUMNS, "groups": ["{group}_*"]}, "is for folders of images"),
        ({"groups": ["patient"]}, "has {group} once"),
        ({"groups": ["*_*_*_{group}"]}, "at most 2 times"),
        ({"groups": ["{group}*"]}, "needs a character between"),
    ],
)
def test_wrong_groups_are_refused(data, problem):
    with pytest.raises(SchemaError, match=problem):
        job_from_table({"data": {"source": "own", **data}}, source="job")
