"""The models that each release exported give the same outputs today: after `model import`, with
`gossipd.load`, and in `gossipctl predict`."""

import functools
import json
import subprocess
from pathlib import Path

import numpy
import pytest
import torch
from PIL import Image

import gossipd
from gossipd.launch import module_command
from gossipd_study.results.prediction import answered
from tests.releases.programs import COMMITS, TODAY, is_refused, observe, unexplained

OWN_CODE = """
from torch import nn

def tanh(shape, outputs):
    return nn.Sequential(nn.Flatten(), nn.Linear(shape[0], 5), nn.Tanh(), nn.Linear(5, outputs))

def normed(shape, outputs, width=4):
    layers = nn.Linear(shape[0], width), nn.BatchNorm1d(width), nn.Linear(width, outputs)
    return nn.Sequential(*layers)
"""
MLP = {"name": "mlp", "options": {"hidden": [6, 5], "dropout": 0.1}}
CNN = {"name": "cnn", "options": {"channels": [2, 3], "hidden": 4}}
LINEAR = {"name": "linear"}
# By name: the model, the file of the records, further settings of the data, and whether the
# weights alone tell all that is needed.
CASES = {
    "linear": (LINEAR, "floats.npz", {}, True),
    "mlp with dropout": (MLP, "floats.npz", {}, True),
    "mlp on uint8 images": ({"name": "mlp"}, "uint8.npz", {}, True),
    "adapters": ({"name": "mlp", "trained": "adapters"}, "floats.npz", {}, True),
    "cnn on int64 images": (CNN, "int64.npz", {}, True),
    "cnn with dropout on small images": (
        {"name": "cnn", "options": CNN["options"] | {"dropout": 0.2}},
        "small.npz",
        {},
        True,
    ),
    "one number": (LINEAR, "number.npz", {"target": "value"}, True),
    "two numbers": (LINEAR, "numbers.npz", {"target": "value"}, False),
    "table": (MLP, "table.csv", {"options": {"target": "y"}}, False),
    "linear on pictures": (LINEAR, "pictures", {"image_size": 8}, True),
    "cnn on pictures": (CNN, "pictures", {"image_size": 9}, False),
    "own code like an mlp": ({"name": "own_networks:tanh"}, "floats.npz", {}, False),
    "own code with BatchNorm": (
        {"name": "own_networks:normed", "options": {"width": 2}},
        "floats.npz",
        {},
        False,
    ),
}


def write_records(folder):
    generator, y = numpy.random.default_rng(0), numpy.arange(24) % 3
    floats, pixels = generator.random((24, 4)), generator.integers(0, 256, (24, 7, 9))
    numpy.savez(folder / "floats.npz", x=floats, y=y)
    numpy.savez(folder / "number.npz", x=floats, y=floats[:, 0])
    numpy.savez(folder / "numbers.npz", x=floats, y=floats[:, :2])
    numpy.savez(folder / "uint8.npz", x=pixels.astype(numpy.uint8), y=y)
    numpy.savez(folder / "int64.npz", x=pixels, y=y)
    numpy.savez(folder / "small.npz", x=generator.random((24, 2, 3, 5)), y=y)
    rows = [f"{a:.2f},{label},{b:.2f}" for (a, b, *_), label in zip(floats, y, strict=True)]
    (folder / "table.csv").write_text("\n".join(["weight,y,age", *rows]))
    for number, label in enumerate(y):
        file = folder / "pictures" / str(label) / f"{number}.png"
        file.parent.mkdir(parents=True, exist_ok=True)
        exif = Image.Exif()
        exif[0x0112] = 6  # lies on its side
        Image.fromarray(generator.integers(0, 256, (12, 10, 3), numpy.uint8)).save(file, exif=exif)
    (folder / "own_networks.py").write_text(OWN_CODE)


def as_toml(value):
    if not isinstance(value, dict):
        return json.dumps(value)
    return "{" + ", ".join(f"{key} = {as_toml(one)}" for key, one in value.items()) + "}"


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """Records, job files, and later the exported models."""
    folder, jobs = tmp_path_factory.mktemp("exports"), {}
    write_records(folder)
    for name, (model, records, data, _) in CASES.items():
        source = f"{Path(records).suffix[1:] or 'folder'}:{folder / records}"
        jobs[name] = {
            "model": model,
            "data": {"source": source, **data},
            "partition": {"kind": "none"},
            "optimizer": {"lr": 1e-3},
            "training": {"rounds": 3, "local_steps": 2, "batch_size": 4},
        }
        lines = [f"{section} = {as_toml(table)}\n" for section, table in jobs[name].items()]
        (folder / f"{name}.toml").write_text("".join(lines))
    (folder / "jobs.json").write_text(json.dumps(jobs))
    return folder


@pytest.fixture(scope="module")
def seen(folder):
    """seen(commit): the outputs of the models that a release has taken and exported."""

    @functools.cache
    def observed(commit):
        found = observe("exports", commit, folder / "jobs.json", folder, path=[folder])
        return {name: one for name, one in found.items() if not is_refused(one)}

    return observed


def by_output(answers):
    """As the probe has them."""
    return torch.tensor([[*one.values()] for one in answers]).T.sort().values.tolist()


def expected(seen, commit, names):
    """Probabilities of classes, or predicted numbers."""
    return {
        name: found["outputs" if "target" in CASES[name][2] else "classes"]
        for name, found in seen(commit).items()
        if name in names
    }


@pytest.mark.gate
@pytest.mark.parametrize("commit", COMMITS)
def test_an_imported_model_has_its_outputs(seen, folder, commit):
    assert len(seen(commit)) >= (9 if commit == "0410fba" else len(CASES))
    now = observe("exports", TODAY, folder / "jobs.json", folder, commit, path=[folder])
    assert not unexplained("imports", commit, seen(commit), now)


@pytest.mark.gate
@pytest.mark.parametrize("commit", COMMITS)
def test_a_loaded_model_has_its_outputs(seen, folder, commit):
    then, now = expected(seen, commit, [name for name in CASES if CASES[name][3]]), {}
    for name in then:
        model, path = gossipd.load(folder / f"{name} {commit}"), folder / CASES[name][1]
        if path.is_dir():
            records = [*path.rglob("*.png")]
        else:
            with numpy.load(path) as arrays:
                records = arrays["x"]
        now[name] = by_output(map(model.predict, records))
    assert not unexplained("load", commit, then, now)


@pytest.mark.gate
@pytest.mark.parametrize("with_job", [False, True], ids=["weights alone", "with the job"])
@pytest.mark.parametrize("commit", COMMITS)
def test_predict_gives_its_outputs(seen, folder, monkeypatch, commit, with_job):
    monkeypatch.syspath_prepend(folder)
    then, now = expected(seen, commit, [name for name in CASES if with_job or CASES[name][3]]), {}
    for name in then:
        model, records, *_ = CASES[name]
        found = answered(
            str(folder / f"{name} {commit}"),
            str(folder / records),
            {},
            network=model["name"] if ":" in model["name"] else "",
            trained_by=str(folder / f"{name}.toml") if with_job else "",
        )
        now[name] = by_output(row["values"] for row in found["rows"])
        is_assumed = any("are taken for" in note for note in found["notes"])
        assert is_assumed == (commit in ("0410fba", "10f101a") and not with_job)
    assert not unexplained("predict", commit, then, now)


def test_the_command_asks_for_the_job_where_the_weights_do_not_tell(seen, folder):
    then = expected(seen, "10f101a", ["table"])
    command = [*module_command("cli.gossipctl"), "--json", "predict", "table 10f101a", "table.csv"]
    refused = subprocess.run(command, cwd=folder, capture_output=True, text=True)
    assert refused.returncode == 1
    assert "--trained-by job.toml" in refused.stdout + refused.stderr
    shown = subprocess.check_output([*command, "--trained-by", "table.toml"], cwd=folder)
    now = {"table": by_output(row["values"] for row in json.loads(shown)["rows"])}
    assert not unexplained("predict", "10f101a", then, now)
