"""A release has trained on rows that today's program refuses. Its run keeps them."""

import subprocess
from contextlib import ExitStack

import pytest

from cli.local.daemons import is_finished, wait_until
from gossipd.launch import module_command
from tests.releases.networks import Network, stop
from tests.releases.programs import TODAY
from tests.releases.test_studies import LIMIT_S, prefix_of

pytestmark = [pytest.mark.gate, pytest.mark.study]

LAST_TOLERANT = ["4993cb2be"]
RECORDS = [f"{50 + n % 41},{55 + n % 31},{('yes', 'no')[n % 2]}" for n in range(200)]
CLEAN = ["pulse,weight,ill", *RECORDS]
JOINED = [*CLEAN, "weight,pulse,ill", "80,60,no", "81,61,yes"]


@pytest.fixture
def network(tmp_path_factory):
    with ExitStack() as stack:
        yield Network(tmp_path_factory.mktemp("n"), stack, "")


def draft(network, commit):
    """Draft a job from a clean table. Returns the table, and the founder's flags."""
    table = network.folder / "ward.csv"
    table.write_text("\n".join(CLEAN))
    folder = network.folder / "draft"
    init = ["init", folder, "--data", table, "--predict", "ill", "--owners", "1"]
    command = [*prefix_of(commit), *module_command("cli.gossipd"), *init]
    done = subprocess.run(command, input="", capture_output=True, text=True, timeout=LIMIT_S)
    assert done.returncode == 0, done.stderr
    return table, ["--job", str(folder / "job.toml"), "--data", str(table)]


def await_end(peer):
    def has_ended():
        status = peer.call("train.status")
        return is_finished(status) or status["state"] == "failed"

    wait_until(has_ended, LIMIT_S, f"{peer.name} has ended")
    return peer.call("train.status")


@pytest.mark.parametrize("commit", LAST_TOLERANT)
def test_a_stored_run_keeps_its_rows_and_a_new_version_of_its_job_is_refused(network, commit):
    table, flags = draft(network, commit)
    table.write_text("\n".join(JOINED))
    ann = network.daemon("ann", commit, *flags)
    then = await_end(ann)
    assert is_finished(then), then["reason"]
    evaluation = ann.call("model.evaluate")
    stop(ann.process)

    ann = network.daemon("ann", TODAY, "--data", str(table))
    now = await_end(ann)
    for key in ("state", "round", "samples"):
        assert now[key] == then[key]
    for key in ("samples", "accuracy", "test_loss"):
        assert ann.call("model.evaluate")[key] == pytest.approx(evaluation[key])

    ann.call("job.submit", job=ann.call("job.show")["job"] | {"seed": 2})
    wait_until(lambda: ann.call("train.status")["state"] == "failed", LIMIT_S, "the refusal")
    assert "another order (line 202)" in ann.call("train.status")["reason"]
