"""A learner on the fake GPU: its results, its memory, and its private steps."""

import dataclasses
import gc

import pytest
import torch
from scipy import stats
from torch import nn

from gossipd import secret_noise
from learner.algorithms.scaffold_state import OwnState
from learner.data.dataset import load_job
from learner.errors import LearnerError
from learner.job.algorithms import ALGORITHMS
from learner.job.forms import MixingRow
from learner.job.reading import job_from_table
from learner.job.settings import Algorithm, Model, Optimizer
from learner.lab.run import torch_threads
from learner.learner import Learner
from learner.protocol import messages
from learner.training import device
from learner.training.assembly import one_peer
from tests.fake_gpu import NAME

pytestmark = pytest.mark.usefixtures("gpu")
WIDE = {"name": "mlp", "options": {"hidden": [512] * 4}}
PRIVATE = {"mechanism": "records"}


def job_of(**table):
    training = {"rounds": 3, "local_steps": 2, "batch_size": 8, **table.get("training", {})}
    return job_from_table(table | {"training": training}, source="test")


def with_state(input_shape, classes, dropout):
    """A model with dropout and both kinds of buffers."""
    return nn.Sequential(
        nn.Flatten(),
        nn.Linear(64, 8, bias=False),
        nn.BatchNorm1d(8),
        nn.Dropout(dropout),
        nn.Linear(8, classes),
    )


def rounds(learner, values, numbers):
    """The messages of these rounds, in which the peer mixes with a constant, and the last model."""
    theirs, sent = torch.full((values,), 0.01).numpy().tobytes(), []
    for number in numbers:
        reply, payload = learner.answer(messages.RunLocal(number), bytearray())
        assert isinstance(reply, messages.LocalDone), reply
        earlier = {} if payload else {"b": theirs}  # async: exchanged for an equal message
        row = MixingRow(0.5, {"b": 0.5}, earlier=earlier)
        mix, inbox = messages.Mix.of_row(number, row, {"b": theirs}, me="a")
        mixed, after = learner.answer(mix, bytearray().join(inbox))
        sent.append(bytes(payload or after))
        assert isinstance(mixed, messages.Mixed), mixed
    sent.append(learner.answer(messages.Snapshot(), bytearray())[1])
    return torch.frombuffer(bytearray().join(sent), dtype=torch.float32)


def begin(configure, job, where, **changes):
    learner = Learner()
    ready, _ = learner.answer(configure(job, device=where, **changes), bytearray())
    assert isinstance(ready, messages.Configured), ready
    return learner, ready


def test_scaffold_works_on_a_device(small_job, configure):
    """Its messages are no plain float32 values, so it mixes with a second peer."""
    job = dataclasses.replace(small_job, algorithm=Algorithm("scaffold"))
    models = []
    for where in (NAME, "cpu"):
        learners = [begin(configure, job, where, part=part)[0] for part in (0, 1)]
        for number in (1, 2, 3):
            sent = [peer.answer(messages.RunLocal(number), bytearray())[1] for peer in learners]
            for learner, theirs in zip(learners, map(bytearray, reversed(sent)), strict=True):
                mixed, _ = learner.answer(messages.Mix.of_whole(number, 0.5, (0.5,)), theirs)
                assert isinstance(mixed, messages.Mixed), mixed
        models.append(learners[0]._session._trainer.x.cpu())
    torch.testing.assert_close(*models, rtol=0, atol=1e-2)


def test_the_worker_threads_leave_the_device_alone(configure, gpu, monkeypatch):
    """Damping reads the gradient of a large model, and an evaluation sums its weights."""
    monkeypatch.setattr(OwnState, "step_factor_like", lambda *_: torch.tensor([[0.5]]))
    model = {"name": "mlp", "options": {"hidden": [1100, 1100]}}
    learner, _ = begin(configure, job_of(model=model, algorithm="scaffold"), NAME)
    with torch_threads(2):
        for command in (messages.RunLocal(1), messages.SaveCheckpoint(evaluates=True)):
            reply, _ = learner.answer(command, bytearray())
            assert not isinstance(reply, messages.Failed), reply
    assert gpu.kernels_in_threads == 0


@pytest.mark.parametrize("algorithm", sorted(set(ALGORITHMS) - {"consensus", "scaffold"}))
def test_every_algorithm_works_on_a_device(small_job, configure, algorithm):
    training = dataclasses.replace(
        small_job.training, mode="async" if algorithm == "ad-psgd" else "sync"
    )
    job = dataclasses.replace(small_job, algorithm=Algorithm(algorithm), training=training)
    learner, ready = begin(configure, job, NAME)
    assert learner._session._trainer.x.device.type == NAME
    there = rounds(learner, ready.values, (1, 2))
    torch.testing.assert_close(there, rounds(begin(configure, job, "cpu")[0], ready.values, (1, 2)))
    seen, _ = learner.answer(messages.Evaluate(), bytearray())
    assert seen.accuracy > 0


@pytest.mark.parametrize(("first", "second"), [(NAME, "cpu"), ("cpu", NAME), (NAME, NAME)])
def test_a_checkpoint_continues_on_another_device(small_job, configure, first, second):
    """Another kind of device has other random numbers, so then there is no dropout."""
    job = dataclasses.replace(
        small_job,
        model=Model(f"{__name__}:with_state", options={"dropout": 0.3 * (first == second)}),
        algorithm=Algorithm("dpsgd"),
        optimizer=Optimizer("adam", lr=0.01),
    )
    straight, ready = begin(configure, job, first)
    rounds(straight, ready.values, (1,))
    saved, _ = straight.answer(messages.SaveCheckpoint(), bytearray())
    assert isinstance(saved, messages.CheckpointSaved), saved
    resumed, again = begin(configure, job, second, resume=True)
    assert again.round == 1
    both = [rounds(learner, ready.values, (2, 3)) for learner in (resumed, straight)]
    torch.testing.assert_close(*both, rtol=0, atol=0 if first == second else 1e-4)


def test_auto_is_the_first_accelerator_that_works(monkeypatch):
    assert {str(device.choose(name)) for name in ("auto", NAME, f"{NAME}:0")} == {f"{NAME}:0"}
    monkeypatch.setattr(device, "_works", lambda there: False)
    assert device.choose("auto") == device.choose("cpu") == device.CPU


@pytest.mark.parametrize("name", [f"{NAME}:3", "xpu", "graphics card"])
def test_a_missing_device_is_refused_with_those_that_work(name):
    with pytest.raises(LearnerError, match=f"no working {name} on this .* it has: cpu, {NAME}:0"):
        device.choose(name)


def test_a_wrong_name_of_a_device_does_not_blame_the_driver():
    with pytest.raises(LearnerError, match=r"The names are auto, cpu, .*cuda:1$"):
        device.choose("gpu")


@pytest.mark.parametrize(("algorithm", "models"), [("qg-dsgdm", 5), ("dpsgd", 4)])
@pytest.mark.parametrize("table", [{}, {"gossip": {"fragments": 2}}, {"training": {"delay": 1}}])
def test_the_device_holds_few_copies_of_the_model(configure, gpu, algorithm, models, table):
    gc.collect()
    gpu.peak_bytes = earlier_bytes = gpu.used_bytes
    job = job_of(model=WIDE, algorithm=algorithm, **table)
    learner, ready = begin(configure, job, NAME)

    def do(command, payload=b""):
        reply, sent = learner.answer(command, bytearray(payload))
        assert not isinstance(reply, messages.Failed), reply
        return sent

    for number in (1, 2):
        sent = do(messages.RunLocal(number))
        do(messages.RunAhead() if job.training.delay else messages.Evaluate(is_brief=True))
        do(messages.Mix.of_whole(number, 0.5, (0.5,)), sent)
    do(messages.SaveCheckpoint())
    do(messages.Merge(1, 0.5, (0.5,), ("b",)), do(messages.OfferMerge(1)))
    assert 3 <= (gpu.peak_bytes - earlier_bytes) / (4 * ready.dimension) <= models


@pytest.mark.parametrize("free_bytes", [10_000, 2_000_000])  # for the forward pass, or not
def test_a_full_gpu_names_the_remedy_and_the_round_can_be_repeated(configure, gpu, free_bytes):
    job = job_of(model=WIDE)
    (learner, ready), (other, _) = (begin(configure, job, NAME) for _ in range(2))
    for one in (learner, other):
        rounds(one, ready.values, (1,))
    gc.collect()
    size_bytes, gpu.size_bytes = gpu.size_bytes, gpu.used_bytes + free_bytes
    for one, command in ((learner, messages.RunLocal(2)), (Learner(), configure(job, device=NAME))):
        failed, _ = one.answer(command, bytearray())
        assert failed.kind == "model"
        assert "the GPU has too little free memory" in str(failed.message)
        assert "training.batch_size" in str(failed.message)
    gpu.size_bytes = size_bytes
    assert torch.equal(*(rounds(one, ready.values, (2,)) for one in (learner, other)))


class Writing(nn.Linear):
    """It changes its own weights, as an embedding with `max_norm` does."""

    def forward(self, x):
        with torch.no_grad():
            self.weight.mul_(0.5)
        return super().forward(x.flatten(1))


def writing(input_shape, classes):
    return Writing(64, classes)


def test_neither_an_evaluation_nor_a_private_gradient_can_write_to_the_model():
    job = job_of(model={"name": f"{__name__}:writing"})
    trainer = one_peer(job, data := load_job(job), 0, NAME)
    trainer.run(1)
    before = trainer.x.clone()
    trainer.compute.clipped_sums(trainer.x, [torch.arange(4)], 1.0)
    trainer.evaluate(data)
    assert torch.equal(trainer.x, before)


def test_a_private_step_keeps_its_gradient_on_the_device_and_no_seed_repeats_its_noise(gpu):
    job, drawn = job_of(model={"name": "mlp"}, privacy=PRIVATE), []
    for _ in range(2):
        torch.manual_seed(0)
        trainer = one_peer(job, load_job(job), 0, NAME, secret_noise.Secret())
        trainer.use_noise(1000.0)
        gpu.bytes_to_cpu = 0
        gradients, _ = trainer.compute.gradients_and_losses(trainer.x, [torch.arange(8)])
        assert gpu.bytes_to_cpu == 0
        drawn.append(gradients[0].cpu() * 8 / (1000 * job.privacy.clip))
    assert stats.kstest((drawn[0] - drawn[1]).numpy() / 2**0.5, "norm").pvalue > 1e-9


@pytest.mark.parametrize("has_float64", [True, False])
def test_the_noise_is_the_ciphers_and_the_sum_is_rounded_once(gpu, monkeypatch, has_float64):
    gpu.has_float64 = has_float64
    monkeypatch.setattr(secret_noise, "PORTION", 64)
    monkeypatch.setattr(secret_noise, "GPU_PORTION", 64)
    with monkeypatch.context() as patched:
        patched.setattr(secret_noise.os, "urandom", bytes)
        secret, same = secret_noise.Secret(), secret_noise.Secret()
    sums = torch.linspace(-1, 1, 201)[None]
    secret_noise.add_noise(there := sums.to(NAME), secret.normal, torch.tensor(2.0), share=0.25)
    assert torch.equal(there.cpu(), (2 * same.normal(201) + sums / 4).float())
