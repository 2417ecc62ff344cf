"""The queue, offers, parents and errors, beside a peer or a store of 0.8.0."""

import json
from contextlib import ExitStack

import msgspec
import pytest

from daemon.job.scripts.experiments import KnownExperiment, Origin
from daemon.job.state.run_code import OwnerCode, read_run_code
from tests.releases.programs import RELEASES
from tests.releases.test_studies import prefix_of
from tests.system.desk import LIMIT_S, Desk, by_owner
from tests.system.waiting import wait_until

BEFORE = next(release.commit for release in RELEASES if release.version == "0.8.0")


@pytest.fixture
def desk(tmp_path_factory, monkeypatch):
    with ExitStack() as stack:
        consortium = Desk(tmp_path_factory.mktemp("d"), stack, monkeypatch)
        for name in ("alice", "bob"):
            consortium.give_script(name)
        yield consortium


def test_an_older_partner_trains_the_queue_and_is_named_for_what_it_cannot_read(desk):
    desk.start("alice")
    desk.start("bob", "train.py", prefix=prefix_of(BEFORE))
    desk.submit()
    desk.run("--queue")
    first = desk.until_finished(1)
    assert by_owner(first, "rounds") == {"alice": 4, "bob": 4}
    assert by_owner(first, "has_leaders_code") == {"alice": True, "bob": None}

    for flags in (["--offer"], ["--from", "1"], ["--set", "fail_in=None"], []):
        desk.run("--queue", "--set", "lr=0.25", *flags)
    assert desk.until_queue_ends() == ["finished", "failed", "failed", "failed", "finished"]
    for entry in desk.queue()[1:4]:
        assert "bob cannot read this job" in entry["reason"]
    second = desk.until_finished(2)
    assert (second["metrics"]["w"], by_owner(second, "rounds")["bob"]) == (10.0, 4)


def test_an_older_leader_trains_on_and_reads_an_error_after_its_upgrade(desk):
    alice = desk.start("alice", "train.py", prefix=prefix_of(BEFORE))
    (desk.folder / "bob" / "parts" / "loading.py").write_text("raise ValueError('Ann')")
    bob = desk.start("bob", "train.py")
    desk.submit(training={"min_peers": 2})
    desk.until_status("bob", "Ann")
    bob.call("script.send_error", shown=bob.call("script.errors")["own"]["shown"])
    desk.give_script("bob")
    bob.call("train.start")
    wait_until(lambda: desk.runs("bob").get(1, {}).get("owners"), LIMIT_S, "the run's end")
    assert by_owner(desk.runs("bob")[1], "rounds") == {"alice": 4, "bob": 4}

    # The notice has waited at the leader, which can read it after its upgrade.
    alice.end()
    alice = desk.start("alice")
    wait_until(lambda: alice.call("script.errors")["received"], LIMIT_S, "the error")


def test_a_stored_run_of_the_release_is_found_again_and_can_be_a_parent(desk):
    alice = desk.start("alice", "train.py", prefix=prefix_of(BEFORE))
    desk.submit(training={"min_peers": 1})
    wait_until(lambda: alice.events("train.finished"), LIMIT_S, "the run's end")
    alice.end()

    desk.start("alice", "", "--train", "")
    assert desk.queue() == []
    desk.run()
    desk.run("--from", "1")
    runs = desk.runs()
    assert {number: run["metrics"]["w"] for number, run in runs.items()} == {1: 5.0, 2: 10.0}
    assert (runs[1]["code"], runs[1]["parent"], runs[2]["parent"]["number"]) == ("", None, 1)


def test_the_first_formats_of_a_runs_code_and_origin_keep_their_meaning():
    text = '{"format":1,"own":["a1","b2"],"owners":{"bob":{"hash":"c3","is_leaders":false}}}'
    code = read_run_code({"record code 2-ab": text}, ["2-ab"])
    assert (code.own, code.owners) == (["a1", "b2"], {"bob": OwnerCode("c3", is_leaders=False)})

    origin = {"parent": "2-ab", "parent_best": True, "parent_sha256": "d4", "evaluates": True}
    stored = json.dumps({"config": {}, "origin": origin, "offer": "e5"})
    known = msgspec.json.decode(stored, type=KnownExperiment)
    assert (known.origin, known.offer) == (Origin(**origin), "e5")
