"""An owner shows the leader why its script has failed, beside real daemons."""

import pytest

from gossipd.client import REFUSED, USAGE, ControlError
from tests.system.desk import LIMIT_S
from tests.system.waiting import wait_until

pytestmark = pytest.mark.posix


def last_lines(peer):
    return [error["lines"][-1] for error in peer.call("script.errors")["received"]]


def test_an_error_leaves_only_as_its_owner_allows_and_only_for_the_leader(desk):
    alice = desk.peers["alice"]
    desk.give_script("bob")
    bob = desk.start("bob", "train.py")
    carol = desk.start("carol")

    def fail_with(record):
        """Let the next run fail at Bob with an error that quotes a record, and return that."""
        (desk.folder / "bob" / "data.txt").write_text(record)
        desk.submit()
        desk.until_status("bob", record)
        return bob.call("script.errors")["own"]

    first = fail_with("Ann")
    desk.ctl("bob", "job", "errors", "--send", "--yes", code=REFUSED)  # nothing was read
    assert "'Ann'" in desk.ctl("bob", "job", "errors", "--send", code=USAGE)

    fail_with("Ben")
    with pytest.raises(ControlError, match="changed after you looked"):
        bob.call("script.send_error", shown=first["shown"])
    desk.ctl("bob", "job", "errors")
    desk.ctl("bob", "job", "errors", "--send", "--yes")
    wait_until(lambda: last_lines(alice), LIMIT_S, "the error")
    shown = desk.ctl("alice", "job", "errors")
    assert shown.startswith("bob, in the current run:")
    assert "in target_in" in shown
    assert not fail_with("Cem")["is_sent"]

    bob.call("script.send_error", shown=fail_with("Dora")["shown"], later=True)
    wait_until(lambda: len(last_lines(alice)) == 2, LIMIT_S, "the second error")
    fail_with("Emil")
    wait_until(lambda: len(last_lines(alice)) == 3, LIMIT_S, "an error that is sent unasked")
    desk.ctl("bob", "job", "errors", "--send", "never")
    assert not fail_with("Finn")["is_sent"]

    assert [line.split()[-1] for line in last_lines(alice)] == ["'Ben'", "'Dora'", "'Emil'"]
    assert last_lines(carol) == []
    assert not any(b"Dora" in file.read_bytes() for file in carol.data_dir.glob("state.db*"))
    assert "why the script has failed" in desk.ctl("bob", "privacy", "sent")


def test_a_waiting_leader_reads_that_the_error_has_come(desk):
    def leader_reads(text):
        wait_until(lambda: text in desk.queue()[0]["reason"], LIMIT_S, text)

    desk.give_script("bob")
    bob = desk.start("bob", "train.py")
    (desk.folder / "bob" / "data.txt").write_text("no number")
    desk.submit()
    desk.run("--queue")
    wait_until(lambda: desk.peers["alice"].call("job.show")["version"] == 2, LIMIT_S, "the run")
    run = desk.peers["alice"].call("job.show")["run"]

    def own_error():
        return bob.call("script.errors")["own"] or {}

    wait_until(lambda: own_error().get("run") == run, LIMIT_S, "the error")
    leader_reads("gossipctl job errors --send")
    bob.call("script.send_error", shown=own_error()["shown"])
    leader_reads("its owner has sent the error")
