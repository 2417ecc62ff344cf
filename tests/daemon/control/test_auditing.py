"""The audit log: what gets an entry, and what its check notices."""

import errno
import json
import os
import signal
import threading
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from daemon.api import methods
from daemon.config.settings import Config, NodeSettings, OverlaySettings
from daemon.control.auditing import REPEATS_S, WHO, Auditor, note_policy, note_run
from daemon.control.errors import RpcError
from daemon.control.jsonrpc import Audit
from daemon.main import run_node
from daemon.storage import audit
from gossipd import connect


@pytest.fixture
def log(tmp_path):
    for number in range(3):
        audit.append(tmp_path, "user ann", "model.export", "ward", {"path": f"m{number}"})
    assert audit.read(tmp_path)[1] == []
    return tmp_path / audit.FILE


async def test_every_method_that_is_not_read_only_has_its_entry_before_it_acts(
    tmp_path, monkeypatch
):
    async def entries(**_):
        return audit.read(tmp_path)[0]

    monkeypatch.setattr(methods, "about", lambda one, _: replace(one, handler=entries))
    job, seen = SimpleNamespace(id="", posted=True, name="ward", run="1-a"), []
    WHO.set("token ann")
    for name, one in methods.MethodTable(None, job, Auditor(tmp_path)).items():
        if one.audit.has_results:
            continue
        seen += [("token ann", name)] * (not one.read_only)
        found = await one.handler(unnamed="secret", peer="gossipd-ticket-secret")
        assert [(e["who"], e["action"]) for e in found] == seen
    jobs = {entry["action"]: entry["job"] for entry in found}
    assert (jobs["job.approve"], jobs["token.issue"]) == ("ward 1-a", "")
    assert len(seen) > 40
    assert "secret" not in (tmp_path / audit.FILE).read_text()


@pytest.mark.parametrize("path", ["/data/transfer-1f.part", r"C:\data\transfer-1f.part\m"])
async def test_the_temporary_copy_of_a_clients_file_is_not_named(tmp_path, path):
    async def nothing(**_):
        return {}

    method = replace(methods.declared()["model.import"], handler=nothing)
    await Auditor(tmp_path).around(method, "ward 1-a").handler(path=path)
    assert "a file of the client" in (tmp_path / audit.FILE).read_text()


@pytest.mark.study
async def test_polled_results_get_an_entry_for_each_reader_run_and_hour(tmp_path, clock):
    reply = {"state": "computing", "in_short": {"sentences": []}}

    async def results(**_):
        return reply

    method = replace(methods.declared()["job.results"], handler=results)
    read = Auditor(tmp_path).around(method, "ward 2-b").handler
    await read()
    reply["state"] = "done"
    for who, run in [("ann", ""), ("ann", "1-a"), ("bob", "")] * 3:
        WHO.set(who)
        await read(run=run)
    clock.jump(REPEATS_S)
    await read()
    readings = [f"{entry['who']} {entry['job']}" for entry in audit.read(tmp_path)[0]]
    assert readings == ["ann ward 2-b", "ann ward 1-a", "bob ward 2-b", "bob ward 2-b"]


@pytest.mark.parametrize("at", range(3))
@pytest.mark.parametrize("damage", ["removed", "changed", "hashed anew", "garbled"])
def test_damage_is_noticed_also_after_further_entries(log, at, damage):
    lines = log.read_text().splitlines(keepends=True)
    entry = json.loads(lines[at]) | {"who": "user bob"}
    if damage == "hashed anew":
        entry["hash"] = audit._hash(entry)
    lines[at] = {"removed": "", "garbled": "[1\n"}.get(damage, json.dumps(entry) + "\n")
    log.write_text("".join(lines))
    assert audit.read(log.parent)[1]
    audit.note(log.parent, "backup")
    assert audit.read(log.parent)[1]


def test_a_crash_while_writing_is_no_damage(log):
    head = (log.parent / audit.HEAD).read_bytes()
    audit.note(log.parent, "start")
    (log.parent / audit.HEAD).write_bytes(head)
    log.write_bytes(log.read_bytes() + b'{"version": 1, "num')
    audit.note(log.parent, "start")
    entries, problems = audit.read(log.parent)
    assert ([one["number"] for one in entries], problems) == ([1, 2, 3, 4, 5], [])


async def test_without_an_entry_nothing_leaves_but_the_owner_can_stop(tmp_path, caplog):
    (tmp_path / audit.FILE).mkdir()
    with pytest.raises(RpcError, match="nothing was done"):
        async with Auditor(tmp_path).recorded("model.export", "", {}, Audit()):
            pytest.fail("it was exported")
    async with Auditor(tmp_path).recorded(
        "node.stop", "", {}, methods.declared()["node.stop"].audit
    ):
        assert "node.stop" in caplog.text


def test_an_end_that_was_removed_with_the_head_stays_noticed(log):
    log.write_text(log.read_text().splitlines(keepends=True)[0])
    (log.parent / audit.HEAD).unlink()
    for _ in range(3):
        assert "missing" in audit.read(log.parent)[1][0]
        audit.note(log.parent, "start")


async def test_turning_the_approval_off_is_recorded(tmp_path):
    before = Config(node=NodeSettings(data_dir=str(tmp_path)))
    await note_policy(before, before)
    await note_policy(replace(before, learner=replace(before.learner, approve="never")), before)
    assert [one["details"] for one in audit.read(tmp_path)[0]] == [{"learner.approve": "never"}]


async def test_a_run_is_recorded_although_its_caller_is_cancelled(tmp_path):
    with trio.CancelScope() as scope:
        scope.cancel()
        await note_run(tmp_path, "ward", "1-a")
    assert [entry["job"] for entry in audit.read(tmp_path)[0]] == ["ward 1-a"]


def test_a_daemon_writes_its_entries_in_order_and_never_in_the_event_loop(
    tmp_path_factory, monkeypatch
):
    folder = tmp_path_factory.mktemp("d")
    (folder / "uploads" / ("a" * 32)).mkdir(parents=True)
    config = Config(
        node=NodeSettings(data_dir=str(folder)),
        overlay=OverlaySettings(listen="127.0.0.1:0", map_port=False),
        learner=replace(Config().learner, enabled=False),
    )
    changed = replace(config, learner=replace(config.learner, approve="never"))
    writers = set()
    append = audit.append

    def watched_append(*entry):
        writers.add(threading.current_thread())
        return append(*entry)

    def read_config():
        os.kill(os.getpid(), signal.SIGTERM)
        return changed

    def use_daemon():
        connect(folder).call("job.submit", job={"name": "ward"})
        connect(folder).call("job.add", job={"name": "clinic"})
        os.kill(os.getpid(), signal.SIGHUP)

    async def main():
        is_ready = trio.Event()
        with trio.fail_after(120):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(run_node, config, None, lambda _: is_ready.set(), read_config)
                await is_ready.wait()
                await trio.to_thread.run_sync(use_daemon)

    monkeypatch.setattr(audit, "append", watched_append)
    trio.run(main)
    entries, problems = audit.read(folder)
    assert not problems
    assert [entry["action"] for entry in entries] == [
        *("start", "settings", "upload.delete"),
        *("job.submit", "submitted", "job.add", "submitted"),
        *("signal", "settings", "signal"),
    ]
    assert threading.current_thread() not in writers


async def test_on_a_full_disk_few_exports_go_on_and_their_entries_wait(tmp_path, monkeypatch):
    auditor = Auditor(tmp_path)

    async def call(name):
        async with auditor.recorded(name, "", {}, methods.declared()[name].audit):
            pass

    def fail(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as full:
        full.setattr(audit, "append", fail)
        full.setattr("daemon.control.auditing.MAX_WAITING", 2)
        with pytest.raises(RpcError, match="nothing was done"):
            await call("model.import")
        await call("model.export")
        await call("model.export_folder")
        with pytest.raises(RpcError, match="nothing was done"):
            await call("model.export")
    await call("node.stop")
    actions = [entry["action"] for entry in audit.read(tmp_path)[0]]
    assert actions == ["model.export", "model.export_folder", "node.stop"]


@pytest.mark.parametrize("is_stopped", [False, True])
async def test_a_waiting_entry_needs_no_further_call(tmp_path, monkeypatch, is_stopped):
    auditor = Auditor(tmp_path)

    def fail(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as full:
        full.setattr(audit, "append", fail)
        async with auditor.recorded("export", "", {}, methods.declared()["model.export"].audit):
            pass
    monkeypatch.setattr("daemon.control.auditing.WAITING_POLL_S", 3600 if is_stopped else 0.001)
    with trio.fail_after(30):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(auditor.keep_writing)
            while not (is_stopped or (tmp_path / audit.FILE).exists()):  # noqa: ASYNC110
                await trio.sleep(0.001)
            nursery.cancel_scope.cancel()
    assert [entry["action"] for entry in audit.read(tmp_path)[0]] == ["export"]


async def test_the_failure_of_a_waiting_call_follows_its_entry(tmp_path, monkeypatch, caplog):
    auditor = Auditor(tmp_path)
    rule = methods.declared()["model.export"].audit

    def fail(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as full:
        full.setattr(audit, "append", fail)
        with pytest.raises(KeyError):
            async with auditor.recorded("export", "", {"path": "/model", "best": False}, rule):
                raise KeyError
    assert "this entry waits: export (by unknown, path /model)" in caplog.text
    async with auditor.recorded("later", "", {}, rule):
        pass
    entries = audit.read(tmp_path)[0]
    assert [entry["action"] for entry in entries] == ["export", "failed", "later"]
    assert entries[1]["details"] == {"entry": 1, "error": "KeyError"}
