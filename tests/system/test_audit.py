"""The audit log and named tokens, through a real daemon."""

import json

from cli import gossipctl
from daemon.storage import audit
from daemon.storage.backup import back_up, restore
from tests.system.swarm import open_swarm


def test_the_log_names_each_person_and_outlasts_a_backup(tmp_path_factory, capsys):
    def ctl(*words):
        return gossipctl.main([*map(str, words)]), capsys.readouterr().out

    folder = tmp_path_factory.mktemp("a")
    with open_swarm(folder) as swarm:
        peer = swarm.start("p", "--control-tcp", "127.0.0.1:0")
        (token := folder / "token").touch(mode=0o600)
        token.write_text(ctl("--data-dir", peer.data_dir, "token", "issue", "ann")[1])
        as_ann = ("--url", peer.call("node.info")["control"][1], "--token-file", token)
        assert ctl(*as_ann, "invite")[0] == 0
        assert ctl(*as_ann, "token", "issue", "bob")[0] == 4
        run = peer.call("job.submit", job={"name": "ward"})["run"]
        peer.call("token.revoke", name="ann")
        assert ctl(*as_ann, "status")[0] == 4
        back_up(peer.data_dir, folder / "copy.tar")
    restore(folder / "copy.tar", folder / "new")

    code, lines = ctl("--data-dir", folder / "new", "audit", "--json")
    entries = [*map(json.loads, lines.splitlines())]
    by = {
        who: [e["action"] for e in entries if e["who"] == who]
        for who in (audit.user(), "token ann")
    }
    assert code == 0
    assert by[audit.user()] == [
        *("start", "settings", "token.issue", "job.submit", "submitted"),
        *("token.revoke", "backup", "restore"),
    ]
    assert by["token ann"] == ["network.invite", "token.issue", "failed"]
    assert [e["job"] for e in entries if e["action"] == "submitted"] == [f"ward {run}"]
    assert "tried token.issue, which failed" in ctl("--data-dir", folder / "new", "audit")[1]
    assert token.read_text().strip() not in lines
    assert ctl("--data-dir", folder / "p", "audit", "--has", entries[-1]["hash"])[0] == 1
