"""What a GPU's libraries do in the sandbox, as far as a CPU can show it."""

import errno
import os
import stat
import subprocess
import sys

import pytest
import torch

from daemon.advice.offered_script import how_it_runs
from daemon.config.loading import load_config
from daemon.job.offers.command import OfferedCommand, search_paths
from daemon.job.offers.files import Offer
from learner import gpu_libraries
from learner.sandbox import landlock
from learner.sandbox.confinement import Reach, environment, not_prevented

pytestmark = [
    pytest.mark.skipif(bool(not_prevented()), reason="this system cannot confine processes"),
    pytest.mark.cold,
]

CONFINES = """
import os, pathlib, sys
from learner.sandbox import confinement
confinement._landlock_level = lambda: int(sys.argv[1])
confinement.confine(confinement.Reach(read=("../data",), write=(".",)))
"""
# As NVIDIA's driver does when it starts.
NAMES_THREAD = "import os; open(f'/proc/self/task/{os.getpid()}/comm', 'w').write('cuda')"


@pytest.fixture
def work(tmp_path):
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "table.csv").write_text("1,2")
    (tmp_path / "work" / "cache" / "new" / "inner").mkdir(parents=True)
    return tmp_path / "work"


def confined(work, text, level=1):
    """Return the output of a text that runs in `work`, as on a kernel with this Landlock."""
    if level > landlock.version():
        pytest.skip(f"this kernel has no Landlock {level}")
    command = [sys.executable, "-P", "-c", CONFINES + text, str(level)]
    variables = environment(Reach(write=(str(work),)))
    return subprocess.check_output(command, cwd=work, env=variables, text=True).strip()


def files_in(folder):
    files = filter(os.path.isfile, folder.rglob("*"))
    return {str(file.relative_to(folder)): file.read_text() for file in files}


@pytest.mark.quick
@pytest.mark.parametrize("level", [1, 2])
def test_files_and_folders_move_into_another_folder(work, level):
    for name in ("kernel.so", "index", "inner/part"):
        (work / "cache" / "new" / name).write_text(name)
    (work / "cache" / "new" / "kernel.so").chmod(0o700)
    (work / "cache" / "kernel.so").write_text("outdated")
    moves = """
os.replace("cache/new/kernel.so", "cache/kernel.so")
pathlib.Path("cache/new/index").rename("index")
os.rename(src=b"cache/new/inner", dst=b"moved")
os.rmdir("cache/new")
"""
    confined(work, moves, level)
    moved = {"cache/kernel.so": "kernel.so", "index": "index", "moved/part": "inner/part"}
    assert files_in(work) == moved
    assert stat.S_IMODE((work / "cache" / "kernel.so").stat().st_mode) == 0o700


@pytest.mark.quick
@pytest.mark.parametrize("level", [1, 2])
def test_a_move_that_fails_changes_nothing(work, level):
    (work / "model").write_text("weights")
    before = files_in(work.parent)
    moves = """
for pair in ("../data/table.csv", "model"), ("model", "../data/table.csv"), ("model", "cache/new"):
    try:
        os.replace(*pair)
    except OSError as error:
        print(error.errno)
"""
    errors = [*map(int, confined(work, moves, level).split())]
    assert errors == [errno.EACCES, errno.EACCES, errno.EISDIR]
    assert files_in(work.parent) == before


def test_an_offered_script_gets_the_adapted_libraries_and_its_owner_reads_the_limits(tmp_path):
    text = """
import gossipd, os, torch
from torch._inductor import config
print(hasattr(os.replace, "__wrapped__"), torch.cuda.nccl.is_available([]), config.compile_threads)
"""
    flags = {"node.data_dir": str(tmp_path), "learner.script": f"{sys.executable} {{offer}}"}
    config = load_config(None, flags=flags, environ={})
    command = OfferedCommand.of(config, "train.py", digest="a" * 64, is_confined=True)
    command.write(Offer("train.py", {"train.py": text}))
    words = command.confined(search_paths() | {"GOSSIPD_BROKER": "0"})
    done = subprocess.run(words, capture_output=True, text=True)
    assert done.stdout == "True False 1\n", done.stderr
    assert "NCCL" not in done.stderr  # the warning of PyTorch's own function

    script = {"command": "python train.py", "packages": []}
    assert "unable to use the GPU" in how_it_runs(script | {"writes": "work"})[-1]
    assert "sandbox" not in how_it_runs(script | {"writes": ""})[-1]


def test_the_trials_compile_and_start_a_child_with_the_first_landlock(work):
    trials = f"""
import torch
from learner import gpu_libraries as trials
cpu = torch.device("cpu")
print(trials.compiled(cpu), trials.child_process(cpu), sep="\\n")
trials.CHILD = {NAMES_THREAD!r}
exec(trials.CHILD)
try:
    trials.child_process(cpu)
except trials.KnownLimit as limit:
    print(limit)
"""
    compiled, child, child_with_driver = confined(work, trials).splitlines()
    assert (compiled, child) == ("gives the same values", "can use the GPU")
    assert "as an approval says: PermissionError" in child_with_driver
    assert list(work.rglob("*.so"))


def test_the_trial_of_a_graph_notices_a_replaced_counter(monkeypatch):
    cpu = torch.device("cpu")
    assert "counts its steps anew" in gpu_libraries.graph_after_rollback(cpu)

    def replace_counter(self, state, key, values):
        state.entries["step"] = state.entries["step"] * 0

    monkeypatch.setattr(gpu_libraries.Recovery, "_repair", replace_counter)
    with pytest.raises(AssertionError, match=r"count \[2, 1\] steps"):
        gpu_libraries.graph_after_rollback(cpu)
