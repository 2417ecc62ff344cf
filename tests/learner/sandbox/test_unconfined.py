"""On a system without a sandbox, other people's code needs the owner's express permission."""

from argparse import Namespace

import pytest
import trio

from cli import transfers
from daemon.control.errors import RpcError
from daemon.job.posting.board import JobBoard
from daemon.results.stored_runs import StoredRuns
from gossipd.client import ControlError, Target
from gossipd_study.commands import model_code
from learner.job.brought_code import code_hash
from learner.job.settings import Job, Model
from learner.sandbox import confinement

CODE = "def build(): ..."
JOB = Job(model=Model("net.py:build", code=CODE))


def use_system(monkeypatch, *, is_linux=True, landlock=3, has_seccomp=True):
    monkeypatch.setattr(confinement, "HAS_SANDBOX", is_linux)
    monkeypatch.setattr(confinement, "_landlock_level", lambda: landlock)
    monkeypatch.setattr(confinement.seccomp, "is_available", lambda: has_seccomp)


@pytest.fixture(autouse=True, params=["Windows", "Linux without Landlock"])
def without_sandbox(monkeypatch, request):
    use_system(monkeypatch, is_linux=request.param != "Windows", landlock=0)


def test_code_is_refused_by_default_with_advice_for_the_terminal_and_the_page():
    refusal = JobBoard(()).refusal(JOB)
    assert 'learner.code = "ask-unconfined"' in str(refusal)
    assert "all your files" in str(refusal.for_page())
    assert "learner.code" not in str(refusal.for_page())
    assert not JobBoard(()).refusal(Job())


def test_allowed_code_still_needs_approval():
    board = JobBoard((), code="ask-unconfined", approve="never")
    assert not board.refusal(JOB)
    assert "brings code" in board.asks(JOB)


def test_a_complete_sandbox_needs_no_such_permission(monkeypatch):
    use_system(monkeypatch)
    assert not JobBoard(()).refusal(JOB)


def test_a_sandbox_that_leaves_the_network_open_needs_it(monkeypatch):
    use_system(monkeypatch, has_seccomp=False)
    assert "nothing keeps it from the network" in str(JobBoard(()).refusal(JOB))


def test_an_owner_who_refuses_code_runs_none_of_a_stored_run(monkeypatch, tmp_path):
    use_system(monkeypatch)
    board = JobBoard((), code="refuse")
    runs = StoredRuns(Namespace(board=board, config=None, local=Namespace(store=None)))
    saved = Namespace(run="1-0123456789abcdef", job=JOB, folder=tmp_path, newest=tmp_path / "7")
    with pytest.raises(RpcError, match=r"refuses such code \(learner.code"):
        trio.run(runs.export, saved, tmp_path / "model.safetensors")


def test_the_hash_alone_does_not_run_the_code_of_a_model_file(monkeypatch, tmp_path):
    monkeypatch.setattr(model_code, "_code_inside", lambda _: (JOB.model.name, CODE))
    config = tmp_path / "gossipd.toml"
    config.touch()
    arguments = Namespace(
        file=tmp_path / "model",
        records="new.csv",
        network="",
        code=code_hash(CODE),
        data_dir=str(tmp_path),
        config=config,
    )
    with pytest.raises(ControlError, match="only Linux can confine"):
        model_code.chosen_network(arguments)
    config.write_text('[learner]\ncode = "ask-unconfined"\n')
    assert model_code.chosen_network(arguments).text == CODE


def test_exporting_a_stored_run_does_not_run_its_code(tmp_path):
    runs = StoredRuns(Namespace(board=JobBoard(()), config=None, local=Namespace(store=None)))
    saved = Namespace(run="1-0123456789abcdef", job=JOB, folder=tmp_path, newest=tmp_path / "7")
    with pytest.raises(RpcError, match="only Linux can confine"):
        trio.run(runs.export, saved, tmp_path / "model.safetensors")


def test_code_that_another_machine_runs_unconfined_is_refused_here(monkeypatch, tmp_path):
    monkeypatch.setattr(transfers, "_unpack", lambda *_: None)
    (tmp_path / "about.json").write_text('{"reach": {}}')
    (tmp_path / transfers.RESULT).write_text("{}")
    local = Target(tmp_path / "control.sock")
    assert transfers.gather_models(local, tmp_path) == {}
    with pytest.raises(ControlError, match="only Linux can confine"):
        transfers.gather_models(local._replace(url="https://ward.invalid:1"), tmp_path)
