"""A job for a script that names no algorithm, as 0.4.0 has stored it."""

from contextlib import ExitStack

import pytest

from tests.releases.networks import Network, outcome_of
from tests.releases.programs import RELEASES, TODAY

BEFORE = next(release.commit for release in RELEASES if release.version == "0.4.0")
# Each step adds 1 to the weight, with or without a correction.
SCRIPT = """
import json
import torch, gossipd

model = torch.nn.Linear(1, 1, bias=False)
torch.nn.init.zeros_(model.weight)
optimizer = torch.optim.SGD(model.parameters(), lr=1.0)
peer = gossipd.attach(model, optimizer, samples=300)
rounds = []
while not peer.finished:
    rounds.append(peer.round)
    optimizer.zero_grad()
    (-model.weight.sum()).backward()
    optimizer.step()
print(json.dumps({"weight": model.weight.item(), "rounds": rounds, "steps": peer.steps_done}))
"""


@pytest.fixture
def network(tmp_path_factory):
    with ExitStack() as stack:
        yield Network(tmp_path_factory.mktemp("n"), stack, SCRIPT)


def test_the_unchanged_file_of_a_stored_run_goes_on_with_it(network):
    outcome, _ = outcome_of(network.run(BEFORE, *network.write_job(3)))
    assert outcome["weight"] == 6
    outcome, _ = outcome_of(network.run(TODAY, *network.write_job(3)))
    assert (outcome["weight"], outcome["rounds"]) == (6, [])
    assert "job.submitted" not in (network.folder / "ann" / "daemon.log").read_text()
    outcome, errors = outcome_of(network.run(TODAY, *network.write_job(5)))
    assert (outcome["weight"], outcome["rounds"]) == (10, [4, 4, 5, 5])
    assert "this job uses dpsgd, not scaffold: it continues an earlier run" in errors
