"""Starts Flower's server and four clients (`flower_app`), with TLS, and measures their CPU time.

A mode is a function that starts Flower's processes in one of its ways. In every mode, the server's
strategy connects to a Unix socket of the benchmark, and waits there between the measurements.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from importlib.util import find_spec
from pathlib import Path

from benchmarks.helpers.ports import reserved_port
from benchmarks.helpers.processes import descendants, tree_cpu_s
from benchmarks.rounds.bare_tls import HOST, write_certificate
from benchmarks.rounds.network import LIMIT_S, PEERS
from cli.local.daemons import wait_until

APP = Path(__file__).with_name("flower_app.py")
SECURE_APP = APP.with_name("flower_secure_app.py")
OFFLINE = {
    "FLWR_TELEMETRY_ENABLED": "0",
    "FLWR_DISABLE_UPDATE_CHECK": "1",
    "FLWR_DISABLE_RUNTIME_DEPENDENCY_INSTALLATION": "1",
}
PROJECT = f"""
[project]
name = "echo"
version = "1.0.0"
dependencies = []
[tool.flwr.app]
publisher = "benchmark"
[tool.flwr.app.components]
serverapp = "{SECURE_APP.stem}:server"
clientapp = "{SECURE_APP.stem}:client"
"""


class FlowerFailed(Exception):
    """Flower is not installed, or one of its processes or rounds has failed."""


@dataclass(slots=True)
class Deployment:
    """Flower's processes. They run in `folder`, which has `cert.pem` and `key.pem`."""

    folder: Path
    port: int
    parameters: int
    clients: int
    client_ports: list[int]
    processes: list[subprocess.Popen[bytes]] = field(default_factory=list)

    def start(self, *command: str | Path, home: str = "server") -> None:
        """Start a process. It inherits no setting, such as a proxy. `home` names its own folder."""
        case = {
            "address": f"{HOST}:{self.port}",
            "parameters": self.parameters,
            "clients": self.clients,
            "turns": str(self.folder / "turns"),
        }
        environment = OFFLINE | {
            "PATH": os.pathsep.join([str(Path(sys.executable).parent), os.defpath]),
            "HOME": str(self.folder),
            "FLWR_HOME": str(self.folder / home),
            "OMP_NUM_THREADS": "1",
            "BENCHMARK_CASE": json.dumps(case),
        }
        with (self.folder / "log").open("ab") as log:
            process = subprocess.Popen(
                command, env=environment, cwd=self.folder, stdout=log, stderr=log
            )
        self.processes.append(process)

    @property
    def log(self) -> str:
        """What all processes have printed."""
        return (self.folder / "log").read_text()

    def check(self) -> None:
        """Raises FlowerFailed."""
        log = self.log
        if any(one.poll() for one in self.processes) or re.search(r" [1-9]\d* failures", log):
            raise FlowerFailed(f"Flower has failed: {log[-1000:].strip()}")

    def end(self) -> None:
        """End all processes, also those that Flower has started in sessions of their own."""
        roots = [process.pid for process in self.processes if process.poll() is None]
        for pid in [each for root in roots for each in (root, *descendants(root))]:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        for process in self.processes:
            process.wait()

    def await_server(self) -> None:
        """Wait until the port is open. Raises FlowerFailed, TimeoutError."""

        def listens() -> bool:
            self.check()
            with socket.socket() as probe:
                return probe.connect_ex((HOST, self.port)) == 0

        wait_until(listens, LIMIT_S, "Flower's server listens", poll_s=0.2)


def start_server(deployment: Deployment) -> None:
    """The old mode, `start_server` and `start_client`: deprecated, and Flower's fastest."""
    deployment.start(sys.executable, "-P", APP, "server")
    deployment.await_server()
    for _ in range(deployment.clients):
        deployment.start(sys.executable, "-P", APP, "client")


def secagg_plus(deployment: Deployment) -> None:
    """SuperLink and SuperNodes with SecAgg+, which the old mode does not have."""
    folder, address = deployment.folder, f"{HOST}:{deployment.port}"
    certificate, app = folder / "cert.pem", folder / "app"
    keys = ["--ssl-ca-certfile", str(certificate), "--ssl-certfile", str(certificate)]
    keys += ["--ssl-keyfile", str(folder / "key.pem")]
    deployment.start("flower-superlink", "--host", HOST, "--port", str(deployment.port), *keys)
    deployment.await_server()
    for site, client_port in enumerate(deployment.client_ports):
        link = ["--superlink", address, "--root-certificates", str(certificate)]
        own = ["--host", HOST, "--port", str(client_port)]
        deployment.start("flower-supernode", *link, *own, home=f"site{site}")
    app.mkdir()
    for file in (APP, SECURE_APP):
        shutil.copy(file, app)
    (app / "pyproject.toml").write_text(PROJECT)
    (folder / "user").mkdir()
    (folder / "user/config.toml").write_text(
        f'[superlink]\ndefault = "here"\n[superlink.here]\naddress = "{address}"\n'
        f'root-certificates = "{certificate}"\n'
    )
    deployment.start("flwr", "run", app, "here", home="user")


@contextmanager
def open_flower(
    parameters: int, clients: int = PEERS, *, mode: Callable[[Deployment], None]
) -> Iterator[Callable[[int], float]]:
    """A function that lets Flower run so many rounds, and returns the CPU seconds of all its
    processes. Both raise FlowerFailed, TimeoutError."""
    if find_spec("flwr") is None:
        raise FlowerFailed("Flower is not installed: `pip install flwr`, or see `--beside`")

    def from_server(receive: Callable[[], object]) -> None:
        def has_answered() -> bool:
            try:
                return bool(receive())
            except TimeoutError:
                return False
            finally:
                deployment.check()

        wait_until(has_answered, LIMIT_S, "Flower's server answers")

    def accept() -> bool:
        servers.append(stack.enter_context(listener.accept()[0]))
        servers[0].settimeout(1.0)
        return True

    def has_averaged() -> bool:
        if (answer := servers[0].recv(1)) != b".":
            what = "left a client out of a round" if answer else "ended"
            raise FlowerFailed(f"Flower's server has {what}: {deployment.log[-1000:].strip()}")
        return True

    def run(rounds: int) -> float:
        pids = [process.pid for process in deployment.processes]
        began = tree_cpu_s(pids)
        servers[0].sendall(f"{rounds}\n".encode())
        from_server(has_averaged)
        return tree_cpu_s(pids) - began

    servers: list[socket.socket] = []
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="gossipd-")))
        write_certificate(folder)
        listener = socket.create_server(str(folder / "turns"), family=socket.AF_UNIX)
        stack.enter_context(listener).settimeout(1.0)
        port, *client_ports = (stack.enter_context(reserved_port()) for _ in range(1 + clients))
        deployment = Deployment(folder, port, parameters, clients, client_ports)
        try:
            mode(deployment)
            from_server(accept)
            from_server(has_averaged)  # after the first round
            yield run
        finally:
            deployment.end()
