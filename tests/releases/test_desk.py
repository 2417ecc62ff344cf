"""Runs that were stored before there were parents, and the first formats of their records."""

import json
from contextlib import ExitStack

import msgspec
import pytest

from daemon.job.scripts.experiments import KnownExperiment, Origin
from daemon.job.state.run_code import OwnerCode, read_run_code
from tests.releases.programs import RELEASES
from tests.releases.test_studies import prefix_of
from tests.system.desk import LIMIT_S, Desk
from tests.system.waiting import wait_until

BEFORE = next(release.commit for release in RELEASES if release.version == "0.8.0")


@pytest.fixture
def desk(tmp_path_factory, monkeypatch):
    with ExitStack() as stack:
        consortium = Desk(tmp_path_factory.mktemp("d"), stack, monkeypatch)
        for name in ("alice", "bob"):
            consortium.give_script(name)
        yield consortium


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
