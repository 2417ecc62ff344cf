"""Pictures from the draft to the answers: in tables, at other sites, and what is refused."""

import json
import re
from dataclasses import replace

import numpy
import pytest
import torch
from PIL import Image
from safetensors.torch import save_file

import gossipd
from gossipd.bases import pinning, storage
from gossipd.bases.pin import NEEDS_UPGRADE, Base
from gossipd_study.drafts.check import check
from gossipd_study.drafts.drafted_job import draft_job
from gossipd_study.results.prediction import answered
from learner.data.dataset import load_job
from learner.errors import LearnerError
from learner.job.columns import OwnTable
from learner.job.reading import job_from_toml
from learner.model import networks
from learner.schema import SchemaError
from learner.session.files import meaning_of
from tests import tiny_bases
from tests.counted_bases import counted, save_pictures
from tests.tiny_bases import own_caches  # noqa: F401

ROWS = range(24)
CLASSES = [("dark", "light")[n % 2] for n in ROWS]
PATHS = [f"scans/{CLASSES[n]}/{n}.png" for n in ROWS]


@pytest.fixture(autouse=True)
def encoder(tmp_path, monkeypatch, own_caches):  # noqa: F811
    base = tiny_bases.files_only(tmp_path / "base")
    storage.find(base, [tmp_path / "base"])
    monkeypatch.setattr(
        pinning, "pin", lambda name, say: replace(base, name=name, revision="a" * 40)
    )
    monkeypatch.setattr("gossipd.exports.finding.lacking", lambda _: "")  # `counted` needs no timm
    monkeypatch.chdir(tmp_path)
    save_pictures(tmp_path / "scans", ROWS)
    with counted() as found:
        yield found


def table(**columns):
    rows = [columns, *zip(*columns.values(), strict=True)]
    with open("labels.csv", "w") as file:
        file.writelines(",".join(map(str, row)) + "\n" for row in rows)
    return "csv:labels.csv"


def drafted(source, *predict, base="lab/net", edit=("", ""), **flags):
    text = draft_job(source, predict, "", OwnTable(), 1, base=base, **flags)
    return job_from_toml(text.replace(*edit), source="the job")


def checked(source, job, **own):
    fits, lines = check(source, job, OwnTable(**own))
    return fits, "\n".join(lines)


def noise(folder, low, high, kind="u1", name="{label}/{n}.png"):
    for n in ROWS:
        file = folder / name.format(label=CLASSES[n], n=n)
        file.parent.mkdir(parents=True, exist_ok=True)
        Image.fromarray(numpy.random.default_rng(n).integers(low, high, (8, 8), kind)).save(file)
    return f"folder:{folder}"


def exported(job, source):
    """The data, and the outputs for all their records of the model in the file `model`."""
    data = load_job(job, source)
    module = networks.build(job.model, data.input_shape, data.classes, 0, columns=job.data.columns)
    for weight in module.requires_grad_(False).parameters():
        weight.normal_(0, 0.1, generator=torch.Generator().manual_seed(0))
    save_file(module.state_dict(), "model", {"gossipd.inputs": json.dumps(meaning_of(job, data))})
    return data, module.eval()(torch.cat([data.x_train, data.x_test]))


@pytest.mark.parametrize(
    "cells", [PATHS, [one.replace("/", "\\") for one in PATHS], [f"{n}.png" for n in ROWS], ROWS]
)
def test_a_table_gives_the_records_and_the_split_of_class_folders(cells):
    source = table(image=cells, label=CLASSES)
    flat = load_job(drafted(source, "label"), source)
    nested = load_job(drafted("folder:scans"), "folder:scans")
    assert sorted(flat.x_test.tolist()) == sorted(nested.x_test.tolist())
    assert sorted(flat.x_train.tolist()) == sorted(nested.x_train.tolist())


def test_an_export_reads_pictures_beside_other_columns_as_training_did(tmp_path):
    columns = {
        "file": ["", *PATHS[1:]],
        "age": [40 + n % 13 for n in ROWS],
        "note": [f"seen in room {n} by the nurse" for n in ROWS],
        "patient": [f"P{n // 2}" for n in ROWS],
    }
    job = drafted(source := table(**columns, label=CLASSES), "label")
    fits, said = checked(source, job)
    assert fits
    assert "which no usable row names (0.png)" in said
    data, outputs = exported(job, source)
    assert data.grouped_by == "patient"
    expected = pytest.approx(sorted(outputs.softmax(1)[:, 0].tolist()), abs=1e-5)
    rows = answered("model", "labels.csv", {})["rows"]
    assert sorted(row["values"]["dark"] for row in rows) == expected
    model = gossipd.load("model")
    answers = model.predict([{name: one[n] for name, one in columns.items()} for n in ROWS])
    assert sorted(one["dark"] for one in answers) == expected
    pin = model.facts["base"]
    assert Base.read(pin | {NEEDS_UPGRADE: True}) == Base.read(pin)  # as 0.8.0 has exported it
    with pytest.raises(LearnerError, match="more than a picture"):
        answered("model", "scans", {})
    (tmp_path / PATHS[3]).write_bytes(b"cut")
    assert len(answered("model", "labels.csv", {})["rows"]) == len(ROWS) - 1
    assert f"NOT READABLE: {PATHS[3]}" in checked(source, job)[1]


def test_labels_in_one_cell():
    lists = ["Effusion|Mass", "Mass", "", "effusion"] * 6
    job = drafted(source := table(file=PATHS, findings=lists), "findings", classes=["Hernia"])
    data, _ = exported(job, source)
    assert torch.cat([data.y_train, data.y_test]).sum(0).tolist() == [12, 0, 12]
    assert answered("model", "labels.csv", {})["figures"]
    assert [*answered("model", "scans", {})["rows"][0]["values"]] == ["Effusion", "Hernia", "Mass"]
    other = table(file=PATHS, findings=["Erguss|Mass", "Mass"] * 12)
    assert not checked(other, job)[0]
    assert checked(other, job, values={"findings": {"Effusion": "Erguss"}})[0]


def test_survival_from_pictures():
    source = table(file=PATHS, days=[5 + n * n for n in ROWS], died=["yes", "no", "yes"] * 8)
    data = load_job(drafted(source, "died", time="days"), source)
    assert (data.input_shape, data.y_train.shape[1]) == ((tiny_bases.WIDTH,), 2)


def test_pictures_that_are_not_found_are_counted():
    job = drafted(table(file=PATHS, label=CLASSES), "label")
    for lost, is_usable in ((1, True), (12, False)):
        fits, said = checked(table(file=["gone.png"] * lost + PATHS[lost:], label=CLASSES), job)
        assert fits == is_usable
        assert f"{lost} of 24 pictures are not found" in said


@pytest.mark.parametrize(
    ("ending", "why"),
    [
        ("nii.gz", "volumes.*script"),
        ("h5", "slides.*script"),
        ("wav", "sound"),
        ("jpg", "not found"),
    ],
)
def test_files_that_cannot_be_read_are_left_out_unless_a_base_is_named(ending, why):
    ages = [40 + n % 13 for n in ROWS]
    source = table(file=[f"a{n}.{ending}" for n in ROWS], age=ages, label=CLASSES)
    with pytest.raises(LearnerError, match=why):
        drafted(source, "label")
    notes = []
    job = drafted(source, "label", base="", say=notes.append)
    assert re.search(why, " ".join(notes))
    assert job.data.columns["file"]["kind"] == "left out"


@pytest.mark.parametrize(
    ("edit", "why"),
    [
        (('trained = "head"', 'trained = "all"'), "stays frozen"),
        (("preparation = 9", "preparation = 3"), "must be 4"),
        (("image_white = 0", "image_window = [40]"), "a centre and a width"),
    ],
)
def test_mistakes_in_the_job(edit, why):
    with pytest.raises(SchemaError, match=why):
        drafted(table(file=PATHS, label=CLASSES), "label", edit=edit)


@pytest.mark.parametrize("name", ["ground_truth/{n}.png", "{label}/{n}_mask.png"])
def test_masks_are_refused(tmp_path, name):
    source = noise(tmp_path / "scans", 0, 3, name=name)
    with pytest.raises(LearnerError, match=r"segmentation.*training script"):
        drafted(source)
    fits, text = checked(source, None)
    assert fits
    assert "masks of a segmentation" in text


def test_photos_of_masks_are_a_class(tmp_path):
    assert "mask" in drafted(noise(tmp_path / "scans", 0, 255, name="mask/{n}.png")).data.classes


@pytest.mark.parametrize(
    ("values", "why"),
    [((0, 1024, "u2"), "10 bits"), ((0, 65535, "u2"), "all white"), ((200, 255), "brighter")],
)
def test_unlike_pictures_need_their_owners_word(tmp_path, values, why):
    job = drafted(founder := noise(tmp_path / "first", 0, 4096, "u2"))
    assert job.data.image_white == 4095
    assert checked(founder, job)[0]
    fits, said = checked(other := noise(tmp_path / "second", *values), job)
    assert (fits, why in said) == (False, True)
    with pytest.raises(LearnerError, match=why):
        load_job(job, other)
    assert checked(other, job, factors={"brightness": 1})[0]
    assert len(load_job(job.prepared_by(3), other).y_train)


def test_all_sites_get_the_founders_ct_window(tmp_path):
    from tests import dicom_files

    def site(centre, width):
        header = {"Modality": "CT", "RescaleIntercept": -1024, "RescaleSlope": 1}
        header |= {"WindowCenter": centre, "WindowWidth": width}
        for n in ROWS:
            values = numpy.random.default_rng(n).integers(900, 1200, (8, 8))
            dicom_files.write(tmp_path / f"{n}.dcm", values, PatientID=f"P{n // 2}", **header)
        return table(file=[f"{n}.dcm" for n in ROWS], label=CLASSES)

    job = drafted(source := site(40, 400), "label")
    assert job.data.image_window == (40, 400)
    few = drafted(source, "label", least=13).data
    assert (few.image_window, few.image_brightness) == ((0, 2000), ())
    first, _ = exported(job, source)
    assert first.grouped_by == "PatientID"
    before = gossipd.load("model").inputs("0.dcm")
    assert load_job(job, site(-600, 1500)).x_train.equal(first.x_train)
    assert gossipd.load("model").inputs("0.dcm").equal(before)


def test_features_are_kept_apart_by_preparation_and_window(encoder):
    job = drafted("folder:scans")
    windowed = replace(job, data=replace(job.data, image_window=(40.0, 400.0)))
    for one, computed in ((job.prepared_by(3), 24), (job, 24), (windowed, 24), (job, 0)):
        load_job(one, "folder:scans")
        assert encoder.since() == computed


def test_a_private_draft_says_that_epsilon_does_not_cover_the_brightness():
    text = draft_job("folder:scans", (), "", OwnTable(), 3, base="lab/net", epsilon=8.0)
    assert "data.image_brightness" in text.partition("ε does not cover")[2]


def test_a_table_does_without_its_pictures_if_the_default_base_is_not_available(monkeypatch):
    def offline(name, say):
        raise OSError("no network")

    monkeypatch.setattr(pinning, "pin", offline)
    notes = []
    source = table(file=PATHS, age=[40 + n % 13 for n in ROWS], label=CLASSES)
    job = drafted(source, "label", base="", say=notes.append)
    assert notes[0] == "warning: drafted without the pictures: no network"
    assert load_job(job, source).input_shape == (2,)
    with pytest.raises(LearnerError, match="no network"):
        drafted(table(file=PATHS, label=CLASSES), "label", base="")


@pytest.mark.parametrize("least", [10, 100])
def test_a_founder_trains_on_dark_colour_pictures_with_a_note(tmp_path, monkeypatch, least):
    monkeypatch.setattr("learner.data.disk.brightness.has_deep_colour", lambda image: True)
    source = noise(tmp_path / "dark", 0, 16)
    notes = []
    job = drafted(source, base="none", least=least, say=notes.append)
    assert "too dark" in " ".join(notes)
    assert load_job(job, source).classes == 2
    assert not checked(source, drafted(noise(tmp_path / "bright", 0, 255), base="none"))[0]
