"""An exported model on a base answers as it did in training."""

import csv
import json
import shutil

import numpy
import pytest
import torch
from PIL import Image

import gossipd
from cli import gossipctl
from gossipd.bases import storage
from gossipd_study.commands.prediction_text import about
from gossipd_study.model_questions import PredictRecord, UsedModel, Validate
from gossipd_study.results import one_record
from gossipd_study.results.prediction import answered
from gossipd_study.results.validation.answer import validate
from learner.errors import LearnerError
from learner.job.reading import job_from_table
from learner.protocol.messages import Configure, Export
from learner.session import Session
from tests import tiny_bases
from tests.tiny_bases import own_caches  # noqa: F401

TOPIC = {"topic": {"kind": "category", "values": ["a", "b"], "predict": True}}
NOTE = {"note": {"kind": "text", "buckets": 64, "flag": True}}
WEIGHT = {"weight": {"kind": "number", "typical": 15, "spread": 10}}  # its input follows the text


def exported(folder, base, source, model, data):
    """The file of a job's first model, and what it answered for all records in training. The base
    is then only in its author's folder."""
    table = {"model": tiny_bases.model_table(base, **model), "data": data}
    job = job_from_table(table | {"partition": {"kind": "none"}}, source="the job")
    storage.take(bases := folder / "peer" / "bases", base, [folder / "author"])
    run = str(folder / "peer" / "3-0123456789abcdef")
    command = Configure(job.to_json(), source, "", 0, run, False, 1, bases=str(bases))
    session = Session(command, lambda working: None)
    session.export(Export(str(file := folder / "model.safetensors")), b"")
    records, module = session._model.data, session._trainer.module().eval()
    parts = [
        x if isinstance(x, torch.Tensor) else x.read(torch.arange(x.shape[0]), 0)
        for x in (records.x_train, records.x_test)
    ]
    with torch.no_grad():
        return file, sorted(module(torch.cat(parts)).softmax(1)[:, 0].tolist())


def assert_same(answers, trained):
    assert sorted(answer["a"] for answer in answers) == pytest.approx(trained, abs=1e-5)
    assert max(trained) - min(trained) > 1e-3


def with_pictures(folder, trained="head"):
    base, random = tiny_bases.of_timm(folder / "author" / "net"), numpy.random.default_rng(0)
    for number in range(20):
        (place := folder / "scans" / "ab"[number % 2]).mkdir(parents=True, exist_ok=True)
        pixels = random.integers(200 * number + 100, size=(30, 40 + number), dtype=numpy.uint16)
        Image.fromarray(pixels).save(place / f"{number}.png")
    data = {"source": "own", "image_white": 4095}
    return exported(folder, base, f"folder:{folder}/scans", {"trained": trained}, data)


def with_texts(folder, columns, **model):
    base = tiny_bases.of_bert(folder / "author" / "net")
    notes = [f"note {n} " + "long " * (n % 7) for n in range(30)]
    notes[3] = "" if "weight" in columns else notes[3]
    rows = [{"note": note, "weight": n, "topic": "ab"[n % 2]} for n, note in enumerate(notes)]
    rows = [{name: row[name] for name in columns} for row in rows]
    with (folder / "notes.csv").open("w") as file:
        table = csv.DictWriter(file, [*columns])
        table.writeheader()
        table.writerows(rows)
    return rows, *exported(folder, base, f"csv:{folder}/notes.csv", model, {"columns": columns})


@pytest.mark.parametrize("trained", ["head", "adapters", "all"])
def test_pictures(tmp_path, trained):
    file, expected = with_pictures(tmp_path, trained)
    model, pictures = gossipd.load(file, base=tmp_path / "author"), [*tmp_path.glob("scans/*/*")]
    assert_same(answers := model.predict(pictures), expected)
    assert model.predict(Image.open(pictures[3])) == pytest.approx(answers[3], abs=1e-5)
    assert model.predict([]) == []
    with pytest.raises(ValueError, match="needs a picture"):
        model.predict(numpy.zeros((3, 32, 32)))
    (tmp_path / "scans" / "a" / "cut.png").write_bytes(pictures[0].read_bytes()[:100])
    found = answered(str(file), str(tmp_path / "scans"), {})
    assert_same([row["values"] for row in found["rows"]], expected)
    assert "a/cut.png is not readable" in " ".join(found["notes"])
    with pytest.raises(LearnerError, match="give a picture or a folder of pictures"):
        answered(str(file), "new.npz", {})


@pytest.mark.parametrize("trained", ["head", "all"])
def test_a_text_beside_a_number(tmp_path, trained):
    rows, file, expected = with_texts(
        tmp_path, NOTE | WEIGHT | TOPIC, name="table", trained=trained
    )
    model = gossipd.load(file, base=tmp_path / "author")
    assert_same(answers := model.predict(rows), expected)
    assert model.predict(rows[3]) == pytest.approx(answers[3], abs=1e-5)
    found = answered(str(file), str(tmp_path / "notes.csv"), {})
    assert_same([row["values"] for row in found["rows"]], expected)


def test_a_model_of_pictures_is_asked_and_validated(tmp_path):
    file, _ = with_pictures(tmp_path, "head")
    model = UsedModel(str(file), base=str(tmp_path / "author"))
    pictures = [*tmp_path.glob("scans/*/*")]
    assert validate(Validate(model, str(tmp_path / "scans"), {}))["records"] == len(pictures)
    answer = one_record.answer(PredictRecord(model, {}, str(pictures[0])))
    assert answer["values"] == pytest.approx(
        gossipd.load(file, base=model.base).predict(pictures[0])
    )


def test_a_model_of_texts_is_asked_and_validated(tmp_path):
    rows, file, _ = with_texts(tmp_path, NOTE | WEIGHT | TOPIC, name="table", trained="head")
    model = UsedModel(str(file), base=str(tmp_path / "author"))
    assert validate(Validate(model, str(tmp_path / "notes.csv"), {}))["records"] == len(rows)
    record = {"note": "long note"}
    answer = one_record.answer(PredictRecord(model, record))
    assert answer["values"] == pytest.approx(gossipd.load(file, base=model.base).predict(record))


def test_a_text_alone_will_do_for_a_row(tmp_path):
    rows, file, expected = with_texts(tmp_path, NOTE | TOPIC)
    model = gossipd.load(file, base=tmp_path / "peer")
    assert_same(model.predict([row["note"] for row in rows]), expected)
    assert model.decide("a note") in ("a", "b")


def test_gossipctl_finds_the_base_without_a_hub_or_a_daemon(tmp_path, capsys):
    file, expected = with_pictures(tmp_path)
    model, words = gossipd.load(file), ["predict", str(file), str(tmp_path / "scans"), "--json"]
    assert "frozen, from a folder of the job's author" in about(model.facts)
    assert gossipctl.main(words) != 0
    assert f"as bases/{model.base.digest}: copy that folder" in "".join(capsys.readouterr())
    tiny_bases.of_timm(tmp_path / "other", seed=1)
    assert gossipctl.main([*words, "--base", str(tmp_path / "other")]) != 0
    assert "model.safetensors is not the pinned file" in "".join(capsys.readouterr())
    shutil.move(tmp_path / "peer" / "bases" / model.base.digest, tmp_path)  # beside the file
    assert gossipctl.main(words) == 0
    assert_same([row["values"] for row in json.loads(capsys.readouterr().out)["rows"]], expected)
