"""A client of real daemons learns of every break in its events."""

from contextlib import closing

import pytest

import gossipd
from cli.local.daemons import local_peer
from daemon.storage.backup import back_up, restore
from gossipd.client import NOT_ALLOWED, UNREACHABLE, Target
from gossipd.events import follow

FLAGS = ["--no-learner", "--control-tcp", "127.0.0.1:0"]


def go_on(peer, cursor):
    """Check that a poll and a subscription from an earlier start begin with a gap. Returns the
    next cursor, and the subscription."""
    answer = peer.call("events.list", since=cursor, prefix="member.")
    (gap,) = answer["events"]
    assert gap["data"]["cause"] == "restart"
    assert cursor < gap["seq"] <= answer["cursor"] < 2**53
    assert peer.call("events.list", since=float(gap["seq"]), prefix="member.")["events"] == []
    events = gossipd.connect(peer.data_dir).events("member.", since=cursor)
    assert next(events)["seq"] == gap["seq"]
    return answer["cursor"], events


def test_a_cursor_gets_a_gap_after_a_stop_a_crash_and_a_restore(tmp_path_factory):
    folder = tmp_path_factory.mktemp("e")
    with local_peer("a", folder / "a", FLAGS) as peer:
        back_up(peer.data_dir, folder / "copy.tar")
        cursor, events = go_on(peer, 1)
        peer.end()
        assert {event["kind"] for event in events} <= {"member.left"}
    with local_peer("a", folder / "a", FLAGS) as peer:
        cursor, events = go_on(peer, cursor)
        peer.kill()
        with pytest.raises(gossipd.ControlError) as lost:
            next(events)
        assert lost.value.exit_code == UNREACHABLE
    with local_peer("a", folder / "a", FLAGS) as peer:
        cursor, events = go_on(peer, cursor)
        events.close()
    restore(folder / "copy.tar", folder / "b")
    with local_peer("a", folder / "b", FLAGS) as peer:
        _, events = go_on(peer, cursor)
        events.close()

        token_file = folder / "token"
        token_file.touch(mode=0o600)
        token_file.write_text(peer.call("token.issue", name="eve")["token"])
        url = peer.call("node.info")["control"][1]
        as_eve = Target(peer.target.socket_path, url=url, token_file=token_file)
        with closing(follow(as_eve, prefix="member.", since=cursor)) as events:
            assert next(events)["kind"] == "gap"
            peer.call("token.revoke", name="eve")
            with pytest.raises(gossipd.ControlError, match="revoked") as revoked:
                next(events)
        assert revoked.value.exit_code == NOT_ALLOWED


def test_a_poll_counts_what_its_limit_leaves_out(tmp_path_factory):
    with local_peer("a", tmp_path_factory.mktemp("e"), FLAGS) as peer:
        poll = {"since": peer.call("events.list")["cursor"], "prefix": "job.submitted"}
        for name in "abc":
            peer.call("job.submit", job={"name": name})
        answer = peer.call("events.list", **poll, limit=1)
        assert [event["data"]["name"] for event in answer["events"]] == ["c"]
        assert answer["left_out"] == 2
        assert peer.call("events.list", **poll, limit=3)["left_out"] == 0
