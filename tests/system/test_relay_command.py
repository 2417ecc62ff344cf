"""`gossipd relay` and `gossipctl relay`, with sites that accept no connections."""

import json
import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from benchmarks.helpers.routers import run
from cli.control.network import RETRY_S
from cli.local.daemons import LocalPeer, PeerFailed, end_process
from gossipd.client import ControlError
from gossipd.launch import module_command
from tests.system import certificates
from tests.system.namespaces import open_internet
from tests.system.swarm import assert_sound, links, open_swarm, states
from tests.system.waiting import wait_until
from tests.test_architecture import ROOMS, imports

LIMIT_S = 90
OUTBOUND = ("--listen", "", "--outbound-only")
TRACKER = ("--no-learner", *OUTBOUND)
RELAY_FILES = {"identity.pem", "network.crt", "lock", "state.db", "state.db-wal", "state.db-shm"}
JOB = {
    "name": "confidential-ward",
    "model": {"name": "linear"},
    "training": {"rounds": 3, "local_steps": 2, "min_peers": 2},
    "study": {"sites": ["North", "South"]},
}


class World:
    def __init__(self, stack, folder):
        self.stack = stack
        self.folder = folder
        self.swarm = stack.enter_context(open_swarm(folder, "--profile", "lan"))

    def spawn(self, name, command):
        """Start a process that ends with the test; its output goes to files in its folder."""
        folder = self.folder / name
        folder.mkdir(exist_ok=True)
        with (folder / "out").open("w") as out, (folder / "daemon.log").open("w") as log:
            process = subprocess.Popen(command, stdout=out, stderr=log)
        self.stack.callback(end_process, process)
        return LocalPeer(name, folder, process, {})

    def relay(self, name, listen="127.0.0.1:0", prefix=(), *, folder=""):
        folder = folder or name
        flags = ["--json", "--name", name, "--listen", listen, "--log-format", "text"]
        flags += ["--data-dir", str(self.folder / folder / "data")]
        relay = self.spawn(folder, [*prefix, *module_command("cli.gossipd"), "relay", *flags])
        wait_until(lambda: printed(relay), LIMIT_S, "the relay listens")
        relay.facts = printed(relay)[0]
        return relay


@pytest.fixture
def world(tmp_path_factory):
    with ExitStack() as stack:
        yield World(stack, tmp_path_factory.mktemp("r"))


def printed(relay):
    whole_lines = (relay.data_dir / "out").read_text().split("\n")[:-1]
    return [json.loads(line) for line in whole_lines]


def command_for(peer, *words):
    return [*module_command("cli.gossipctl"), "--data-dir", str(peer.data_dir), *words]


def gossipctl(peer, *words):
    return subprocess.check_output(command_for(peer, *words), text=True, timeout=LIMIT_S)


def ticket(issuer, **options):
    return issuer.call("network.invite", **options)["ticket"]


def assert_nothing_of_the_job(relay, run_id):
    files = list((relay.data_dir / "data").iterdir())
    assert {file.name for file in files} <= RELAY_FILES
    stored = b"".join(file.read_bytes() for file in files) + relay.log.encode()
    for text in (JOB["name"], run_id, "local_steps"):
        assert text.encode() not in stored


def test_three_closed_sites_finish_a_secure_study_although_one_of_two_relays_is_killed(world):
    internet = world.stack.enter_context(open_internet())
    first, second = (world.relay(name, "*:443", internet.public().prefix) for name in "ab")
    hosts = {name: internet.home("drop")[0] for name in ("North", "South", "Lake")}
    router = ("ip", "netns", "exec", internet.router_of(hosts["Lake"]))
    run(*router, "sysctl", "-qw", "net.ipv4.ip_forward=0")  # the proxy is Lake's only way out
    program = [sys.executable, Path(__file__).with_name("connect_proxy.py"), "it:word"]
    proxy = world.spawn("proxy", [*router, *program, *certificates.make_certificate(world.folder)])
    wait_until((proxy.data_dir / "out").read_text, LIMIT_S, "the proxy listens")

    def start(name, *flags, proxy_url=""):
        prefix = (*hosts[name].prefix, "env", f"https_proxy={proxy_url}", "no_proxy=")
        return world.swarm.start(name, *OUTBOUND, "--profile", "wan", *flags, prefix=prefix)

    north = start("North")
    gossipctl(north, "relay", "add", first.facts["code"])
    study = JOB | {
        "training": {"rounds": 100, "local_steps": 2, "min_peers": 3},
        "privacy": {"secure_aggregation": True},
        "study": {"sites": [*hosts], "evaluation": "held-out", "closed": True},
    }
    run_id = north.call("job.submit", job=study)["run"]
    south = start("South", "--join", ticket(north, site="South"))
    proxy_url = "http://it:word@192.168.1.1:3128"
    lake = start("Lake", "--join", ticket(north, site="Lake"), proxy_url=proxy_url)
    sites = [north, south, lake]
    # The second relay comes after the links, so that all of them lead through the one that dies.
    wait_until(lambda: all(len(links(site)) == 2 for site in sites), LIMIT_S, "all links")
    north.call("relay.add", relay_code=second.facts["code"])
    wait_until(lambda: all("b" in states(site) for site in sites), LIMIT_S, "both relays")
    for site in sites:
        site.approve()

    wait_until(lambda: north.call("train.status")["round"] >= 2, 2 * LIMIT_S, "two rounds")
    first.kill()
    assert north.call("train.status")["round"] < study["training"]["rounds"]

    def is_done(site):
        return site.call("job.results")["state"] == "done"

    wait_until(lambda: all(map(is_done, sites)), 2 * LIMIT_S, "the answers")
    for site in sites:
        history = site.call("metrics.get", limit=20)["history"]
        assert any(row["mixed"] == 2 for row in history)
    assert_sound([*sites, second])
    assert "libtorch" not in Path(f"/proc/{second.process.pid}/maps").read_text()
    for relay in (first, second):
        assert_nothing_of_the_job(relay, run_id)


def test_the_doctors_advice_removes_a_lost_relay_and_not_its_namesake(world):
    founder = world.swarm.start("hub", *TRACKER)
    lost = world.relay("hub", folder="lost")
    lost_id = founder.call("relay.add", relay_code=lost.facts["code"])["peer"]
    lost.kill()
    wait_until(lambda: founder.call("relay.list")[0]["state"] == "dead", LIMIT_S, "it is missed")
    working = world.relay("hub", folder="working")
    working_id = founder.call("relay.add", relay_code=working.facts["code"])["peer"]

    with pytest.raises(ControlError, match="2 known peers are called 'hub'") as refusal:
        founder.call("relay.remove", peer="hub")
    assert f"{lost_id[:8]} ('hub', dead)" in str(refusal.value)
    [advised] = re.findall(r"gossipctl relay remove (\w+)", str(founder.call("node.doctor")))
    assert founder.call("relay.remove", peer=advised)["removed"] == lost_id
    assert founder.call("relay.remove", peer="hub")["removed"] == working_id


def test_a_relay_is_added_once_returns_after_a_stop_and_is_free_after_its_removal(world):
    founder, stranger = (world.swarm.start(name, *TRACKER) for name in ("founder", "stranger"))
    relay = world.relay("relay")
    code = relay.facts["code"]
    end_process(relay.process)
    assert relay.process.returncode == 0
    with pytest.raises(ControlError, match="does not answer"):
        founder.call("relay.add", relay_code=code)
    relay = world.relay("relay")
    with pytest.raises(ControlError, match="copy all of it"):
        founder.call("relay.add", relay_code=code[:-9])
    assert founder.call("relay.add", relay_code=code)["older"] == []
    for peer in (founder, stranger):
        with pytest.raises(ControlError, match="used already"):
            peer.call("relay.add", relay_code=code)
    assert code[:60] not in gossipctl(founder, "audit", "--json")
    assert {member["role"] for member in founder.call("overlay.members")} == {"founder", "relay"}
    with pytest.raises(ControlError, match="no known peer"):
        founder.call("network.deputize", peer="relay")
    with pytest.raises(ControlError, match="is no relay"):
        founder.call("relay.remove", peer="founder")

    end_process(relay.process)
    wait_until(lambda: states(founder)["relay"] == "dead", LIMIT_S, "the relay is missed")
    assert "no answer from relay" in str(founder.call("node.doctor"))
    assert "no relay is online" in founder.call("network.invite")["warning"]
    with pytest.raises(PeerFailed, match="is a relay's"):
        world.swarm.start("relay/data", *TRACKER)
    relay = world.relay("relay")
    wait_until(lambda: founder.call("relay.list")[0]["linked"], LIMIT_S, "the relay is back")
    assert relay.address in gossipctl(founder, "relay")

    assert "was removed" in gossipctl(founder, "relay", "remove", "relay")
    assert founder.call("relay.list") == []
    wait_until(lambda: printed(relay)[-1]["code"], LIMIT_S, "a new code")
    assert stranger.call("relay.add", relay_code=printed(relay)[-1]["code"])["linked"]
    assert_sound([founder, stranger, relay])


def test_joiners_wait_for_an_issuer_that_is_off_and_change_their_keys_through_a_relay(world):
    founder, running = (world.swarm.start(name, *TRACKER) for name in ("founder", "running"))
    relay = world.relay("relay")
    founder.call("relay.add", relay_code=relay.facts["code"])
    text = ticket(founder, uses=2)
    end_process(founder.process)
    flags = [*TRACKER, "--data-dir", str(world.folder / "new"), "--join", text]
    joiners = [
        world.spawn("new", [*module_command("cli.gossipd"), "start", *flags]),
        world.spawn("command", command_for(running, "join", text)),
    ]
    wait_until(lambda: all("keeps trying" in peer.log for peer in joiners), LIMIT_S, "warnings")
    end_process(relay.process)
    with pytest.raises(subprocess.TimeoutExpired):
        joiners[1].process.wait(RETRY_S + 1)
    world.relay("relay")
    founder = world.swarm.start("founder", *TRACKER)
    wait_until(lambda: len(links(founder)) == 2, LIMIT_S, "both have joined")
    assert joiners[1].process.wait(LIMIT_S) == 0
    new_id = running.call("network.rotate")["peer"]
    wait_until(lambda: new_id in links(founder), LIMIT_S, "a link with the new certificate")


def test_a_renewed_certificate_is_still_a_relays(world):
    short_lived = ("env", f"GOSSIPD_OVERLAY_CERTIFICATE_DAYS={20 / 86400}")
    founder = world.swarm.start("founder", *TRACKER, prefix=short_lived)
    added = founder.call("relay.add", relay_code=world.relay("relay").facts["code"])

    def is_renewed():
        (relay,) = founder.call("relay.list")
        return relay["expires_at"] > added["expires_at"]

    wait_until(is_renewed, LIMIT_S, "a new certificate")


def test_an_issuer_without_a_port_founds_a_study_at_a_founder_that_does_not_train(world):
    hub = world.swarm.start("hub", "--no-learner")
    north = world.swarm.start("north", *OUTBOUND, "--join", ticket(hub, role="issuer"))
    north.call("job.submit", job=JOB)
    wait_until(lambda: "North" in states(hub), LIMIT_S, "the issuer has the first site")
    world.swarm.start("south", *TRACKER, "--join", ticket(north, site="South"))
    wait_until(lambda: "South" in states(north), LIMIT_S, "the partner has joined")

    text = ticket(north)
    end_process(north.process)
    wait_until(lambda: states(hub)["North"] != "alive", LIMIT_S, "the issuer is missed")
    with pytest.raises(ControlError, match="not online"):
        world.swarm.start("late", *TRACKER).call("overlay.join", address=text)


def test_sites_blame_their_lost_relay_and_meet_at_a_new_one_with_a_ticket(world):
    founder = world.swarm.start("founder", *OUTBOUND)
    old = world.relay("old")
    founder.call("relay.add", relay_code=old.facts["code"])
    site = world.swarm.start("site", *TRACKER, "--join", ticket(founder))
    founder.call("job.submit", job=JOB)
    wait_until(lambda: links(site), LIMIT_S, "a link")
    old.kill()
    lost = "The relay cannot be reached"
    wait_until(lambda: lost in gossipctl(founder, "status"), LIMIT_S, "the headline")
    wait_until(lambda: lost in str(site.call("node.doctor")), LIMIT_S, "the finding")
    founder.call("relay.remove", peer="old")
    assert "The last relay was removed" in gossipctl(founder, "status")
    founder.call("relay.add", relay_code=world.relay("new").facts["code"])
    gossipctl(site, "join", ticket(founder))
    wait_until(lambda: site.peer_id in links(founder), LIMIT_S, "a new link")


@pytest.mark.parametrize("has_relay", [False, True])
def test_a_client_written_from_the_protocols_page_enrols_lists_and_leaves(world, has_relay):
    founder = world.swarm.start("founder", *(TRACKER if has_relay else ["--no-learner"]))
    expected = {"founder": "founder", "client": "member"}
    if has_relay:
        founder.call("relay.add", relay_code=world.relay("relay").facts["code"])
        expected["relay"] = "relay"
    client = Path(__file__).with_name("protocol_client.py")
    assert not {name.split(".")[0] for name in imports(client)} & set(ROOMS)
    command = [sys.executable, "-I", client, ticket(founder)]
    members = json.loads(subprocess.check_output(command, timeout=LIMIT_S))
    assert {member["name"]: member["role"] for member in members} == expected
    wait_until(lambda: states(founder).get("client") == "left", LIMIT_S, "the leave")
    again = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_S)
    assert again.stderr.startswith("refused (used)")
    assert_sound([founder])
