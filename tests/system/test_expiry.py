"""Members whose certificates end while nobody is there to renew them."""

import pytest

from tests.system.swarm import declared_dead, links, open_swarm, throughout
from tests.system.waiting import wait_until

LIFETIME_S = 12
ENDED_S = 60  # links end up to 30 s after a certificate
MISSED_S = 6  # in which a silent member is declared dead


@pytest.fixture
def swarm(tmp_path_factory):
    with open_swarm(tmp_path_factory.mktemp("x")) as made:
        yield made


def test_members_whose_founder_was_away_call_nobody_dead_and_return_with_a_ticket(swarm):
    config = swarm.folder / "gossipd.toml"
    config.write_text(f"[overlay]\ncertificate_days = {LIFETIME_S / 86400}\n")
    founder = swarm.start("founder", "--config", str(config))
    members = [swarm.start(name, "--join", founder.ticket) for name in ("ann", "bob")]
    wait_until(lambda: all(len(links(peer)) == 2 for peer in members), 20, "all links")
    swarm.kill([founder])
    wait_until(lambda: not any(map(links, members)), ENDED_S, "the links have ended")
    throughout(MISSED_S, lambda: declared_dead(members) <= {"founder"}, "no member is called dead")
    founder = swarm.start("founder", "--config", str(config))
    for peer in members:
        findings = {found["subject"]: found for found in peer.call("node.doctor")["findings"]}
        assert "then: gossipctl join TICKET" in findings["certificate"]["remedy"]
        ticket = founder.call("network.invite")["ticket"]
        assert peer.call("overlay.join", address=ticket)["peer"]
    wait_until(lambda: all(len(links(peer)) == 2 for peer in members), 20, "all links again")
