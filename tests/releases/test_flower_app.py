"""The Flower app of the last release's examples trains with today's program."""

import json
import subprocess

import pytest

from gossipd.launch import module_command
from tests.releases.programs import LAST, TODAY, source_of
from tests.releases.test_studies import prefix_of

pytestmark = pytest.mark.gate


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("commit", [LAST.commit])
def test_the_app_of_a_release_learns_and_saves_its_model(tmp_path, commit):
    pytest.importorskip("flwr")
    command = [*prefix_of(TODAY), "FLWR_TELEMETRY_ENABLED=0", *module_command("cli.gossipd")]
    command += ["local", "--json", "--peers", "2", "--set", "learning-rate=0.2"]
    app = source_of(commit) / "examples" / "flower_app"
    summary = json.loads(subprocess.check_output([*command, app], cwd=tmp_path))
    assert min(peer["accuracy"] for peer in summary["peers"]) > 0.6  # an owner has half the classes
    assert (tmp_path / "final_model.pt").exists()
