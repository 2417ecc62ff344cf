"""Scripts in an environment that has only PyTorch, beside a gossipd that is installed elsewhere."""

import json
import os
import subprocess
import sys
from importlib import metadata
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from cli.local.daemons import is_finished, local_peer
from gossipd import script_path
from gossipd.launch import module_command
from tests.deploy.installations import LIBRARIES, Environment, run, wheel_of
from tests.releases.programs import ROOT
from tests.system.waiting import wait_until

pytestmark = [pytest.mark.cold, pytest.mark.posix("its environments consist of links")]

SCRIPT = """
import importlib.util, os, torch, gossipd

hidden = "numpy trio safetensors cli daemon learner overlay gossipd_study launch attaching"
assert not [name for name in hidden.split() if importlib.util.find_spec(name)]
if "RANK" in os.environ:
    torch.distributed.init_process_group("gloo")
config = gossipd.config(lr=0.1)
mine = gossipd.split(torch.arange(100) % 4, "dirichlet")
model = torch.nn.Linear(2, 1)
optimizer = torch.optim.SGD(model.parameters(), config["lr"])
peer = gossipd.attach(
    model, optimizer, steps=20, samples=len(mine), evaluate=lambda: {"loss": model.weight.norm()}
)
while not peer.finished:
    optimizer.zero_grad()
    loss = model(torch.ones(2)).square().sum()
    loss.backward()
    optimizer.step()
    peer.step(loss=loss)
print("trained with", gossipd.__file__)
"""
JOB = 'model.name = "script"\ntraining = {rounds = 2, min_peers = 1}\n'
RUN = ("run", "--job", "job.toml", "--data-dir", "peer", "--listen", "127.0.0.1:0")


def link_distribution(name, packages):
    distribution = metadata.distribution(name)
    for top in {file.parts[0] for file in distribution.files} - {"..", "__pycache__"}:
        if not (packages / top).exists():
            (packages / top).symlink_to(LIBRARIES / top)
    for requirement in map(Requirement, distribution.requires or ()):
        if requirement.marker is None or requirement.marker.evaluate({"extra": ""}):
            link_distribution(requirement.name, packages)


@pytest.fixture
def python(tmp_path_factory, monkeypatch):
    """The Python of an environment with PyTorch, and a gossipd that must not be used."""
    folder = tmp_path_factory.mktemp("other")
    environment = Environment(folder / "env")
    link_distribution("torch", environment.packages)
    (environment.packages / "gossipd").mkdir()
    (environment.packages / "gossipd/__init__.py").write_text("raise ImportError('too old')")
    (folder / "project").mkdir()
    monkeypatch.chdir(folder / "project")
    monkeypatch.delenv("PYTHONPATH", raising=False)
    monkeypatch.setenv("GOSSIPD_OVERLAY_MAP_PORT", "false")
    Path("train.py").write_text(SCRIPT)
    Path("job.toml").write_text(JOB)
    return str(environment.bin / "python")


def gossipd(*words):
    return run(*module_command("cli.gossipd"), *words, cwd=".")


def test_run_lends_the_package_of_a_wheel(python, tmp_path):
    own = Environment(tmp_path / "own")
    own.install(wheel_of())
    own.lend_libraries()
    output = run(own.bin / "gossipd", *RUN, python, "train.py", cwd=".")
    assert f"trained with {own.packages}/gossipd/__init__.py" in output


def test_run_lends_the_package_of_a_clone_through_a_wrapper_and_torchrun(python):
    torchrun = f"{python} -m torch.distributed.run --nproc-per-node 2 --master-addr 127.0.0.1"
    output = gossipd(*RUN, "sh", "-c", f"{torchrun} --standalone --local-addr 127.0.0.1 train.py")
    assert output.count(f"{ROOT}/gossipd/__init__.py") == 2


def test_a_daemon_lends_it_to_the_script_that_it_starts(python):
    flags = ["--job", str(Path("job.toml").absolute())]
    flags += ["--train", f"{python} {Path('train.py').absolute()}"]
    with local_peer("a", Path("peer").absolute(), flags) as peer:
        wait_until(lambda: is_finished(peer.call("train.status")), 200, "the end of training")


def test_a_trial_lends_it(python):
    assert "trained with" in gossipd("local", "--peers", "2", python, "train.py")


@pytest.mark.parametrize("words", [["{}", "train.py"], ["job.toml", "--train", "{} train.py"]])
def test_a_comparison_runs_in_that_environment(python, words):
    words = [word.format(os.path.relpath(python)) for word in words]
    summary = json.loads(gossipd("local", "--peers", "2", "--compare", "--json", *words))
    assert list(summary["comparison"]) == ["alone", "fedavg", "gossipd", "pooled"]
    assert all("loss" in metrics for metrics in summary["comparison"].values())


def lent(python, code):
    return run(python, "-c", code, env=os.environ | script_path.script_path_variables())


@pytest.mark.parametrize("alpha", [1e-6, 0.5])
def test_without_numpy_each_record_is_in_one_part_and_the_skew_follows_alpha(python, alpha):
    code = f"""
import json, os, warnings
warnings.simplefilter("ignore")
import gossipd, gossipd.splits
parts = {{kind: [] for kind in gossipd.splits.RULES}}
for kind in parts:
    for number in (1, 2, 3):
        os.environ["GOSSIPD_DATA_PART"] = f"{{number}}/3"
        parts[kind].append(gossipd.split([i % 30 for i in range(900)], kind, alpha={alpha}))
print(json.dumps(parts))
"""
    parts = json.loads(lent(python, code))
    for first, second, third in parts.values():
        assert sorted(first + second + third) == list(range(900))
    classes = sum(len({index % 30 for index in part}) for part in parts["dirichlet"])
    assert (classes == 30) == (alpha < 0.5)


def test_tensors_are_encoded_for_an_average_without_numpy(python):
    code = "import torch; from gossipd.averaging import _safetensors_buffers as encode\n"
    code += "print(bytes(encode({'w': torch.tensor([1.0])})[-1]).hex())"
    assert lent(python, code).endswith("0000803f\n")


def test_the_users_own_path_stays_in_front(monkeypatch):
    monkeypatch.setenv("PYTHONPATH", "mine")
    for _ in range(2):  # as in a script that starts another
        monkeypatch.setenv("PYTHONPATH", script_path.script_path_variables()["PYTHONPATH"])
    assert os.environ["PYTHONPATH"].split(os.pathsep) == ["mine", script_path.FOLDER]


def test_a_script_can_start_gossipds_own_programs(tmp_path):
    Path(tmp_path, "cli.py").write_text("raise ImportError('of the user')")
    variables = os.environ | {"PYTHONPATH": os.pathsep.join([str(tmp_path), script_path.FOLDER])}
    assert "gossipctl" in run(*module_command("cli.gossipctl"), "--help", env=variables)


def test_an_old_python_is_told_what_it_needs():
    code = "import sys; sys.version_info = (3, 10, 0); import gossipd"
    variables = os.environ | {"PYTHONPATH": script_path.FOLDER}
    done = subprocess.run([sys.executable, "-P", "-c", code], env=variables, capture_output=True)
    assert b"gossipd needs Python 3.11 or newer" in done.stderr
