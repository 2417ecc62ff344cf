"""A script reads its own data, so its learner must not pay for gossipd's readers."""

import subprocess
import sys
from pathlib import Path

import pytest

READERS = (
    "learner.data.tables",
    "learner.data.sources",
    "learner.data.disk.folders",
    "learner.data.features.frozen",
    "gossipd.inputs.pictures",
    "gossipd.inputs.picture_files",
    "gossipd.inputs.rows",
    "pyarrow",
    "PIL",
)
WHOLE_RUN = """
import sys
from pathlib import Path

import torch

from learner.protocol.messages import Evaluate, Export, Failed, HashModel, SaveCheckpoint
from tests.gossipd.conftest import LearnerThread, Script

folder = Path(sys.argv[1])
learner = LearnerThread(folder)
script = Script(folder, {"w": torch.ones(4)}, evaluate=lambda: {"accuracy": 0.5})
learner.configure(resume=True)
for number in (1, 2, 3):
    assert learner.round(number, torch.ones(4))[0].steps == 2
for command in (Evaluate(), SaveCheckpoint(), HashModel(), Export(str(folder / "model"))):
    assert not isinstance(learner.ask(command)[0], Failed), command
learner.finish()
assert script.ended().error is None
learner.close()
print(*sys.modules)
"""


@pytest.mark.cold
def test_the_learner_of_a_script_loads_no_reader_of_tables_or_pictures(folder):
    run = subprocess.run(
        [sys.executable, "-c", WHOLE_RUN, folder],
        cwd=Path(__file__).parents[3],
        capture_output=True,
        text=True,
        check=False,
        timeout=120,
    )
    assert run.returncode == 0, run.stderr
    modules = run.stdout.split()
    assert "learner.script.trainer" in modules
    assert [name for name in modules if name.startswith(READERS)] == []
