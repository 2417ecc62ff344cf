"""Jobs that train their base: adapters, or all of it."""

import csv
from dataclasses import replace

import numpy
import pytest
import torch
from PIL import Image

import gossipd
from gossipd.bases import storage
from learner import lab
from learner.errors import LearnerError
from learner.job.reading import job_from_table
from learner.privacy import budget
from learner.protocol.messages import Configure, Export, Import, RunLocal, SaveCheckpoint
from learner.session import Session
from learner.training import per_record
from learner.training.objective import Objective
from tests import tiny_bases
from tests.tiny_bases import own_caches  # noqa: F401

COLUMNS = {
    "age": {"kind": "number", "typical": 15, "spread": 10},
    "note": {"kind": "text", "buckets": 64, "flag": True},
    "title": {"kind": "text", "buckets": 64},
    "topic": {"kind": "category", "values": ["a", "b"], "predict": True},
}


@pytest.fixture
def case(request, tmp_path):
    """(base, the job's [data], some records) of pictures or texts."""
    if request.param == "pictures":
        base, random = tiny_bases.of_timm(tmp_path / "net"), numpy.random.default_rng(0)
        records = [tmp_path / "scans" / "ab"[n % 2] / f"{n}.png" for n in range(20)]
        for n, file in enumerate(records):
            file.parent.mkdir(parents=True, exist_ok=True)
            pixels = random.integers(100 + n % 2 * 150, size=(30, 40), dtype=numpy.uint8)
            Image.fromarray(pixels).save(file)
        data = {"source": f"folder:{tmp_path}/scans"}
    else:
        base = tiny_bases.of_bert(tmp_path / "net")
        records = [
            {"age": n, "note": "xy"[n % 2] * (n % 5), "title": f"t {n}", "topic": "ab"[n % 2]}
            for n in range(30)
        ]
        with (tmp_path / "notes.csv").open("w") as file:
            writer = csv.DictWriter(file, COLUMNS)
            writer.writeheader()
            writer.writerows(records)
        data = {"source": f"csv:{tmp_path}/notes.csv", "columns": COLUMNS}
    storage.take(storage.user_bases_dir(), base, [tmp_path / "net"])
    return base, data, records


both = pytest.mark.parametrize("case", ["pictures", "texts"], indirect=True)


def job_of(case, trained, **sections):
    table = {
        "model": tiny_bases.model_table(case[0], trained=trained),
        "data": case[1],
        "partition": {"kind": "none"},
        "training": {"rounds": 2, "local_steps": 2, "batch_size": 4},
    }
    return job_from_table(table | sections, source="the job")


def session_of(job, folder):
    run = str(folder / "3-0123456789abcdef")
    return Session(Configure(job.to_json(), "", "", 0, run, True, 1), lambda working: None)


@both
@pytest.mark.parametrize("trained", ["adapters", "all"])
def test_the_base_is_trained_and_its_export_answers_alike(case, trained, tmp_path):
    session = session_of(job := job_of(case, trained), tmp_path)
    before = {name: one.clone() for name, one in session._trainer.module().state_dict().items()}
    session.run_local(RunLocal(1), b"")
    module, names = session._trainer.module().eval(), session._layout.names
    changed = {n for n, one in module.state_dict().items() if not torch.equal(one, before[n])}
    assert changed <= set(names)
    assert any(name.startswith("body.") for name in changed)
    assert not any("running_" in name for name in names)
    if trained == "adapters":
        assert all(name.startswith("head.") or name[-2:] in (".a", ".b") for name in names)

    session._trainer.put(session._trainer.x + 0.02 * torch.arange(session._layout.dimension).sin())
    module = session._trainer.module().eval()
    session.export(Export(file := str(tmp_path / "model.safetensors")), b"")
    model = gossipd.load(file)
    assert trained == "all" or set(model.tensors) == set(names)
    with torch.no_grad():
        expected = module(model.inputs(case[2])).softmax(1)[:, 0].tolist()
    assert [one["a"] for one in model.predict(case[2])] == pytest.approx(expected, abs=1e-4)

    other = session_of(job, tmp_path / "other")
    other.import_model(Import(file), b"")
    session.save(SaveCheckpoint(), b"")
    for one in (other, session_of(job, tmp_path)):
        assert torch.equal(one._trainer.x, session._trainer.x)


@both
def test_before_training_it_answers_as_the_head_on_frozen_features(case, tmp_path):
    frozen, tuned = (session_of(job_of(case, one), tmp_path) for one in ("head", "adapters"))
    assert tuned._model.evaluate().loss == pytest.approx(frozen._model.evaluate().loss, abs=1e-5)


@pytest.mark.parametrize("case", ["pictures"], indirect=True)
@pytest.mark.parametrize(("algorithm", "name"), [("qg-dsgdm", "sgd"), ("dpsgd", "adam")])
def test_the_base_takes_its_share_of_a_step(case, algorithm, name, tmp_path):
    def step(share):
        optimizer = {"name": name, "lr": 0.01, "base_share": share}
        job = job_of(case, "all", algorithm=algorithm, optimizer=optimizer)
        session = session_of(replace(job, training=replace(job.training, local_steps=1)), tmp_path)
        before = session._trainer.x.clone()
        session.run_local(RunLocal(1), b"")
        body, *_, head = session._layout.parts((session._trainer.x - before)[0])
        return float(body.norm()), float(head.norm())

    whole, tenth = step(1), step(0.1)
    assert tenth == pytest.approx((whole[0] / 10, whole[1]), rel=0.01)


@both
def test_each_record_is_clipped_by_itself_in_a_private_job(case, tmp_path):
    session = session_of(job_of(case, "all"), tmp_path)
    module, x = session._trainer.module().eval(), session._data.x_train
    x, y = x[:3] if isinstance(x, torch.Tensor) else x.read(torch.arange(3), 0), torch.zeros(3)

    def sum_of(count):
        sums, _ = per_record.one_by_one(module, Objective(), x[:count], y[:count].long(), 1e-3)
        return torch.cat([one.flatten() for one in sums.values()])

    assert float((sum_of(3) - sum_of(2)).norm()) == pytest.approx(1e-3, rel=0.01)


@both
def test_the_laboratory_trains_adapters_privately(case, monkeypatch):
    monkeypatch.setattr(budget, "_epsilon", lambda steps, _: sum(r / n * c for n, r, c in steps))
    sections = {"privacy": {"mechanism": "records"}, "partition": {"kind": "iid", "parts": 2}}
    outcome = lab.run(job_of(case, "adapters", algorithm="dpsgd", **sections))
    assert (outcome.error, len(outcome.rounds)) == ("", 2)


@pytest.mark.parametrize("case", ["pictures"], indirect=True)
def test_a_model_of_another_base_is_not_imported(case, tmp_path):
    file, other = str(tmp_path / "model.safetensors"), tiny_bases.of_timm(tmp_path / "b", seed=1)
    session_of(job_of(case, "adapters"), tmp_path).export(Export(file), b"")
    storage.take(storage.user_bases_dir(), other, [tmp_path / "b"])
    session = session_of(job_of((other, *case[1:]), "adapters"), tmp_path)
    with pytest.raises(LearnerError, match="other files of a base"):
        session.import_model(Import(file), b"")
