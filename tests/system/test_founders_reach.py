"""A founder tries wrong addresses before the right one."""

import socket

import pytest

from cli import gossipctl
from cli.local.daemons import local_peer
from gossipd.client import ControlError

STUDY = {"model": {"name": "script"}, "study": {"sites": ["North", "South"]}}


def test_wrong_addresses_are_noticed_and_a_change_replaces_the_invitations(tmp_path, capsys):
    with (
        local_peer("a", tmp_path / "a", ["--no-learner"]) as founder,
        local_peer("b", tmp_path / "b", ["--no-learner"]) as stranger,
        socket.socket() as closed,
    ):
        closed.bind(("127.0.0.1", 0))
        founder.call("job.submit", job=STUDY)
        before = founder.call("steps.invite", site="South")["invitations"]

        def reach(*words):
            assert gossipctl.main(["--data-dir", str(founder.data_dir), "reach", *words]) == 0
            return capsys.readouterr().out

        assert "only on this computer" in reach("network")
        assert founder.call("steps.state")["invitations"] == before
        findings = reach("address", f"127.0.0.1:{closed.getsockname()[1]}")
        assert "got no answer" in findings
        assert "Send new invitations to South" in findings
        assert founder.call("steps.state")["invitations"] != before
        assert "Another program" in reach("address", stranger.call("node.info")["listen"])
        assert "leads to this study" in reach("address", "127.0.0.1")
        assert "\n    gossipd relay" in reach()
        for way, field in (("address", "address"), ("relay", "relay_code")):
            for value in ("", "no such thing"):
                with pytest.raises(ControlError) as caught:
                    founder.call("steps.reach", way=way, **{field: value})
                assert caught.value.data["field"] == field
