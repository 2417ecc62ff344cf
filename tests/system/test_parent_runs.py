"""Runs that begin from another run's model, beside real daemons."""

import pytest

from tests.system.desk import LIMIT_S, by_owner
from tests.system.waiting import wait_until

pytestmark = pytest.mark.posix


def with_partner(desk, name):
    desk.give_script(name)
    peer = desk.start(name, "train.py")
    desk.ctl(name, "sites", "--show")
    return peer


def test_a_run_trains_on_from_the_last_or_the_best_model_also_at_a_newcomer(desk):
    with_partner(desk, "bob")
    desk.submit()
    desk.run()
    first = desk.until_finished(1, "alice", "bob")
    assert (first["metrics"]["w"], first["best"]["round"]) == (5.0, 2)
    assert "nothing was evaluated" in desk.ctl("alice", "model", "evaluate", "1", code=1)

    output = desk.run("--from", "1", "--set", "lr=0.25")
    assert "its parent was trained with lr=0.125, and this run has lr=0.25" in output
    assert "replaced by the last model of run 1\n" in output
    assert desk.until_finished(2, "alice", "bob")["metrics"]["w"] == 15.0
    assert "no step was taken" in desk.run("--from", "1", "--set", "lr=0.25")

    carol = with_partner(desk, "carol")
    wait_until(lambda: carol.call("train.status")["state"] == "finished", LIMIT_S, "carol")
    desk.run("--from", "1", "--best", "--set", "lr=0.25")
    third = desk.until_finished(3, "alice", "bob")
    assert third["metrics"]["w"] == pytest.approx(12.5)
    assert third["parent"] == {"run": first["run"], "number": 1, "is_best": True}
    assert by_owner(third, "rounds") == {"alice": 4, "bob": 4, "carol": 4}
    title, *rows = desk.ctl("bob", "job", "runs").splitlines()[:4]
    assert [row[title.index("FROM") :][:7].strip() for row in rows] == ["–", "1", "1, best"]

    # Without steps, each owner scores the model on its own data. Carol has to fetch it.
    (desk.folder / "bob" / "data.txt").write_text("3.5")
    output = desk.run("--from", "1", "--best", "--evaluate")
    assert "only evaluates" in output
    assert "no step was taken" not in output
    assert "who took part" not in output
    scored = desk.until_finished(4, "alice", "bob")
    assert (scored["round"], scored["is_complete"]) == (0, True)
    assert by_owner(scored, "metrics") == {
        "alice": {"loss": 0.0, "w": 2.5},
        "bob": {"loss": 1.0, "w": 2.5},
        "carol": {"loss": 0.0, "w": 2.5},
    }
    assert "--fresh" in desk.run("--from", "1", "--best", "--evaluate")  # it scores nothing anew


def test_an_owner_that_has_not_scored_the_model_is_missing(desk):
    bob = with_partner(desk, "bob")
    desk.submit()
    desk.run()
    desk.until_finished(1, "alice", "bob")
    bob.call("train.stop")
    desk.run("--from", "1", "--evaluate")
    assert desk.runs()[2]["missing"] == "bob took no part (its owner has stopped training)"


def test_a_model_that_cannot_be_the_parent_is_refused(desk):
    desk.edit("alice", "train.py", ', best="loss"', "")
    desk.submit(training={"min_peers": 1})
    desk.run()
    for flags, problem in (
        (["--from", "7"], "has not finished here"),
        (["--from", "1", "--best"], "have chosen no best model"),
        (["--evaluate"], "--from RUN"),
    ):
        assert problem in desk.run(*flags, code=1)
    desk.edit("alice", "train.py", "np.zeros(1,", "np.zeros(2,")
    assert "has other layers than this script's" in desk.run("--from", "1", code=1)
    assert list(desk.runs()) == [1]
    desk.submit(training={"min_peers": 1}, privacy={"mechanism": "records"})
    assert "had no differential privacy" in desk.run("--from", "1", code=1)


def test_secure_aggregation_goes_on_from_a_joint_model(desk):
    for name in ("bob", "carol"):
        with_partner(desk, name)
    desk.submit(privacy={"secure_aggregation": True})
    desk.run()
    desk.run("--from", "1", "--best")
    assert desk.until_finished(2)["metrics"]["w"] == pytest.approx(7.5, abs=0.01)
    desk.run("--from", "2", "--evaluate")
    scores = by_owner(desk.until_finished(3), "metrics")
    assert [own["w"] for own in scores.values()] == pytest.approx([7.5] * 3, abs=0.01)
