"""A daemon whose files were replaced loads nothing of the other release, and says so."""

import importlib
import json
import os
import sys

import pytest

from daemon import installation
from daemon.control.jsonrpc import Method, answer
from daemon.job.posting.board import JobRejected
from daemon.job.state.messages import JobOffer, Proof


@pytest.fixture
def upgrade(monkeypatch, tmp_path):
    """Returns a function that replaces the installation, as pip does."""
    file = tmp_path / "installation.py"
    file.write_text("old")
    os.utime(file, (0, 0))
    monkeypatch.setattr(installation, "__file__", str(file))
    monkeypatch.setattr(installation, "_STAMP_AT_START", installation._stamp())
    monkeypatch.setattr(sys, "meta_path", [*sys.meta_path])
    installation.guard_imports()

    def replace():
        (tmp_path / "new").write_text("new")
        (tmp_path / "new").replace(file)

    return replace


async def test_a_call_that_needs_a_further_module_asks_for_a_restart(upgrade, monkeypatch):
    async def load():
        monkeypatch.delitem(sys.modules, "cli.subjects", raising=False)
        return importlib.import_module("cli.subjects").__name__

    methods = {"load": Method("load", "", load, read_only=True)}
    request = json.dumps({"jsonrpc": "2.0", "id": 1, "method": "load"})
    assert json.loads(await answer(request, methods))["result"] == "cli.subjects"
    upgrade()
    assert "restart the daemon" in json.loads(await answer(request, methods))["error"]["message"]


async def test_it_takes_no_new_job_from_its_owner_or_a_neighbour(peers, small_job, upgrade):
    async with peers() as start:
        a = await start("a")
        await a.job.spreader.submit(small_job)
        await a.until_state("finished")
        run = a.job.run
        upgrade()
        with pytest.raises(JobRejected, match="restart the daemon"):
            await a.job.spreader.submit(small_job)
        with pytest.raises(JobRejected, match="restart the daemon"):
            a.job.board.candidate(JobOffer(2, small_job.to_json(), Proof()))
        assert a.job.run == run
