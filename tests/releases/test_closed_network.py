"""A closed study, a withdrawal and a relay's directory of a release mean the same today.

The release's real programs make one network, whose sites accept no connections. Three sites answer
a closed study, and then one of them withdraws. A fourth member is not on the roster.
"""

import json
import random
import subprocess
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

import pytest

from cli.local.daemons import end_process, wait_until
from gossipd.launch import module_command
from tests.releases.programs import RELEASES, TODAY, beside_today
from tests.releases.test_studies import LIMIT_S, SITES, Sites, differences, prefix_of
from tests.study.statistics.planted import World, patients
from tests.system.swarm import links

pytestmark = pytest.mark.gate

WITH_RELAYS = [release for release in RELEASES if release.protocol >= 20]
OUTBOUND = ("--listen", "", "--outbound-only")
WITHDRAWN = "has withdrawn"


@contextmanager
def open_relay(sites, commit, listen):
    """Run the network's relay. Yields what it prints first."""
    flags = ["--json", "--name", "hub", "--listen", listen, "--data-dir", sites.data_dir("hub")]
    command = [*prefix_of(commit), *module_command("cli.gossipd"), "relay", *map(str, flags)]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        try:
            yield json.loads(process.stdout.readline())
        finally:
            end_process(process)


def roster(peer):
    return {site["name"]: site["state"] for site in peer.call("train.status")["roster"]["sites"]}


@dataclass
class Released:
    """What the release has said at the end."""

    commit: str
    sites: Sites
    relay: dict
    relays: list
    answers: dict
    shown: dict

    def start(self, site, commit):
        return self.sites.start(site, commit, *OUTBOUND)

    def open_relay(self, commit):
        return open_relay(self.sites, commit, self.relay["listen"].removeprefix("wss://"))


@pytest.fixture(scope="module", params=WITH_RELAYS, ids=lambda release: release.commit)
def stored(request, tmp_path_factory):
    commit = request.param.commit
    sites = Sites(tmp_path_factory.mktemp("c"))
    draw = random.Random(0)
    world = World("", "logistic", {site: patients(draw, 100, 40) for site in SITES})
    data = {site: ("--data", str(world.write(site, sites.folder))) for site in SITES}
    with ExitStack() as stack:
        relay = stack.enter_context(open_relay(sites, commit, "127.0.0.1:0"))
        stack.callback(sites.stop)
        north = sites.start("North", commit, *OUTBOUND, *data["North"])
        north.call("relay.add", relay_code=relay["code"])
        north.call("job.submit", job=json.loads(world.job.to_json()))

        def join(site, *flags):
            ticket = north.call("network.invite", site=site)["ticket"]
            return sites.start(site, commit, *OUTBOUND, "--join", ticket, *flags)

        for site in SITES[1:]:
            join(site, *data[site]).approve()
        answers = sites.answers()
        east = join("East", *data["North"])
        wait_until(lambda: east.call("job.show")["job"], LIMIT_S, "East has the plan")
        sites.running["Lake"].call("job.withdraw")
        wait_until(lambda: roster(north)["Lake"] == WITHDRAWN, LIMIT_S, "North knows")
        shown = {site: peer.call("job.show") for site, peer in sites.running.items()}
        relays = north.call("relay.list")
    sites.save("at the end")
    return Released(commit, sites, relay, relays, answers, shown)


@pytest.fixture
def released(stored):
    stored.sites.go_back_to("at the end")
    yield stored
    stored.sites.stop()


def test_a_closed_study_keeps_its_answer_and_stays_closed(released):
    with released.open_relay(beside_today(released.commit)):
        north = released.start("North", TODAY)
        east = released.start("East", TODAY)
        wait_until(lambda: north.peer_id in links(east), LIMIT_S, "a link through the relay")
        assert released.shown["North"]["job"]["study"]["closed"]
        assert released.answers["North"]["signatures"]["same"] == list(SITES)
        then = {
            "answer": released.answers["North"],
            "site": released.shown["North"],
            "outsider": released.shown["East"],
        }
        now = {
            "answer": north.call("job.results"),
            "site": north.call("job.show"),
            "outsider": east.call("job.show"),
        }
        assert not differences(released.commit, then, now)
        assert now["outsider"]["outside"]
        assert east.call("job.results")["records"] is None


def test_a_signed_answer_is_verified(released, tmp_path):
    file = tmp_path / "answer.json"
    file.write_text(json.dumps(released.answers["North"]))
    then = json.loads(released.sites.ctl(released.commit, "verify", file))
    assert all(site in str(then) for site in SITES)
    now = json.loads(released.sites.ctl(TODAY, "verify", file))
    assert not differences(released.commit, then, now)


def test_a_withdrawal_holds_at_its_site_and_at_the_founder(released):
    north = released.start("North", TODAY)  # without the relay, it has only what it has stored
    wait_until(lambda: roster(north)["Lake"] == WITHDRAWN, LIMIT_S, "North remembers")
    lake = released.start("Lake", TODAY)
    assert released.shown["Lake"]["withdrawal"] == "withdrawn"
    assert not differences(released.commit, released.shown["Lake"], lake.call("job.show"))

    repeated = north.call("job.repeat")
    assert repeated["dropped"] == ["Lake"]
    with released.open_relay(TODAY):
        wait_until(lambda: lake.call("job.show")["run"] == repeated["run"], LIMIT_S, "the repeat")
    assert lake.call("job.show")["withdrawal"] == "withdrawn"
    assert lake.call("job.show")["unapproved"]


def test_a_relay_goes_on_without_a_code_and_connects_both_versions(released):
    with released.open_relay(TODAY) as relay:
        north = released.start("North", TODAY)
        assert relay["code"] is None
        assert relay["peer"] == released.relay["peer"]
        assert relay["network"] == north.facts["network"]
        south = released.start("South", beside_today(released.commit))
        wait_until(lambda: north.peer_id in links(south), LIMIT_S, "a link through the relay")
        # Only the target of a call needs a link to the relay, so North's may open later.
        wait_until(lambda: north.call("relay.list")[0]["linked"], LIMIT_S, "a link to the relay")
        now = {"relays": north.call("relay.list")}
        assert not differences(released.commit, {"relays": released.relays}, now)
        ticket = north.call("network.invite", site="West")["ticket"]
        west = released.sites.start("West", TODAY, *OUTBOUND, "--no-learner", "--join", ticket)
        wait_until(lambda: south.peer_id in links(west), LIMIT_S, "the new member has a link")
