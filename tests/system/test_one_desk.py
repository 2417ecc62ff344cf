"""A leader runs a series of experiments, and its two partners type nothing but approvals."""

import json

import pytest

from gossipd.client import USAGE
from learner.sandbox.confinement import not_prevented
from tests.system.desk import by_owner

pytestmark = pytest.mark.skipif(
    bool(not_prevented()), reason="this system cannot confine processes"
)

ALL = ("alice", "bob", "carol")


def audited(desk, name, action):
    """Return the entries of an owner's audit log. The command also checks their chain."""
    lines = desk.ctl(name, "audit", "--json").splitlines()
    entries = [json.loads(line) for line in lines if line.startswith("{")]
    return [entry for entry in entries if entry["action"] == action]


def texts_run_by(desk, name):
    """Return the hash of the offered text that an owner has run, by the id of each run."""
    return {
        entry["job"].split()[-1]: entry["details"]["offered_script"].split()[0]
        for entry in audited(desk, name, "data.used")
    }


def offer_of(desk, run):
    return desk.peers["alice"].call("job.show", run=run["run"])["job"]["experiment"]["script"]


def test_the_leader_offers_queues_continues_and_scores(desk):
    for name in ALL[1:]:
        desk.start(name, "{offer}")
        desk.ctl(name, "sites", "--show")
    desk.submit()
    desk.run("--queue", "--offer", "--set", "lr=0.03125")
    desk.run("--queue", "--offer", "--set", "lr=0.25", "--set", "pause_s=0.1")
    desk.run("--queue", "--offer", "--set", "lr=0.5")
    for name in ALL[1:]:
        assert "def target_in" in desk.approve(name)

    # Carol's machine fails in the second run, and is back after the third.
    desk.until_round(2, "carol", lr=0.25)
    desk.peers["carol"].kill()
    assert desk.until_queue_ends() == ["finished"] * 3
    first, second, third = (desk.until_finished(number, "alice") for number in (1, 2, 3))
    assert [entry["runs"] for entry in desk.queue()] == [[r["run"]] for r in (first, second, third)]
    assert first["is_complete"]
    assert by_owner(first, "rounds") == dict.fromkeys(ALL, 4)
    assert by_owner(first, "has_leaders_code") == dict.fromkeys(ALL, True)
    assert not second["is_complete"]
    assert "carol" in second["missing"]
    assert 0 < by_owner(second, "rounds")["carol"] < 4
    assert by_owner(third, "rounds").get("carol", 0) == 0
    assert [run["metrics"]["loss"] for run in (first, second, third)] == [1.25, 7.5, 17.5]
    desk.start("carol", "{offer}")

    # The best run goes on with an edit. Bob approves it, and Carol declines.
    desk.edit("alice", "train.py", '+= config["lr"]', '+= config["lr"] / 2')
    desk.run("--queue", "--offer", "--from", "1", "--set", "lr=0.0625")
    desk.until_status("carol", "offers a script")
    assert '+     model["w"] += config["lr"] / 2' in desk.ctl("carol", "job", "approve", code=USAGE)
    desk.ctl("carol", "job", "decline")
    assert "def target_in" not in desk.approve("bob")
    continued = desk.until_finished(4, "alice", "bob")
    assert (continued["parent"]["number"], continued["metrics"]["loss"]) == (1, 0.0)
    assert continued["code"] != first["code"]
    assert by_owner(continued, "rounds").get("carol", 0) == 0

    # With the first text, all three score that model.
    desk.edit("alice", "train.py", '+= config["lr"] / 2', '+= config["lr"]')
    (desk.folder / "carol" / "data.txt").write_text("3.5")
    desk.run("--queue", "--offer", "--from", "4", "--evaluate")
    desk.until_status("bob", "offers a script")
    desk.approve("carol")
    desk.ctl("carol", "sites", "--show")  # her decline has ended that too
    desk.approve("bob")
    scored = desk.until_finished(5, *ALL)
    assert scored["state"] == "finished"
    losses = {name: metrics["loss"] for name, metrics in by_owner(scored, "metrics").items()}
    assert losses == {"alice": 0.0, "bob": 0.0, "carol": 1.0}
    assert desk.until_queue_ends() == ["finished"] * 5

    original = offer_of(desk, first)
    edit = offer_of(desk, continued)
    assert original != edit
    at_bob = texts_run_by(desk, "bob")
    runs = (first, second, third, continued, scored)
    assert [at_bob[run["run"]] for run in runs] == [original] * 3 + [edit, original]
    assert set(texts_run_by(desk, "carol").values()) == {original}
    assert continued["run"] not in texts_run_by(desk, "carol")
    offers = [
        use["details"].get("offered_to_members") for use in audited(desk, "alice", "data.used")
    ]
    assert list(filter(None, offers)) == [original] * 3 + [edit, original]
    assert "a script attached to the run" in desk.ctl("bob", "audit")
    assert len(audited(desk, "bob", "job.approve")) == 3
    assert len(audited(desk, "carol", "job.approve")) == 2
    assert len(audited(desk, "alice", "queue.add")) == 5
