"""A trial leaves the user's files alone, and runs a script as Python would."""

import importlib.util
import json
import os
import shutil
import sys
import tempfile
import time
from pathlib import Path

import pytest
import torch

from cli import gossipd
from gossipd import split
from gossipd.parts import PART
from gossipd.trial import changes, mirror, writes
from gossipd.trial.changes import Change
from gossipd.trial.folders import Mirrors
from gossipd.trial.mirror import SMALL_BYTES, Mirror
from gossipd.trial.originals import Originals, changed_files
from learner.job.reading import job_from_table
from learner.lab import Script, run_script

TRAIN = """
import torch, gossipd
model = torch.nn.Linear(2, 1)
optimizer = torch.optim.SGD(model.parameters(), 0.1)
gossipd.part()
peer = gossipd.attach(model, optimizer, steps=10, evaluate=lambda: {"joint": peer.is_joint})
save()
while not peer.finished:
    model(torch.ones(2)).backward()
    optimizer.step()
"""
SAVES = """
from pathlib import Path
import shutil, sys, time
import safetensors.torch
assert Path("../data/table").read_text() == "rows"
assert Path("out/large.pt").read_bytes().startswith(b"mine") and not Path("resume").exists()
if not Path("download").exists():
    Path("download").write_bytes(bytes(2 << 20))
    open(sys.argv[1], "a").write("download ")
    time.sleep(0.05)
import gossipd
gossipd.part()
open("cache of this part", "xb").write(bytes(2 << 20))
def save():
    torch.save(model.state_dict(), "out/large.pt")
    torch.save(model.state_dict(), f=Path(__file__).with_name("small.pt"))
    safetensors.torch.save_file(model.state_dict(), "out/large.safetensors")
    open("out/large.log", "a").write("more")
    Path("resume").write_text("state")
    Path("../data/table").write_text("changed")
    shutil.rmtree("../old")
    open(sys.argv[1], "a").write("save ")
"""


@pytest.fixture
def project(tmp_path, monkeypatch):
    for folder in ("home/project/out", "home/data", "home/old", "temporary"):
        (tmp_path / folder).mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "home/project")
    return Path.cwd()


def compare(script, capsys, *arguments, peers=2):
    Path("train.py").write_text(script)
    command = ["local", "--peers", str(peers), "--compare", "--json", "train.py", *arguments]
    assert gossipd.main(command) == 0, capsys.readouterr().err
    return json.loads(capsys.readouterr().out)


@pytest.mark.gate
def test_each_way_and_owner_has_its_own_files_and_an_absolute_path_is_named(
    project, capsys, monkeypatch, tmp_path
):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "temporary"))
    pytest.importorskip("safetensors")
    files = {f"out/large.{kind}": b"mine" * SMALL_BYTES for kind in ("pt", "safetensors", "log")}
    files |= {"small.pt": b"mine", "../data/table": b"rows", "../old/file": b"old"}
    for name, content in files.items():
        Path(name).write_bytes(content)
    summary = compare(SAVES + TRAIN, capsys, str(project / "absolute"))

    assert [name for name in files if Path(name).read_bytes() != files[name]] == []
    assert {path.name for path in project.iterdir()} == {"out", "small.pt", "train.py", "absolute"}
    assert Path("absolute").read_text().split() == ["download", *["save"] * 8]
    assert list(summary["comparison"].values()) == [{"joint": 1}] * 4
    shared, where, changed = summary["notes"]
    assert shared.startswith("several scripts have written absolute,")
    assert changed.endswith("have changed meanwhile: absolute")
    (kept,) = Path(tempfile.gettempdir()).glob("gossipd-compare-*")
    assert str(kept) in where
    assert len(list(kept.rglob("large.pt"))) == 8
    assert not [path for path in kept.rglob("*") if path.is_symlink() or path.suffix == ".py"]


@pytest.mark.skipif(sys.platform == "win32", reason="links need a privilege")
def test_a_large_folder_can_be_walked_before_and_after_a_write(project, tmp_path, monkeypatch):
    monkeypatch.setattr(mirror, "MAX_ENTRIES", 1)
    Path("out/cats").mkdir()
    Path("out/cats/1.png").touch()
    own = Mirror(tmp_path / "temporary/own")
    own.add_folder(project)
    out = own.place_of(project / "out")
    assert out.is_symlink()
    assert len(list(out.rglob("*.png"))) == 1
    own.detach(out / "../out/2.png")
    (out / "../out/2.png").touch()
    assert len(list(out.rglob("*.png"))) == 2
    assert not Path("out/2.png").exists()


def test_a_deletion_through_a_resolved_path_is_named(project, capsys):
    script = """
import pathlib, shutil, tempfile
def save():
    tempfile.TemporaryDirectory().cleanup()
    shutil.rmtree(pathlib.Path("../old").resolve(), ignore_errors=True)
"""
    (note,) = compare(script + TRAIN, capsys)["notes"]
    assert note.startswith(f"a script has deleted {project.parent / 'old'}, outside")


ESCAPES = """
from pathlib import Path
import os, shutil
def save():
    traced = torch.jit.trace(torch.nn.Linear(2, 1), torch.ones(2))
    traced.save("out/traced.pt")
    torch.jit.save(torch.jit.script(torch.nn.Linear(2, 1)), "../data/traced.pt")
    torch.jit.trace(torch.neg, torch.ones(2)).save("out/function.pt")
    torch.save(model.state_dict(), Path("out/resolved.pt").resolve())
    beside = Path("../beside").resolve()
    open(beside / "opened.pt", "r+").close()
    open(beside / "new.pt", "w").write("new")
    if gossipd.part()[0] == 0:
        (beside / "touched.pt").touch()
        traced.save(beside / "touched.pt")
        Path("renamed").write_text("new")
        os.replace("renamed", beside / "replaced.pt")
        shutil.rmtree(Path("../old").resolve(), ignore_errors=True)
"""


def test_a_file_that_is_changed_past_the_mirror_is_copied_first(
    project, capsys, monkeypatch, tmp_path
):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "temporary"))
    Path("../beside").mkdir()
    safe = ["out/traced.pt", "out/function.pt", "../data/traced.pt", "../beside/opened.pt"]
    changed = ["out/resolved.pt", "../beside/touched.pt", "../beside/replaced.pt", "../old/a.pt"]
    content = b"mine" * SMALL_BYTES
    for name in safe + changed:
        Path(name).write_bytes(content)
    notes = compare(ESCAPES + TRAIN, capsys)["notes"]

    assert [name for name in safe if Path(name).read_bytes() != content] == []
    (kept,) = Path(tempfile.gettempdir()).glob("gossipd-compare-*/originals")
    copies = {Mirror(kept).place_of(Path(name).resolve()) for name in changed}
    assert set(mirror.files_in(kept)) == copies
    assert {copy.read_bytes() == content for copy in copies} == {True}
    (note,) = [note for note in notes if str(kept) in note]
    assert all(Path(name).name in note for name in changed)


def test_the_first_copy_of_a_file_wins_and_a_cache_gets_none(tmp_path, monkeypatch):
    project = tmp_path / ".hidden/project"
    (project / "torchinductor_ann").mkdir(parents=True)
    file = project / "model.pt"
    for path in (file, project / "torchinductor_ann/model.pt"):
        path.write_text("mine")
    originals = Originals(tmp_path / "originals", project, time.time() + 60)
    originals.keep(project / "torchinductor_ann/model.pt")

    def copy_too_late(source, target):
        Mirror(originals.root).place_of(file).write_text("mine")  # as another process does
        target.write_text("half")

    monkeypatch.setattr(shutil, "copy2", copy_too_late)
    originals.keep(file)
    file.write_text("changed")
    originals.keep(file)
    copies = changed_files(originals.root)
    assert [(path, copy.read_text()) for path, copy in copies] == [(file, "mine")]


@pytest.mark.skipif(sys.platform == "win32", reason="links need a privilege")
def test_later_owners_get_the_small_files_beside_a_prepared_large_one(project, tmp_path):
    Path("data").mkdir()
    mirrors = Mirrors(tmp_path / "temporary", project, project / "train.py")
    mirrors.begin_run("alone")
    first = mirrors.add(0)
    large = ["data/train.bin", "download"]
    beside = ["data/meta.json", "data/tokenizer/words", "download.sha256"]
    own = ["out/log", "results/config"]
    for name in large + beside + own:
        file = first.place_of(project / name)
        file.parent.mkdir(exist_ok=True)
        file.write_bytes(bytes(2 * SMALL_BYTES if name in large else 1))
    mirrors.share_downloads(first, until=time.time() + 60)
    second = mirrors.add(1).place_of(project)
    assert [name for name in large + beside + own if (second / name).exists()] == large + beside


def test_a_split_ignores_the_default_device(monkeypatch):
    monkeypatch.setenv(PART, "1/2")
    labels = [0, 1] * 20
    expected = list(split(labels, "dirichlet"))
    with torch.device("meta"):
        assert list(split(labels, "dirichlet")) == expected


def test_torch_loads_after_the_scripts_variables_and_is_seeded(project, simulate_here):
    script = """
import os, sys
assert "torch" not in sys.modules
os.environ["SOME_SETTING"] = "1"
import numpy
def save():
    model.bias.data += numpy.random.rand()
"""
    assert simulate_here(script + TRAIN).models.equal(simulate_here(script + TRAIN).models)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has /dev/shm")
def test_the_semaphores_of_workers_are_deleted(project, simulate_here):
    script = """
import multiprocessing
lock = multiprocessing.get_context("forkserver").Lock()
def save():
    open("name", "w").write(lock._semlock.name[1:])
"""
    simulate_here(script + TRAIN)
    assert not Path("/dev/shm", f"sem.{Path('name').read_text()}").exists()


@pytest.fixture
def simulate_here():
    def simulate(text):
        Path("train.py").write_text(text)
        table = {"model": {"name": "script"}, "partition": {"parts": 1}}
        return run_script(Script("train.py"), job_from_table(table, source="test"))

    return simulate


TRAINERS = {
    "transformers": """
from transformers import Trainer, TrainingArguments
from gossipd.transformers import GossipCallback
class Model(torch.nn.Linear):
    def forward(self, x, labels):
        return {"loss": (super().forward(x) - labels).square().mean()}
callbacks = [GossipCallback()]
args = TrainingArguments("out", max_steps=30, learning_rate=0.01, report_to="none")
Trainer(Model(4, 1), args, train_dataset=rows, eval_dataset=rows, callbacks=callbacks).train()
""",
    "lightning": """
import lightning
from gossipd.lightning import GossipCallback
class Model(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(4, 1)
    def training_step(self, batch):
        return (self.layer(batch["x"]) - batch["labels"]).square().mean()
    def validation_step(self, batch):
        self.log("val_loss", self.training_step(batch))
    def configure_optimizers(self):
        return torch.optim.Adam(self.parameters(), 0.01)
loader = torch.utils.data.DataLoader(rows, batch_size=8)
trainer = lightning.Trainer(max_steps=30, logger=False, callbacks=[GossipCallback()])
trainer.fit(Model(), loader, loader)
""",
}


@pytest.mark.parametrize("library", TRAINERS)
def test_a_trainer_is_scored_on_its_evaluation_set(project, simulate_here, library):
    if importlib.util.find_spec(library) is None:
        pytest.skip(f"{library} is not installed")
    data = """
import torch
from learner.imports import torchvision
torchvision()
rows = [{"x": x, "labels": x.sum(0, keepdim=True)} for x in torch.randn(56, 4)]
"""
    outcome = simulate_here(data + TRAINERS[library])
    first, second, third, *_ = [figures.metrics["loss"] for figures in outcome.rounds]
    assert first > second > third
    assert (outcome.steps, list(outcome.metrics)) == ([30], ["loss"])


JOINT = """
import json, torch, gossipd
torch.manual_seed(gossipd.part()[0])
model = torch.nn.Linear(2, 1)
optimizer = torch.optim.Adam(model.parameters(), 0.1)
seen = []
def evaluate():
    if "peer" in globals():
        seen.append((peer.is_joint, model.weight.tolist()))
    return {"loss": model.weight.norm()}
peer = gossipd.attach(model, optimizer, steps=40, evaluate=evaluate)
peer.report(early=4321, late=1)
while not peer.finished:
    optimizer.zero_grad()
    model(torch.randn(2)).square().backward()
    optimizer.step()
    peer.step()
    evaluate()
torch.save(model.state_dict(), "model.pt")
peer.report(late=1234, eval_runtime=1)
json.dump(seen, open(f"seen{gossipd.part()[0]}", "w"))
"""


@pytest.mark.parametrize("delay", [0, 3])
def test_with_daemons_a_script_tells_the_joint_model_and_a_shared_file_is_named(
    tmp_path, monkeypatch, capsys, delay
):
    monkeypatch.chdir(tmp_path)
    Path("train.py").write_text(JOINT)
    training = f"training = {{evaluate_every = 1, delay = {delay}}}"
    Path("job.toml").write_text(f'model.name = "script"\npartition.parts = 2\n{training}')
    assert (
        gossipd.main(
            ["local", "job.toml", "--limit", "200", "--train", f"{sys.executable} train.py"]
        )
        == 0
    )
    out, err = capsys.readouterr()
    assert "several scripts have written model.pt, so" in err
    assert (out.count("~4321"), out.count(" 1234"), "runtime" in out) == (2, 2, False)
    north, south = (json.loads(Path(f"seen{part}").read_text()) for part in range(2))
    of_south = [weights for _, weights in south]
    assert [is_joint for is_joint, _ in north] == [weights in of_south for _, weights in north]
    assert north[-1][0]
    assert sum(is_joint for is_joint, _ in north) >= 4


def test_a_large_file_that_may_only_be_read_gets_no_copy(tmp_path, monkeypatch):
    monkeypatch.setattr(changes, "MAX_UNSURE_BYTES", 3)
    file = tmp_path.resolve() / "data"
    file.write_text("rows")
    assert not changes.endangered(file, writes.EVENTS["sqlite3.connect"][0])
    assert not changes.endangered(file, Change.of_open(os.O_RDWR))
    assert changes.endangered(file, Change.of_open(os.O_RDWR | os.O_TRUNC)) == [file]
