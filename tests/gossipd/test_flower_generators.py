"""A Flower client's random numbers do not follow from the server's code."""

import json
import os
import random
import subprocess
import sys

import numpy as np
import pytest
import torch

from gossipd.flower.generators import Generators
from gossipd.launch import module_command

pytestmark = pytest.mark.gate

# How to seed each generator, and how to draw from it.
KINDS = {
    "python": (random.seed, random.gauss),
    "numpy": (np.random.seed, np.random.normal),
    "torch": (torch.manual_seed, lambda: torch.randn(1).item()),
}
APP = {
    "pyproject.toml": """
[tool.flwr.app.components]
serverapp = "serving:app"
clientapp = "noisy:app"
""",
    "noisy.py": """
import json, os, random
import numpy as np, torch
from flwr.app import Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp
app = ClientApp()

@app.train()
def train(message, context):
    with open(os.environ["DRAWN"], "a") as file:
        print(json.dumps([random.random(), np.random.rand(), torch.rand(1, dtype=float).item()]),
              file=file)
    content = {"arrays": message.content["arrays"], "metrics": MetricRecord({"num-examples": 5})}
    return Message(RecordDict(content), reply_to=message)

@app.evaluate()
def evaluate(message, context):
    metrics = MetricRecord({"num-examples": 5, "loss": 1.0})
    return Message(RecordDict({"metrics": metrics}), reply_to=message)
""",
    "serving.py": """
import random
import numpy as np, torch
from flwr.app import ArrayRecord
from flwr.serverapp import ServerApp
from flwr.serverapp.strategy import FedAvg
app = ServerApp()

def seed(*_):
    random.seed(7), np.random.seed(7), torch.manual_seed(7)

class Seeding(FedAvg):
    def configure_train(self, *arguments):
        seed()
        return super().configure_train(*arguments)
    def configure_evaluate(self, *arguments):
        seed()
        return super().configure_evaluate(*arguments)

@app.main()
def main(grid, context):
    seed()
    Seeding().start(grid, ArrayRecord([np.zeros(3, np.float32)]), num_rounds=3, evaluate_fn=seed)

seed()
""",
}


def check_both_keep_their_sequences(seed, draw):
    expected = {}
    for number in (1, 2):
        seed(number)
        expected[number] = [draw() for _ in range(3)]
    seed(1)
    generators = Generators()
    with generators.swapped():
        seed(2)
    for of_client, of_server in zip(expected[1], expected[2], strict=True):
        assert draw() == of_client
        with generators.swapped():
            assert draw() == of_server


@pytest.mark.parametrize("kind", KINDS)
def test_each_side_keeps_the_sequence_of_its_own_seed(kind):
    check_both_keep_their_sequences(*KINDS[kind])


@pytest.mark.parametrize("kind", KINDS)
def test_a_seed_at_import_repeats_the_servers_numbers_which_are_not_the_clients(kind):
    seed, draw = KINDS[kind]
    of_server = set()
    for _ in range(2):
        seed(1)
        with Generators().swapped():
            of_server.add(draw())
        assert draw() not in of_server
    assert len(of_server) == 1


def test_lightnings_seed_stays_with_the_server(monkeypatch):
    monkeypatch.delenv("PL_GLOBAL_SEED", raising=False)
    with Generators().swapped():
        os.environ["PL_GLOBAL_SEED"] = "7"
    assert "PL_GLOBAL_SEED" not in os.environ


def test_a_server_that_imports_torch_first_does_not_seed_the_client(monkeypatch):
    monkeypatch.delitem(sys.modules, "torch")
    with Generators().swapped():
        monkeypatch.undo()
        torch.manual_seed(7)
    assert torch.initial_seed() != 7


@pytest.fixture
def drawn_in(tmp_path, monkeypatch):
    """Run the app with two owners. Returns the numbers of all their fits."""
    monkeypatch.setenv("DRAWN", str(tmp_path / "drawn"))  # simulated owners share no folder
    pytest.importorskip("flwr")
    for name, text in APP.items():
        (tmp_path / name).write_text(text)

    def run(*flags):
        (tmp_path / "drawn").write_text("")
        command = [*module_command("cli.gossipd"), "local", "--peers", "2", *flags, "."]
        variables = {"FLWR_TELEMETRY_ENABLED": "0", "GOSSIPD_OVERLAY_MAP_PORT": "false"}
        subprocess.run(command, cwd=tmp_path, env=os.environ | variables, check=True)
        lines = (tmp_path / "drawn").read_text().splitlines()
        return [number for line in lines for number in json.loads(line)]

    return run


@pytest.mark.filterwarnings("ignore")
def test_beside_daemons_no_number_repeats_although_the_server_seeds_everywhere(drawn_in):
    numbers = drawn_in()
    assert len(set(numbers)) == len(numbers) == 2 * 3 * len(KINDS)


@pytest.mark.filterwarnings("ignore")
def test_the_laboratory_repeats_each_owners_own_numbers_in_all_its_ways(drawn_in):
    numbers = drawn_in("--compare")
    assert len(set(numbers)) == 2 * 3 * len(KINDS)
    assert min(map(numbers.count, numbers)) > 1
