"""The audit log has each run that uses this site's data, and its approval."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from daemon.config.settings import Config, NodeSettings
from daemon.job.posting.board import JobBoard
from daemon.job.posting.consent import Approval, kind_of
from daemon.job.processes.learner_process import LearnerFailed
from daemon.job.training.data_use import USED, record_use
from daemon.storage import audit
from learner.job.settings import Job

LOCAL = SimpleNamespace(store=SimpleNamespace(in_thread=trio.to_thread.run_sync))


def uses(data_dir):
    return [entry["details"] for entry in audit.read(data_dir)[0] if entry["action"] == USED]


async def test_each_run_has_one_entry_that_names_its_approval(tmp_path):
    config = Config(node=NodeSettings(data_dir=str(tmp_path / "jobs" / "added")), job="added")
    board = JobBoard(())
    first = board.proposal(Job(name="ward"))
    await record_use(LOCAL, board, config, first)

    number = audit.append(tmp_path, "token ann", "job.approve", f"ward {first.run}", {})
    audit.append(tmp_path, "token bob", "job.approve", f"ward {first.run}", {})
    audit.append(tmp_path, "token bob", "failed", f"ward {first.run}", {"entry": number + 1})
    board.approval = Approval(first.run, first.text)
    for version in (1, 1, 2, 2):
        await record_use(LOCAL, board, config, replace(first, version=version))
    board.approval = Approval(first.run, first.text, kind_of(first.job))
    await record_use(LOCAL, board, config, board.proposal(Job(name="renamed")))
    own = replace(first, version=4)
    board.own_run = own.run
    await record_use(LOCAL, board, config, own)

    unasked, *approved, submitted = uses(tmp_path)
    assert unasked["setting"] == "learner.approve = never"
    assert [use["approval"] for use in approved] == [
        "of this run",
        "the same job again",
        "standing",
    ]
    for use in approved:
        assert use["approved_run"] == first.run
        assert (use["approved_by"], use["approval_entry"]) == ("token ann", number)
    assert submitted["approval"] == "submitted here"


async def test_a_run_waits_if_its_entry_cannot_be_written(tmp_path):
    (tmp_path / audit.FILE).mkdir()
    board = JobBoard(())
    config = Config(node=NodeSettings(data_dir=str(tmp_path)))
    with pytest.raises(LearnerFailed, match="the run waits"):
        await record_use(LOCAL, board, config, board.proposal(Job()))
