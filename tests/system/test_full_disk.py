"""Exports to another disk, while that of the data directory is full."""

import contextlib
import os
import subprocess
import sys
from pathlib import Path

import pytest
import safetensors.numpy

import gossipd
from cli.local.daemons import is_finished, local_peer
from daemon.storage import audit
from learner.imports import torchvision
from tests.system.test_model_files import CODE, UNSHARE, gossipctl
from tests.system.test_training import fill
from tests.system.waiting import wait_until

JOB = 'model.name = "{}"\ntraining = {{rounds = 3, min_peers = 1}}\n'


@pytest.fixture
def root(tmp_path_factory):
    """A folder whose subfolder `a` is a small disk."""
    root = tmp_path_factory.mktemp("full")
    (root / "a").mkdir()
    (root / "other").mkdir()
    (root / "net.py").write_text(CODE)
    command = ["mount", "-t", "tmpfs", "-o", "size=4m,nr_inodes=100", "tmpfs", root / "a"]
    if (mounted := subprocess.run(command, capture_output=True, text=True)).returncode:
        pytest.skip(f"no tmpfs can be mounted here: {mounted.stderr.strip()}")
    yield root
    subprocess.run(["umount", root / "a"], check=True)


@contextlib.contextmanager
def trained_on_full_disk(root, model, **options):
    (root / "job.toml").write_text(JOB.format(model))
    with local_peer("a", root / "a", ["--job", str(root / "job.toml")], **options) as peer:
        wait_until(lambda: is_finished(peer.call("train.status")), 300, "the end of training")
        assert gossipctl(peer, "model", "export", root / "before").returncode == 0
        fill(root / "a/filler")
        with contextlib.suppress(OSError):  # use up the last block of the audit log too
            for _ in range(100):
                audit.append(peer.data_dir, "test", "x", "", {})
        yield peer


def weights(file):
    return {name: array.tolist() for name, array in safetensors.numpy.load_file(file).items()}


@pytest.mark.parametrize("model", ["linear", "net.py:build"])
def test_a_model_is_exported_with_and_without_a_daemon_and_recorded_later(root, model):
    with trained_on_full_disk(root, model) as peer:
        done = gossipctl(peer, "model", "export", root / "other/running")
        assert done.returncode == 0, done.stderr
        assert gossipctl(peer, "verify", root / "other/running").returncode == 0
        (root / "a/filler").unlink()
        peer.call("model.export", path=str(root / "after"))
        entries, problems = audit.read(peer.data_dir)
        waited = [entry["action"] for entry in entries if "called_at" in entry["details"]]
        assert (set(waited), problems) == ({"model.export"}, [])
    fill(root / "a/filler")
    done = gossipctl(peer, "model", "export", root / "other/stopped")
    assert done.returncode == 0, done.stderr
    files = sorted((root / "other").iterdir())
    assert [file.name for file in files] == ["running", "stopped"]
    assert list(map(weights, files)) == [weights(root / "before")] * 2


@pytest.mark.filterwarnings("ignore")
def test_a_scripts_model_is_exported_as_a_folder(root):
    torchvision()
    transformers = pytest.importorskip("transformers")
    config = transformers.BertConfig(
        vocab_size=8, hidden_size=4, num_hidden_layers=1, num_attention_heads=1, intermediate_size=4
    )
    model = transformers.BertModel(config)
    with local_peer("a", root / "a") as peer:
        peer.call("job.submit", toml=JOB.format("script"))
        script = gossipd.attach(model, data_dir=peer.data_dir)
        fill(root / "a/filler")  # so only the learner has the final model
        while not script.finished:
            model.pooler.dense.bias.data += 1
            script.step()
        done = gossipctl(peer, "model", "export", root / "other")
    assert done.returncode == 0, done.stderr
    exported = transformers.BertModel.from_pretrained(root / "other")
    assert exported.pooler.dense.bias.equal(model.pooler.dense.bias)


CRASHING = """
import contextlib, os, pathlib, numpy, gossipd
root = pathlib.Path(__file__).parent
if (root / "a/filler0").exists():
    (root / "restarted").touch()
    raise SystemExit
peer = gossipd.attach({"w": numpy.zeros(2, "float32")})
while peer.round < 2:
    peer.step()
with contextlib.suppress(OSError):  # leave no room for a new file
    for number in range(100):
        (root / f"a/filler{number}").touch()
os._exit(1)
"""


def test_a_script_is_restarted_without_room_for_its_log(root):
    (root / "train.py").write_text(CRASHING)
    with local_peer("a", root / "a", ["--train", f"{sys.executable} {root}/train.py"]) as peer:
        training = {"rounds": 100_000, "min_peers": 1}
        peer.call("job.submit", job={"model": {"name": "script"}, "training": training})
        wait_until((root / "restarted").exists, 20, "its second start")


def test_a_daemon_that_sees_other_files_gives_the_next_step(root):
    private = (*UNSHARE, "sh", "-c", 'mount -t tmpfs none "$0" && exec "$@"', str(root / "other"))
    with trained_on_full_disk(root, "linear", prefix=private) as peer:
        done = gossipctl(peer, "model", "export", root / "other/model")
    assert (done.returncode, list((root / "other").iterdir())) == (1, [])
    assert "export the model at a partner" in done.stderr


FILLING = """
import contextlib, sys, numpy, gossipd
weights = {"w": numpy.zeros(5000, "float32")}
peer = gossipd.attach(weights)
with contextlib.suppress(OSError), open(sys.argv[1], "wb", buffering=0) as filler:
    while True:
        filler.write(bytes(4096))
while not peer.finished:
    weights["w"] += 1
    peer.step()
print(weights["w"][0])
"""


@pytest.mark.parametrize("working_directory", ["other", "a"])
def test_gossipd_run_exports_a_final_model_that_has_no_checkpoint(root, working_directory):
    (root / "train.py").write_text(FILLING)
    (root / "job.toml").write_text(JOB.format("script"))
    data_dir = ["--data-dir", root / "a/data"]
    programs = Path(sys.executable).parent
    flags = [*data_dir, "--listen", "127.0.0.1:0", "--job", root / "job.toml"]
    done = subprocess.run(
        [programs / "gossipd", "run", *flags, root / "train.py", root / "a/filler"],
        cwd=root / working_directory,
        env={**os.environ, "TMPDIR": str(root / "other")},
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert done.returncode == 0, done.stderr
    (file,) = root.glob("other/gossipd-model-*/model.safetensors")
    assert f"exported to {file}" in done.stderr
    assert weights(file)["w"][0] == float(done.stdout)
    assert not list(root.glob("a/gossipd-model-*"))

    command = [programs / "gossipctl", *data_dir, "model", "export", root / "other/later"]
    later = subprocess.run(command, capture_output=True, text=True)
    assert later.returncode == 1
    assert "the disk was full" in later.stderr
    assert "at a partner" in later.stderr
    assert "--best" not in later.stderr
    (run,) = (root / "a/data/checkpoints").iterdir()
    (run / "best.safetensors").touch()
    assert "export --best FILE" in subprocess.run(command, capture_output=True, text=True).stderr


def test_a_new_directory_on_a_full_disk_is_not_explained_by_its_empty_log(root):
    fill(root / "a/filler")
    (root / "train.py").touch()
    flags = ["--data-dir", root / "a/data", "--listen", "127.0.0.1:0"]
    command = [Path(sys.executable).with_name("gossipd"), "run", *flags, root / "train.py"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert "is full: free some space" in done.stderr
