"""Who is in a network, with real daemons: tickets, roles, revocations, new keys, renewals."""

import dataclasses
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack

import pytest

from benchmarks.helpers.ports import reserved_port
from cli.local.daemons import local_peer
from daemon.version import VERSION
from gossipd.client import ControlError
from overlay.enrolment.tickets import read_ticket
from tests.system.swarm import is_whole, links, on_disk, open_swarm
from tests.system.waiting import wait_until

# The `local` profile finds the dead in seconds; torch takes seconds to import.
KNOWN_S, TRAINS_S = 10.0, 40.0


@pytest.fixture
def swarm(tmp_path_factory):
    with open_swarm(tmp_path_factory.mktemp("n")) as swarm:
        yield swarm


def ctl(peer, *words, check=True):
    """What gossipctl prints; (exit code, what it says of a failure) if not to be checked."""
    command = [sys.executable, "-m", "cli.gossipctl", "--data-dir", str(peer.data_dir), *words]
    done = subprocess.run(command, capture_output=True, text=True, timeout=30)
    if not check:
        return done.returncode, done.stderr
    assert done.returncode == 0, done.stderr
    return done.stdout


def whole(*peers):
    wait_until(lambda: is_whole(peers), KNOWN_S, "one network, linked as it should be")


def refused(name, folder, *flags):
    """What a daemon says that does not start; its exit code."""
    command = [
        sys.executable, "-m", "cli.gossipd", "start", "--no-learner", "--listen", "127.0.0.1:0",
        "--data-dir", str(folder / name), *flags,
    ]  # fmt: skip
    done = subprocess.run(command, capture_output=True, text=True, timeout=30)
    return done.returncode, done.stderr.splitlines()[-1]


def test_an_invited_peer_is_a_member_and_a_ticket_serves_once(swarm):
    first = swarm.start("first")
    ticket = ctl(first, "invite", "--ttl", "10m").strip()
    second = swarm.start("second", "--join", ticket)
    whole(first, second)
    for peer in (first, second):
        told = f"gossipd {VERSION}: all members"
        wait_until(lambda p=peer, told=told: told in ctl(p, "members"), KNOWN_S, "the versions")
        head, *rows = ctl(peer, "members").partition("\n\n")[0].splitlines()
        assert {"ROLE", "CERTIFIED"} <= set(head.split())
        shown = {row.split()[1]: row for row in rows}
        assert "founder" in shown["first"]
        assert "member  " in shown["second"]
        assert all("90 days" in row for row in rows)
        assert ctl(peer, "members", "--addresses").count("wss://127.0.0.1:") == 2
    assert "member, certified for 90 days" in ctl(second, "status")

    assert refused("third", swarm.folder, "--join", ticket) == (
        1,
        "gossipd: cannot start: the ticket is refused: the ticket was used already: ask for a new"
        " one",
    )
    altered = ticket[:40] + ("A" if ticket[40] != "A" else "B") + ticket[41:]
    code, words = refused("fourth", swarm.folder, "--join", altered)
    assert (code, "the ticket is damaged: copy all of it again" in words) == (2, True)
    for text in (first.log, second.log, str(first.events("")), str(second.events(""))):
        assert ticket[40:] not in text
    # Its own command line, with the used ticket in it, serves a restarted daemon.
    swarm.kill([second])
    whole(first, swarm.start("second", "--join", ticket))


def test_a_ticket_outlives_its_makers_address(swarm):
    first = swarm.start("first")
    second = swarm.start("second", "--join", first.ticket)
    whole(first, second)
    invited = first.call("network.invite")
    assert invited["addresses"] == [first.address, second.address]
    wait_until(lambda: on_disk(first, "SELECT count(*) FROM members"), 5, "a stored member")
    with reserved_port() as port:
        swarm.kill([first])
        moved = swarm.start("first", "--listen", f"127.0.0.1:{port}")
    assert moved.address != first.address
    whole(moved, second)
    whole(moved, second, swarm.start("third", "--join", invited["ticket"]))


def test_a_deputy_takes_over_when_the_founder_is_lost(swarm):
    founder = swarm.start("founder")
    lake, ward = (swarm.start(name, "--join", founder.ticket) for name in ("lake", "ward"))
    whole(founder, lake, ward)
    assert "this peer is no deputy" in ctl(lake, "takeover", check=False)[1]
    assert "only the network's founder" in ctl(lake, "deputy", "ward", check=False)[1]
    stored = f"SELECT count(*) FROM members WHERE peer_id = '{ward.facts['peer']}'"
    wait_until(lambda: on_disk(lake, stored), 5, "lake can find ward again")
    swarm.kill([lake])  # it gets the key later, from ward
    assert "lake gets the network's key" in ctl(founder, "deputy", "lake")
    wait_until(
        lambda: on_disk(ward, "SELECT count(*) FROM notices WHERE topic = 'deputies'"), 5, "a copy"
    )
    swarm.kill([founder])
    shutil.rmtree(founder.data_dir)
    lake = swarm.start("lake")
    wait_until(lambda: "member, deputy" in ctl(ward, "members"), KNOWN_S, "a deputy")
    assert not (ward.data_dir / "deputy.key").exists()
    assert (lake.data_dir / "deputy.key").stat().st_mode & 0o777 == 0o600
    assert "is a founder now" in ctl(lake, "takeover")
    assert not any(member["deputy"] for member in lake.call("overlay.members"))
    assert not lake.call("node.info")["deputy"]
    assert "revoked" in ctl(lake, "revoke", "founder")
    whole(lake, ward, swarm.start("new", "--join", lake.ticket))
    assert lake.call("network.invite", role="issuer")["role"] == "issuer"


def test_an_invitation_for_another_machine_makes_the_founder_listen_for_others(swarm):
    founder = swarm.start("founder", "--listen", "")
    assert "gossipctl invite --remote" in founder.call("network.invite")["warning"]
    mail = ctl(founder, "invite", "--mail")
    addresses = read_ticket(mail).addresses
    own = {member["self"]: member["addresses"] for member in founder.call("overlay.members")}
    assert list(addresses) == sorted(own[True], key=addresses.index)
    assert not any("127.0.0.1" in address for address in addresses)
    whole(founder, swarm.start("guest", "--join", mail))
    head, unused = ctl(founder, "tickets").splitlines()  # not the one of the mail, which is used
    assert (head.split()[0], "0 of 1" in unused) == ("TICKET", True)
    assert ctl(founder, "tickets", "cancel", unused.split()[0]) == "cancelled\n"
    assert ctl(founder, "tickets").startswith("no ticket can be used")


def test_an_issuer_invites_while_the_founder_is_dead_and_a_member_cannot(swarm):
    founder, issuer, member = swarm.found(3)
    swarm.kill([founder])
    code, words = ctl(member, "invite", check=False)
    assert code == 1
    assert "this peer is no issuer: ask the founder" in words
    code, words = ctl(issuer, "invite", "--role", "issuer", check=False)
    assert (code, "only the network's founder appoints issuers" in words) == (1, True)
    file = swarm.folder / "job.toml"
    file.write_text('name = "for all"\n')
    code, words = ctl(member, "job", "submit", str(file), check=False)
    assert code == 1
    assert "is a plain member, and jobs are taken from founder or issuer here" in words
    ctl(issuer, "job", "submit", str(file))
    late = swarm.start("late", "--join", ctl(issuer, "invite").strip())
    whole(issuer, member, late)
    assert late.call("node.info")["network"] == founder.facts["network"]
    # The founder comes back and believes whom the issuer let in, and what it submitted.
    founder = swarm.start("p0")
    whole(founder, issuer, member, late)
    for peer in (member, late, founder):
        wait_until(lambda peer=peer: peer.call("job.show")["version"] == 1, KNOWN_S, "the job")
        assert peer.call("job.show")["author"] == issuer.peer_id


def test_a_revoked_member_is_out_everywhere_and_stays_out(swarm):
    founder, issuer = swarm.found(2)
    code, words = ctl(issuer, "revoke", "p0", check=False)
    assert (code, "an issuer revokes only" in words) == (1, True)
    out = swarm.start("laptop", "--join", ctl(issuer, "invite").strip())
    whole(founder, issuer, out)
    assert "revoked" in ctl(issuer, "revoke", "laptop", "--reason", "lost laptop")
    wait_until(
        lambda: links(out) == set() and out.peer_id not in links(founder) | links(issuer),
        KNOWN_S,
        "its links are gone everywhere",
    )
    assert out.call("node.status")["revoked"] == "lost laptop"
    assert "REVOKED: lost laptop; to rejoin, use a new ticket" in ctl(out, "status")
    whole(founder, issuer)

    everybody = (founder, issuer, out)
    wait_until(lambda: all(map(remembers_one, everybody)), KNOWN_S, "it is on their disks")
    swarm.kill(everybody)
    founder, issuer, out = swarm.start_all(
        [lambda name=name: swarm.start(name) for name in ("p0", "p1", "laptop")]
    )
    whole(founder, issuer)
    wait_until(
        lambda: out.call("node.status")["revoked"] == "lost laptop", KNOWN_S, "it still knows"
    )
    assert links(out) == set()
    with pytest.raises(ControlError, match="this peer was revoked: ask the founder for a new"):
        out.call("overlay.join", address=founder.address)
    assert out.peer_id not in links(founder) | links(issuer)

    # The issuer changes its key and is revoked itself: its revocation stays in force.
    new = issuer.call("network.rotate")["peer"]
    wait_until(lambda: links(founder) == {new}, KNOWN_S, "the issuer is back under its new id")
    assert "revoked" in ctl(founder, "revoke", new)
    wait_until(lambda: links(founder) == set(), KNOWN_S, "and is out")
    assert out.peer_id not in {event["data"]["peer"] for event in founder.events("member.returned")}
    states = {m["peer"]: m["state"] for m in founder.call("overlay.members")}
    assert {states.get(out.peer_id, "revoked"), states[new]} == {"revoked"}
    assert out.call("node.status")["revoked"] == "lost laptop"

    # With a new ticket it is somebody else.
    swarm.kill([issuer, out])
    back = swarm.start("laptop", "--join", founder.ticket)
    assert back.peer_id != out.peer_id
    whole(founder, back)


def remembers_one(peer):
    """Whether a revocation is on a daemon's disk."""
    return on_disk(peer, "SELECT count(*) FROM revocations") == 1


@pytest.mark.alone
def test_a_certificate_renews_itself_and_the_links_stay_up(swarm):
    config = swarm.folder / "gossipd.toml"
    config.write_text(f"[overlay]\ncertificate_days = {5 / 86400}\n")
    first = swarm.start("first", "--config", str(config))
    second = swarm.start("second", "--join", first.ticket)
    whole(first, second)
    peers = (first, second)
    end = max(expires_at(peer) for peer in peers)
    wait_until(lambda: time.time() > end, 10, "the first certificates have expired")
    for peer in peers:
        assert peer.events("certificate.renewed")
        assert peer.events("link.down") == peer.events("certificate.not_renewed") == []
        assert all(member["expires_at"] > end for member in peer.call("overlay.members"))
    # New links are made with the new certificates.
    third = swarm.start("third", "--join", first.ticket)
    whole(first, second, third)


def test_two_daemons_with_one_identity_say_so_and_a_new_key_ends_it(swarm):
    peers = swarm.found(3)
    mine = peers[2]
    # Killed and started again, it is alone with its key.
    swarm.kill([mine])
    mine = swarm.start(mine.name)
    peers = [*peers[:2], mine]
    whole(*peers)
    assert warnings_of(mine) == []

    ignored = shutil.ignore_patterns("control.sock", "lock", "daemon.log")
    shutil.copytree(mine.data_dir, swarm.folder / "copy", ignore=ignored)
    other = swarm.start("copy")
    for one, another in ((mine, other), (other, mine)):
        wait_until(lambda peer=one: warnings_of(peer) != [], KNOWN_S, "a warning")
        (reason,) = warnings_of(one)
        assert f"'{another.name}' at {another.address}" in reason
        assert "WARNING gossipd.session: identity.duplicated" in one.log
        assert f"IN USE TWICE: {reason}" in ctl(one, "status")
    assert warnings_of(peers[0]) == []

    ctl(mine, "rotate")
    wait_until(lambda: "REVOKED" in ctl(other, "status"), KNOWN_S, "the copy is out")
    swarm.kill([other])
    wait_until(lambda: who(mine) != other.peer_id, KNOWN_S, "it is there under another id")
    assert ctl(mine, "status").count("IN USE") == 0


def warnings_of(peer):
    """What a daemon says of others that have its key."""
    return [event["data"]["reason"] for event in peer.events("identity.")]


def expires_at(peer):
    return peer.call("node.info")["certificate_expires_at"]


JOB = """
name = "rotation"
seed = 3
[model]
name = "linear"
[partition]
parts = 2
[training]
rounds = 100000
local_steps = 5
checkpoint_every = 5
"""


def test_a_new_key_is_a_new_id_in_the_same_network_and_training_goes_on(tmp_path_factory):
    folder = tmp_path_factory.mktemp("r")
    (folder / "job.toml").write_text(JOB)
    with ExitStack() as stack:
        first = stack.enter_context(
            local_peer("first", folder / "first", ["--job", str(folder / "job.toml")])
        )
        second = stack.enter_context(
            local_peer("second", folder / "second", ["--join", first.ticket])
        )
        wait_until(lambda: (checkpoint(second) or 0) >= 10, TRAINS_S, "it has a checkpoint")
        before, saved = second.call("node.info"), checkpoint(second)
        answer = second.call("network.rotate")
        assert answer["before"] == second.peer_id != answer["peer"]
        wait_until(lambda: who(second) == answer["peer"], KNOWN_S, "it runs under its new id")
        renewed = dataclasses.replace(second, facts={**second.facts, "peer": answer["peer"]})
        wait_until(
            lambda: links(first) == {renewed.peer_id} and links(second) == {first.peer_id},
            KNOWN_S,
            "they are linked again",
        )
        after = second.call("node.info")
        assert [after[key] for key in ("network", "pid", "name", "listen")] == [
            before[key] for key in ("network", "pid", "name", "listen")
        ]
        wait_until(lambda: rounds(second) > saved, TRAINS_S, "training goes on")
        (resumed,) = second.events("train.resumed")
        assert resumed["data"]["round"] >= saved
        members = {m["peer"]: m for m in first.call("overlay.members")}
        assert members[answer["peer"]]["state"] == "alive"
        assert second.peer_id not in members or members[second.peer_id]["state"] != "alive"
        assert "certified for" in ctl(second, "status")


def who(peer):
    """Under which id a daemon runs; None while it restarts its links."""
    info = peer.ask("node.info")
    return info and info["peer"]


def checkpoint(peer):
    return peer.call("train.status")["checkpoint_round"]


def rounds(peer):
    status = peer.ask("train.status")
    return status["round"] if status else 0


def test_a_new_member_gets_the_job_of_a_founder_that_was_revoked(network):
    founder = network.start("founder", "--job", str(network.job()))
    lake = network.start("lake")
    wait_until(lambda: is_whole([founder, lake]), KNOWN_S, "a link")
    founder.call("network.deputize", peer="lake")
    wait_until(lambda: lake.events("deputy.appointed"), KNOWN_S, "a deputy")
    assert "this deputy can take over" in ctl(lake, "invite", check=False)[1]
    founder.kill()
    lake.call("network.take_over")
    revoked = lake.call("network.revoke", peer="founder")
    network.peers.remove(founder)
    new = network.start("new")
    wait_until(lambda: new.call("job.show")["version"] == 2, TRAINS_S, "the job")
    assert new.call("job.show")["run"] == revoked["submitted"]
    assert new.call("job.show")["unapproved"] == ""
