"""The container files start the programs with options that exist, from files that exist."""

import json
import re
import runpy
import shlex
from pathlib import Path

import pytest

from cli import gossipctl, gossipd
from cli.local.daemons import local_peer, wait_until

ROOT = Path(__file__).parents[2]
DOCKER = ROOT / "deploy" / "docker"
PARSERS = {"gossipd": gossipd.parser(), "gossipctl": gossipctl.parser()}


def instructions(name):
    text = re.sub(r"\\\n", " ", (DOCKER / "Dockerfile").read_text())
    return re.findall(rf"^{name} (.*)$", text, re.MULTILINE)


def assert_valid(line):
    """Every call of ours in a shell command."""
    line = re.sub(r'"\$+\(.*?\)"', "TICKET", line)
    calls = re.findall(r"\b(gossipd|gossipctl) ([^>&|]*)", line)
    assert calls, line
    for program, words in calls:
        assert PARSERS[program].parse_args(shlex.split(words)).run


def test_the_image_has_all_packages_and_starts_a_peer():
    copied = [path for line in instructions("COPY") for path in line.split()[:-1]]
    assert {path.name for path in ROOT.iterdir() if (path / "__init__.py").exists()} - {
        "benchmarks", "examples", "tests"
    } <= set(copied)  # fmt: skip
    assert all((ROOT / path).exists() for path in copied)
    assert_valid(shlex.join(json.loads(instructions("ENTRYPOINT")[0])))
    assert_valid(shlex.join(json.loads(instructions("HEALTHCHECK")[0].partition("CMD ")[2])))


def test_the_services_of_compose_are_valid():
    yaml = pytest.importorskip("yaml")
    entry = json.loads(instructions("ENTRYPOINT")[0])
    services = yaml.safe_load((DOCKER / "compose.yaml").read_text())["services"]
    assert_valid(shlex.join([*entry, *services["founder"]["command"]]))
    for role in ("owner", "peer"):
        assert services[role]["entrypoint"] == ["python", "/network.py", role]
        files = [one.partition(":")[0] for one in services[role]["volumes"] if one[0] == "."]
        assert files
        assert all((DOCKER / file).is_file() for file in files)
    # Replicas would share a name, a port or a named volume.
    assert not {"container_name", "hostname", "ports", "volumes_from"} & services["peer"].keys()
    assert "/data" in services["peer"]["volumes"]


def test_each_replica_gets_a_ticket_of_its_own_and_a_part(tmp_path):
    network = runpy.run_path(str(DOCKER / "network.py"))
    with local_peer("founder", tmp_path / "founder", ["--no-learner"]) as founder:
        for name in "ab":
            (tmp_path / f"{name}.wanted").touch()
        assert [network["invite"](founder, tmp_path) for _ in range(2)] == [2, 0]
        assert [ticket["uses"] for ticket in founder.call("network.tickets")] == [1, 1]
        assert network["count_peers"](founder) == 0
        flags = ["--no-learner", "--join", (tmp_path / "a.ticket").read_text()]
        with local_peer("a", tmp_path / "a", flags):
            wait_until(lambda: network["count_peers"](founder) == 1, 30, "the replica is counted")
        shown = []
        for peers in (2, 2, 1, 40):
            network["submit"](founder, DOCKER / "job.toml", peers)
            shown.append(founder.call("job.show"))
        assert [one["job"]["partition"]["parts"] for one in shown] == [2, 2, 2, 40]
        assert len({one["run"] for one in shown}) == 2
