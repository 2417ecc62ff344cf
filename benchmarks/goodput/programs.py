"""What the processes of a trial run: a script of gossipd, or Flower's server or client.

python -m benchmarks.goodput.programs script|server|client FOLDER NAME [ADDRESS]
"""

from __future__ import annotations

import contextlib
import sys
import time
from pathlib import Path
from typing import Any

import gossipd
from benchmarks.goodput.trial import LOCAL_STEPS, POLL_S, SITES, Site, Trial

MIN_SITES = 2  # Flower's default, and that of `gossipd run`


def script(trial: Trial, name: str) -> None:
    """Train with the site's daemon until the job is finished."""
    trial.await_beginning(name)
    site = Site(trial, name)
    model = {"weights": trial.first_weights()}
    peer = gossipd.attach(model, samples=len(site.rows), data_dir=trial.folder / name)
    while not peer.finished:
        site.step(model["weights"])
        if peer.step():
            trial.record_model(name, model["weights"])
    trial.record_model(name, model["weights"])
    trial.record(name, "end")


def server(trial: Trial, name: str, address: str) -> None:
    """Run FedAvg over all connected clients. A round averages those that have answered."""
    import flwr

    clients = flwr.server.SimpleClientManager()

    def after_round(number: int, arrays: Any, _config: Any) -> None:
        if number == 0:
            trial.record(name, "ready")
            clients.wait_for(len(SITES))
            return
        trial.record_model(name, arrays[0])
        if number == trial.plan.rounds:
            trial.record(name, "end")

    certificate = (trial.folder / "cert.pem").read_bytes()
    flwr.server.start_server(
        server_address=address,
        config=flwr.server.ServerConfig(trial.plan.rounds, trial.plan.timeout_s or None),
        client_manager=clients,
        strategy=flwr.server.strategy.FedAvg(
            fraction_evaluate=0,
            min_fit_clients=MIN_SITES,
            min_available_clients=MIN_SITES,
            initial_parameters=flwr.common.ndarrays_to_parameters([trial.first_weights()]),
            evaluate_fn=after_round,
        ),
        certificates=(certificate, certificate, (trial.folder / "key.pem").read_bytes()),
    )


def client(trial: Trial, name: str, address: str) -> None:
    """Train for Flower's server. It disconnects a client that is late, which connects again."""
    import flwr
    import grpc  # type: ignore[import-untyped, import-not-found, unused-ignore]

    class Client(flwr.client.NumPyClient):  # type: ignore[misc]
        def fit(self, parameters: Any, config: Any) -> tuple[Any, int, dict[str, Any]]:
            for _ in range(LOCAL_STEPS):
                site.step(parameters[0])
            return parameters, len(site.rows), {}

    trial.await_beginning(name)
    site = Site(trial, name)
    while True:
        with contextlib.suppress(grpc.RpcError):
            flwr.client.start_client(
                server_address=address,
                client=Client().to_client(),
                root_certificates=(trial.folder / "cert.pem").read_bytes(),
            )
            return
        time.sleep(POLL_S)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["script", folder, name]:
            script(Trial(Path(folder)), name)
        case ["server", folder, name, address]:
            server(Trial(Path(folder)), name, address)
        case ["client", folder, name, address]:
            client(Trial(Path(folder)), name, address)
        case _:
            sys.exit(__doc__)
