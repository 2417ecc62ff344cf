"""The split of data outside a run, and a run's first one."""

import numpy
import pytest
import torch
from PIL import Image

from learner.data import dataset
from learner.data.disk import readers
from learner.data.held_out import digests
from learner.data.held_out.choosing import choosing
from learner.data.held_out.history import Past
from learner.errors import LearnerError
from learner.job.settings import Data

MADE = {}


def made():
    return MADE["value"]


def of_arrays(tmp_path, preparation=3, **arrays):
    numpy.savez(tmp_path / "a.npz", **arrays)
    return dataset.load(Data(f"npz:{tmp_path}/a.npz", preparation=preparation), "", "", 0)


def rows_of(x):
    x = x if isinstance(x, torch.Tensor) else x.read(torch.arange(x.shape[0]), 0)
    return {row.numpy().tobytes() for row in x}


def test_the_digests_never_change():
    found = [
        digests.of_rows(numpy.array([[1.5, -0.0, 3.0]])),
        digests.of_columns({"a": numpy.array([1.5]), "b": numpy.array([numpy.nan])}),
        digests.of_ids(["P17"])[0],
        digests.of_ids(["017"])[0],
    ]
    assert [hex(int(one[0])) for one in found] == [
        "0xc736da107b1dcdaf",
        "0x6244b5d77930f688",
        "0xc2529ca54169dc34",
        "0x905726c8db2a24d6",
    ]


def test_a_record_keeps_its_side_whatever_else_changes(ward):
    rows = ward.rows(600)
    first = ward.load(rows[50:550])
    held = ward.held(first)
    assert 75 < len(held) < 125
    kept = set(range(50, 550))
    assert ward.held(ward.load(rows)) & kept == held
    assert ward.held(ward.load(rows[100:550], seed=7)) == held - set(range(100))
    assert ward.held(ward.load(rows[50:550], holdout=0.1)) < held
    turned = ward.load([{"ward": "north", **dict(reversed(r.items()))} for r in rows[549:49:-1]])
    assert (ward.held(turned), turned.fingerprint) == (held, first.fingerprint)
    assert ward.marks(turned.x_test[turned.choosing]) == ward.marks(first.x_test[first.choosing])
    ward.columns["a"] = {"kind": "number", "typical": 3.0, "spread": 7.0}
    assert ward.load(rows[50:550]).fingerprint == first.fingerprint
    rows[60]["died"] = "no"
    corrected = ward.load(rows[50:550])
    assert ward.held(corrected) == held
    assert corrected.fingerprint != first.fingerprint


def test_a_table_is_the_same_as_parquet_with_float32(ward, tmp_path):
    import pyarrow
    from pyarrow import csv, parquet

    data = ward.data(ward.rows(100))
    table = csv.read_csv(ward.file)
    table = table.set_column(0, "a", table["a"].cast(pyarrow.float32(), safe=False))
    parquet.write_table(table, tmp_path / "ward.parquet")
    both = [dataset.load(data, source, "", 0) for source in ("", f"csv:{tmp_path}/ward.parquet")]
    assert both[0].fingerprint == both[1].fingerprint


def test_equal_records_are_one_group(ward):
    rows = ward.rows(100)
    found = ward.load(rows * 2 + [row | {"died": "no"} for row in rows])
    assert not ward.held(found) & ward.marks(found.x_train)
    assert len(found.y_test) == 3 * found.held_out_groups > 0
    assert not found.grouped_by


@pytest.mark.parametrize("inputs", [1, 2, 6])
def test_rows_that_are_equal_by_chance_are_records_of_their_own(tmp_path, inputs):
    random = numpy.random.default_rng(0)
    x, y = random.integers(0, 2, (2000, inputs)), random.integers(0, 2, 2000)
    found, turned = of_arrays(tmp_path, x=x, y=y), of_arrays(tmp_path, x=x[::-1], y=y[::-1])
    assert 340 < found.held_out_groups == len(found.y_test) < 460
    assert found.fingerprint == turned.fingerprint


@pytest.mark.parametrize("count", [12, 30, 80])
def test_a_rare_outcome_is_on_both_sides_of_a_small_table(ward, count):
    for _ in range(10):
        found = ward.load(ward.rows(count, events=1.9 / count))
        assert found.y_train.sum() == found.y_test.sum() == 1
        assert 0 < (found.y_test == 0).sum() <= 0.4 * count + 1


def test_one_record_of_each_class_cannot_be_split(ward):
    with pytest.raises(LearnerError, match="2 samples are too few"):
        ward.load(ward.rows(2))


def test_jobs_without_version_3_keep_their_split_outside_a_run(ward):
    found = ward.load(ward.rows(50), seed=3, preparation=0)
    labels = torch.tensor([1] * 25 + [0] * 25)
    assert ward.held(found) == set(dataset.stratified_holdout(labels, 0.2, 3).tolist())
    assert found.held_out_by == "position"


def test_missing_cells_are_counted_on_each_side(ward):
    rows = [row | {"b": ""} if row["mark"] % 4 == 0 else row for row in ward.rows(100)]
    found = ward.load([rows[0] | {"died": ""}, *rows[1:]])
    held = sum(mark % 4 == 0 for mark in ward.held(found))
    assert (found.missing["b"], found.missing["a"]) == ((24 - held, held), (0, 0))
    assert found.rows_without_target == 1


def test_test_samples_that_are_trained_on_are_not_used(tmp_path):
    x, y = numpy.random.default_rng(0).normal(size=(60, 4)), numpy.arange(60) % 2
    found = of_arrays(tmp_path, x=x[:40], y=y[:40], x_test=x[35:], y_test=y[35:])
    assert (len(found.y_train), len(found.y_test), found.held_out_by) == (40, 20, "source")
    assert found.notes[0].startswith("5 of 25 held-out records are not used")
    same = of_arrays(tmp_path, x=x, y=y, x_test=x, y_test=y)
    assert len(same.y_test) == 60
    assert "too good" in same.notes[0]


def test_arrays_have_groups_and_the_same_split_on_disk(tmp_path, monkeypatch):
    x, y = numpy.random.default_rng(0).normal(size=(200, 4)), numpy.arange(200) % 2
    x[:, 0] = numpy.arange(200) // 5
    x[0] = x[199]  # one patient under two ids
    groups = numpy.array([f"P{n // 5}" for n in range(200)])
    found = of_arrays(tmp_path, x=x, y=y, groups=groups)
    assert not set(found.x_train[:, 0].tolist()) & set(found.x_test[:, 0].tolist())
    assert len(torch.cat([found.train_groups, found.test_groups]).unique()) == 39
    monkeypatch.setattr(readers, "IN_MEMORY_BYTES", 0)
    assert rows_of(of_arrays(tmp_path, x=x, y=y, groups=groups).x_test) == rows_of(found.x_test)
    assert (
        "count only with data.preparation = 3"
        in of_arrays(tmp_path, 2, x=x, y=y, groups=groups).notes[0]
    )
    with pytest.raises(LearnerError, match="groups must have one number or text for each of the"):
        of_arrays(tmp_path, x=x, y=y, groups=groups[1:])


def test_images_in_arrays_are_the_same_records_in_each_preparation(tmp_path):
    x, y = numpy.random.default_rng(0).integers(0, 255, (20, 5, 5, 3)), numpy.arange(20) % 2
    assert len({of_arrays(tmp_path, version, x=x, y=y).fingerprint for version in (1, 2)}) == 1


class Noisy(torch.utils.data.Dataset):
    def __init__(self, numbers, **attributes):
        self.numbers = numbers
        vars(self).update(attributes)

    def __len__(self):
        return len(self.numbers)

    def __getitem__(self, place):
        number = self.numbers[place]
        return torch.tensor([number, -number + float(torch.rand(1))]), number % 2


def held_of(monkeypatch, numbers, **attributes):
    monkeypatch.setitem(MADE, "value", Noisy(numbers, **attributes))
    found = dataset.load(Data(f"{__name__}:made", preparation=3), "", "", len(numbers))
    return {int(x[0]) for x in found.x_test.read(torch.arange(len(found.y_test)), 0)}, found.notes


def test_a_dataset_with_random_transforms_is_split_by_its_samples(monkeypatch):
    first, _ = held_of(monkeypatch, range(80))
    assert held_of(monkeypatch, range(89, -1, -1))[0] & set(range(80)) == first


def test_a_large_dataset_is_split_by_its_ids_or_groups_or_its_owner_is_told(monkeypatch):
    monkeypatch.setattr(readers, "IN_MEMORY_BYTES", 0)
    up, down = numpy.arange(80), numpy.arange(80)[::-1]
    both = [held_of(monkeypatch, n.tolist(), targets=n % 2, ids=n) for n in (up, down)]
    assert both[0] == both[1]
    held, notes = held_of(monkeypatch, range(80), targets=up % 2, groups=up // 4)
    assert len(held) == 4 * len({number // 4 for number in held})
    assert "known by their positions" in notes[0]


@pytest.mark.parametrize(
    ("path", "pattern"),
    [("P{}/{}.png", "{group}/*"), ("P{}_{}.png", "{group}_*"), ("xray-{}-{}.png", "*-{group}-*")],
)
@pytest.mark.parametrize("in_memory", [1 << 30, 0])
@pytest.mark.study
def test_the_pictures_of_a_patient_stay_together(tmp_path, monkeypatch, path, pattern, in_memory):
    from gossipd_study.drafts.drafted_job import draft_job

    monkeypatch.setattr(readers, "IN_MEMORY_BYTES", in_memory)
    for patient, view in numpy.ndindex(16, 2):
        file = tmp_path / ("ill", "well")[(patient + view) % 2 * (patient < 4) or patient % 2]
        file /= path.format(patient, view)
        file.parent.mkdir(parents=True, exist_ok=True)
        Image.new("RGB", (8, 8), (patient, view, 0)).save(file)
    source = f"folder:{tmp_path}"
    assert f'groups = ["{pattern}"]' in draft_job(source, (), "", None, 1)
    assert pattern in dataset.load(Data(source, image_size=8), "", "", 0).notes[0]
    Image.new("RGB", (8, 8), (99, 0, 0)).save(tmp_path / "ill" / "other.png")
    found = dataset.load(Data(source, image_size=8, groups=(pattern,)), "", "", 0)
    train, test = ({row[:4] for row in rows_of(x)} for x in (found.x_train, found.x_test))
    assert test
    assert not train & test
    assert found.notes[0].startswith("1 images have no id")


def test_half_of_the_groups_choose_unless_they_are_too_few():
    y, groups = torch.arange(600) % 2, torch.arange(600) // 3
    found = choosing(y, groups)
    assert 240 < found.sum() < 360
    assert torch.equal(found[::3], found[2::3])
    assert torch.equal(choosing(y[:450].flip(0), groups[:450].flip(0)).flip(0), found[:450])
    assert not choosing(y, torch.arange(600) // 12).any()
    assert not choosing((torch.arange(600) < 9).long()).any()
    assert choosing(torch.zeros(100, 1)).any()
    assert not len(choosing(y[:0]))


@pytest.mark.parametrize("is_private", [False, True])
def test_in_a_private_job_one_record_moves_no_other(tmp_path, is_private):
    """Otherwise chance is corrected for small classes, which ε does not allow."""
    x, y = numpy.random.default_rng(0).normal(size=(40, 3)), numpy.arange(40) % 8

    def trained(rows):
        numpy.savez(tmp_path / "a.npz", x=x[rows], y=y[rows])
        data, past = (
            Data(f"npz:{tmp_path}/a.npz", preparation=3, holdout=0.3),
            Past(is_shared=False),
        )
        found, _ = dataset.load_for_run(data, "", "", 0, None, past, is_private=is_private)
        return rows_of(found.x_train)

    whole, places = trained(slice(None)), numpy.arange(40)
    moved = [(whole ^ trained(places != n)) - {x[n].astype("float32").tobytes()} for n in places]
    assert any(moved) == (not is_private)
