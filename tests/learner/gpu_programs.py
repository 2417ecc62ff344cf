"""The laboratory, bases, `compare`, `predict` and `gossipd gpu` on the fake GPU."""

import gc
import json
import os
from pathlib import Path

import pytest
import torch

from cli import gossipd
from gossipd.confined import data_parallel
from gossipd_study.results.comparison import answers, compared
from gossipd_study.results.prediction import answered
from learner import gpu_cost, gpu_libraries, gpu_trial, lab, programs
from learner.errors import LearnerError, explaining_gpu_memory
from learner.lab.conditions import Conditions
from learner.privacy import budget
from learner.protocol.messages import Export
from learner.questions import Checked
from learner.training.accelerated import Accelerated
from tests.fake_gpu import NAME
from tests.learner.gpu_training import PRIVATE, WIDE, job_of
from tests.learner.test_fine_tuning import case, session_of  # noqa: F401
from tests.study.results.test_comparison import gathered, joint_model
from tests.tiny_bases import model_table, own_caches  # noqa: F401

THREE = {"model": {"name": "mlp"}, "partition": {"kind": "iid", "parts": 3}}
ONE_BY_ONE = {"name": "tests.learner.gpu_training:with_state", "options": {"dropout": 0.0}}
RUNS = {
    "plain": ({"optimizer": {"penalty": 1.0}}, {"snapshots": 1}),
    "federated": ({}, {"kind": "federated"}),
    "federated modules": ({"model": ONE_BY_ONE}, {"kind": "federated"}),
    "async": ({"algorithm": "ad-psgd", "training": {"mode": "async"}}, {}),
    "masked": ({"privacy": {"secure_aggregation": True}, "algorithm": "gossip-nesterov"}, {}),
    "private": ({"privacy": PRIVATE}, {}),
    "personal": ({"model": {"name": "mlp", "personal": ["head"]}}, {}),
    "ahead": ({"gossip": {"fragments": 2}, "training": {"delay": 1}}, {}),
    "sparse": ({"gossip": {"wire": "sparse"}}, {}),
    "slow line": ({}, {"conditions": Conditions(slow=(0,), slow_rounds=2)}),
    "by the clock": ({"training": {"round_s": 2.0}}, {"conditions": Conditions(work=(1, 2, 2))}),
}


def assert_same_on_both(gpu, job, **options):
    there = lab.run(job, **options)
    assert not there.error
    assert (kernels := gpu.kernels) > 50
    here = lab.run(job, device="cpu", **options)
    assert gpu.kernels == kernels
    torch.testing.assert_close(there.models, here.models, atol=1e-4, rtol=0)
    assert there.test_loss == pytest.approx(here.test_loss, abs=1e-4)


@pytest.mark.parametrize("name", RUNS)
def test_the_laboratory_trains_on_the_gpu_as_on_the_cpu(gpu, monkeypatch, name):
    monkeypatch.setattr(budget, "_epsilon", lambda steps, _: sum(r / n * c for n, r, c in steps))
    gpu.has_float64 = name == "private"
    table, options = RUNS[name]
    assert_same_on_both(gpu, job_of(**THREE | table), **options)


@pytest.mark.parametrize("case", ["pictures"], indirect=True)
@pytest.mark.parametrize("trained", ["head", "adapters", "all"])
def test_a_base_runs_on_the_gpu(gpu, case, trained):  # noqa: F811
    model = model_table(case[0], trained=trained)
    job = job_of(model=model, data=case[1], training={"rounds": 1, "local_steps": 1})
    assert_same_on_both(gpu, job, kind="centralized")


@pytest.mark.parametrize("case", ["pictures"], indirect=True)
@pytest.mark.parametrize("trained", ["head", "adapters"])
def test_predict_answers_as_on_the_cpu(gpu, case, trained, tmp_path, monkeypatch):  # noqa: F811
    job = job_of(model=model_table(case[0], trained=trained), data=case[1])
    session_of(job, tmp_path).export(Export(file := str(tmp_path / "model.safetensors")), b"")
    gpu.has_float64 = False
    there = answered(file, str(case[2][0]), {})
    assert gpu.kernels > 50  # those of the base too
    monkeypatch.setattr("learner.training.device.ACCELERATORS", ())
    (here,) = answered(file, str(case[2][0]), {})["rows"]
    assert there["rows"][0]["values"] == pytest.approx(here["values"], abs=1e-4)

    monkeypatch.setattr("learner.training.device.ACCELERATORS", (NAME,))
    gc.collect()
    gpu.size_bytes = gpu.used_bytes + 2000
    with pytest.raises(LearnerError, match="too little free memory"), explaining_gpu_memory(""):
        answered(file, str(case[2][0]), {})


def test_a_full_gpu_is_not_taken_for_a_run_that_has_diverged(gpu):
    gc.collect()
    gpu.size_bytes = gpu.used_bytes + 8_000_000  # for the model, but not for its forward pass
    with pytest.raises(LearnerError, match=r"too little free memory.*--device cpu"):
        lab.run(job_of(model=WIDE, training={"batch_size": 1000}), kind="centralized")


def test_compare_uses_the_device_of_the_peer(gpu, tmp_path):
    job = job_of(model={"name": "linear"}, training={"rounds": 2, "local_steps": 1})
    model = joint_model(job)
    here = compared(gathered(tmp_path, job, model, device="cpu", round=2), 600, only=())
    assert not gpu.kernels
    gathered(tmp_path, job, model, device="auto", round=2)
    there = compared(tmp_path, 600, only=(), export=True)
    assert gpu.kernels > 200
    for name, figures in here["all"].items():
        assert there["all"][name]["mean"] == pytest.approx(figures["mean"], abs=0.01)

    gc.collect()
    gpu.size_bytes = gpu.used_bytes + 2000
    reply = programs.reply(answers.answer, json.dumps({"folder": str(tmp_path)}))
    assert 'set learner.device = "cpu"' in json.loads(reply)["message"]["remedies"][0]["terminal"]


@pytest.fixture
def script(monkeypatch, tmp_path):
    """A copy of the trial's script, whose processes have the fake GPU too."""
    file = tmp_path / "train.py"
    imports = "import torch._dynamo\nimport tests.fake_gpu\n"
    install = "import sys\nif sys.argv[1] != 'cpu':\n    tests.fake_gpu.install()\n"
    file.write_text(imports + install + gpu_trial.SCRIPT.read_text())
    monkeypatch.setattr(gpu_trial, "SCRIPT", file)
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[2]), prepend=os.pathsep)
    return file


@pytest.fixture
def without_nccl(monkeypatch):
    """Adapt PyTorch as in the sandbox, for this test."""
    comm = torch.nn.parallel.comm
    monkeypatch.setattr(comm, "broadcast_coalesced", comm.broadcast_coalesced)
    monkeypatch.setattr(comm.nccl, "is_available", comm.nccl.is_available)
    data_parallel.adapt()


def test_replicas_without_nccl_have_own_tensors_and_give_the_whole_gradient(gpu, without_nccl):
    model = torch.nn.Sequential(torch.nn.Linear(3, 2), torch.nn.BatchNorm1d(2).eval()).to(NAME)
    batches = torch.randn(3, 5, 3).to(NAME)
    replicas = torch.nn.parallel.replicate(model, [torch.device(NAME, 0)] * 3)
    total = sum(one(batch).square().sum() for one, batch in zip(replicas, batches, strict=True))
    gradients = torch.autograd.grad(total, [*model.parameters()])
    whole = torch.autograd.grad(model(batches.flatten(0, 1)).square().sum(), [*model.parameters()])
    torch.testing.assert_close([one.cpu() for one in gradients], [one.cpu() for one in whole])
    # As in DataParallel, only the first replica's statistics are the model's.
    replicas[0][1].running_mean += 1
    replicas[1][1].running_mean += 2
    assert model[1].running_mean.tolist() == [1, 1]


@pytest.fixture
def command(gpu, script, without_nccl, monkeypatch, capsys):
    """`gossipd gpu` in this process, with smaller models: its exit code and output."""
    # This device has no compiler, and a child lacks it. tests/learner/sandbox has these trials.
    monkeypatch.setattr(torch, "compile", lambda function, **_: function)
    monkeypatch.setattr(gpu_libraries, "CHILD", "raise OSError('no device')")
    monkeypatch.setattr(programs, "ask", lambda question, reach=None: gpu_trial.answer(question))
    monkeypatch.setitem(gpu_trial.JOBS, "convolutions", {"model": ONE_BY_ONE})
    monkeypatch.setattr(gpu_trial, "LARGE", {"name": "mlp"})
    for name, value in {"LAYERS": 1, "WIDTH": 64, "BATCH": (1, 2), "LEGS": 2}.items():
        monkeypatch.setattr(gpu_cost, name, value)
    arguments = gossipd.parser().parse_args(["gpu"])
    return lambda: (arguments.run(arguments), capsys.readouterr().out)


def test_an_owner_gets_a_report_of_the_gpu(command, monkeypatch):
    monkeypatch.setenv("GOSSIPD_ALONE", "1")
    code, report = command()
    assert code == 0, report
    assert "fakegpu:0: Fake GPU" in report
    assert report.count("\nok ") == len(gpu_trial.JOBS) + 9
    assert "ok      confined DataParallel: adds the gradients of fakegpu:0, fakegpu:0" in report
    assert "limit   confined child process: cannot use the GPU" in report
    assert "a fragment's sync delays the steps by" in report
    assert "--compare: scaffold, compressed to 2 bits" in report


def test_a_failure_in_the_sandbox_alone_does_not_advise_against_the_gpu(command, monkeypatch):
    def without_compiler(function, **_):
        raise RuntimeError("no C compiler")

    def ask(question, reach=None):
        return gpu_trial.answer(question) if reach else Checked(True, [])

    monkeypatch.setattr(programs, "ask", ask)
    monkeypatch.setattr(torch, "compile", without_compiler)
    code, report = command()
    assert code == 1
    assert "FAILED  confined torch.compile: RuntimeError: no C compiler" in report
    assert "your own scripts can use the GPU" in report


def test_the_report_names_wrong_results_and_goes_on(command, script, monkeypatch):
    def wrong(self, x, batches):
        return torch.ones_like(x), x.new_ones(1)

    monkeypatch.setattr(Accelerated, "gradients_and_losses", wrong)
    monkeypatch.setattr("learner.lab.comparison.WAYS", ("gossipd",))
    monkeypatch.setattr(gpu_trial, "WAYS", ("gossipd",))
    script.write_text(
        script.read_text().replace("lr=0.001", "lr=0.001, maximize=device.index == 0")
    )
    monkeypatch.setattr(gpu_trial, "JOBS", {"convolutions": gpu_trial.JOBS["convolutions"]})
    code, report = command()
    assert code == 1
    assert "FAILED  convolutions: WrongResult: differs from the CPU by" in report
    assert "--compare: WrongResult: gossipd differs from the CPU by" in report
    assert "ok      private step" in report
