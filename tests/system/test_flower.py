"""The same clients with Flower's own server and FedAvg, and beside real daemons."""

import threading
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import numpy as np
import pytest
import torch

from benchmarks.helpers.ports import reserved_port
from gossipd import flower
from tests.system.swarm import open_swarm
from tests.system.waiting import wait_until

pytestmark = pytest.mark.filterwarnings("ignore")
ROUNDS, LR, LIMIT_S = 5, 0.02, 120.0
JOB = {"model": {"name": "script"}, "training": {"min_peers": 3}}


@pytest.fixture
def clients(monkeypatch):
    monkeypatch.setenv("FLWR_TELEMETRY_ENABLED", "0")
    monkeypatch.setenv("FLWR_DISABLE_UPDATE_CHECK", "1")
    pytest.importorskip("flwr")
    from tests.system import flower_clients

    return flower_clients


def config(round):
    return {"lr": LR, "round": round}


def fedavg(clients, first):
    """The final parameters of Flower's server, which its clients reach over loopback."""
    from flwr.client import start_client
    from flwr.common import ndarrays_to_parameters, parameters_to_ndarrays
    from flwr.server import Server, ServerConfig, SimpleClientManager, start_server
    from flwr.server.strategy import FedAvg

    strategy = FedAvg(
        min_fit_clients=len(clients),
        min_available_clients=len(clients),
        on_fit_config_fn=config,
        initial_parameters=ndarrays_to_parameters(first),
    )
    listens = threading.Event()

    class Listening(Server):
        def fit(self, *args, **kwargs):
            listens.set()
            return super().fit(*args, **kwargs)

    def take_part(client):
        assert listens.wait(LIMIT_S)
        start_client(server_address=address, client=client.to_client())

    server = Listening(client_manager=SimpleClientManager(), strategy=strategy)
    # The server would keep the signals of the tests' process.
    with (
        reserved_port() as port,
        ThreadPoolExecutor(len(clients)) as pool,
        mock.patch("signal.signal"),
    ):
        address = f"127.0.0.1:{port}"
        ends = [pool.submit(take_part, one) for one in clients]
        start_server(server_address=address, server=server, config=ServerConfig(ROUNDS, LIMIT_S))
        for end in ends:
            end.result()
    return parameters_to_ndarrays(server.parameters)


def test_clients_end_as_with_flower_s_fedavg(clients, tmp_path):
    owners = range(clients.OWNERS)
    torch.manual_seed(0)
    state = clients.network().state_dict()
    zeros = [np.zeros((10, 64)), np.zeros(10)]
    torch_first = [tensor.numpy() for tensor in state.values()]
    of_torch = fedavg([clients.TorchClient(owner) for owner in owners], torch_first)
    of_scikit = fedavg([clients.ScikitClient(owner) for owner in owners], zeros)

    with (
        ThreadPoolExecutor(len(owners)) as pool,
        open_swarm(tmp_path, "--profile", "local") as swarm,
    ):
        peers = swarm.found(len(owners))

        def together(make, **options):
            peers[0].call("job.submit", job=JOB, fresh=True)
            run = peers[0].call("job.show")["run"]
            wait_until(lambda: all(p.call("job.show")["run"] == run for p in peers), 30, "the job")
            ends = [
                pool.submit(
                    flower.run,
                    make(owner),
                    rounds=ROUNDS,
                    config=config,
                    node_config={"partition-id": owner},
                    data_dir=peers[owner].data_dir,
                    **options,
                )
                for owner in owners
            ]
            return [end.result(LIMIT_S) for end in ends]

        def compare(name, found, expected, judge):
            accuracies = [judge.evaluate(list(one), {})[2]["accuracy"] for one in found]
            theirs = judge.evaluate(expected, {})[2]["accuracy"]
            pairs = [pair for one in found for pair in zip(one, expected, strict=True)]
            apart = max(np.abs(a - b).max() for a, b in pairs if a.dtype.kind == "f")
            print(f"{name}: {accuracies} against {theirs}; weights differ by {apart}")
            for owner in owners:
                used = [event["data"]["own_weight"] for event in peers[owner].events("train.round")]
                share = len(clients.part(owner)[1]) / 1200
                assert used == pytest.approx([share] * len(used))
            assert theirs > 0.7  # a model that has learnt nothing would agree, too
            assert accuracies == pytest.approx([theirs] * len(found), abs=0.01)
            assert apart < 1e-3
            shown = peers[1].call("train.status")["accuracy_after"]
            assert shown == pytest.approx(accuracies[1], abs=1e-6)

        kinds = [clients.TorchClient(0), clients.app, clients.TorchClient(2)]
        found = together(kinds.__getitem__, parameters=state, run_config={"lr": LR})
        compare("PyTorch", [one.values() for one in found], of_torch, clients.TorchClient(0))
        found = together(clients.ScikitClient, parameters=zeros)
        compare("scikit-learn", found, of_scikit, clients.ScikitClient(0))
