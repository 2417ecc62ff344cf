"""Models have gigabytes, so a hidden copy decides whether a peer fits into its machine. PyTorch
makes one of twice the size for a sum or a norm with `dtype=torch.float64`."""

import math
from dataclasses import replace
from types import SimpleNamespace

import pytest
import torch
from torch.profiler import ProfilerActivity, profile

from learner.job.settings import Algorithm, Gossip, Model
from learner.protocol import messages
from learner.protocol.shared_memory import segment_of
from learner.training.assembly import frozen_mark
from learner.training.trainer import Trainer

VALUES = 2_000_000


def largest_tensor(work):
    """The bytes of the largest tensor that `work` makes."""
    with profile(activities=[ProfilerActivity.CPU], profile_memory=True) as seen:
        work()
    return max(event.self_cpu_memory_usage for event in seen.events())


@pytest.mark.parametrize(
    "command", [messages.Evaluate(), messages.Judge(), messages.OfferMerge(1)], ids=repr
)
def test_with_fragments_looking_at_a_model_does_not_copy_it(ready, small_job, command):
    model = Model("mlp", options={"hidden": [1400, 1400]})
    learner = ready(replace(small_job, model=model, gossip=Gossip(fragments=3)))

    def ask(command, payload=b""):
        reply, sent = learner.answer(command, bytearray(payload))
        assert not isinstance(reply, messages.Failed), reply
        return sent

    ask(
        messages.Mix.of_whole(1, 0.5, (0.5,), senders=("b",), judged="b"), ask(messages.RunLocal(1))
    )
    assert largest_tensor(lambda: ask(command)) < 2 * VALUES


@pytest.mark.parametrize("algorithm", ["consensus", "dpsgd"])
def test_an_exchange_makes_no_tensor_and_no_segment_of_a_models_size(ready, small_job, algorithm):
    model = Model("mlp", options={"hidden": [300, 300]})
    learner = ready(replace(small_job, model=model, algorithm=Algorithm(algorithm)))
    segments = set()

    def send(round):
        _, sent = learner.answer(messages.RunLocal(round), b"")
        segments.add(segment_of(sent))
        return bytearray(sent)

    def mix(round):
        reply, _ = learner.answer(messages.Mix.of_whole(round, 0.5, (0.5,)), theirs)
        assert isinstance(reply, messages.Mixed), reply

    with learner.pool.opened():
        theirs = send(1)
        assert largest_tensor(lambda: mix(1)) < len(theirs) / 4
        if algorithm == "consensus":  # steps need gradients
            assert largest_tensor(lambda: send(2)) < len(theirs) / 4
        send(3)
    assert len(segments) == 1
    assert None not in segments


def test_scaffold_mixes_without_a_tensor_of_a_models_size(ready, small_job):
    model = Model("mlp", options={"hidden": [700, 700]})
    learner = ready(replace(small_job, model=model, algorithm=Algorithm("scaffold")))

    def mix(round):
        reply, _ = learner.answer(messages.Mix.of_whole(round, 0.5, (0.5,)), theirs)
        assert isinstance(reply, messages.Mixed), reply

    theirs = bytearray(learner.answer(messages.RunLocal(1), b"")[1])
    mix(1)
    learner.answer(messages.RunLocal(2), b"")
    assert largest_tensor(lambda: mix(2)) < len(theirs) / 10


@pytest.mark.parametrize("wire", ["fp32", "bf16"])
def test_a_mixing_in_place_that_fails_leaves_the_model_as_it_was(
    ready, small_job, monkeypatch, wire
):
    learner = ready(replace(small_job, algorithm=Algorithm("dpsgd"), gossip=Gossip(wire=wire)))

    def model():
        return learner._session._trainer.x.numpy().tobytes()

    size, before = len(learner.answer(messages.RunLocal(1), b"")[1]), model()
    with monkeypatch.context() as patched:
        patched.setattr(Trainer, "check", lambda self: 1 / 0)
        reply, _ = learner.answer(messages.Mix.of_whole(1, 0.5, (0.5,)), bytearray(size))
    assert isinstance(reply, messages.Failed)
    assert model() == before

    invalid = torch.full((650,), math.nan).to(torch.float32 if wire == "fp32" else torch.bfloat16)
    payload = bytearray(invalid.view(torch.uint8).numpy())
    reply, _ = learner.answer(messages.Mix.of_whole(1, 0.5, (0.5,)), payload)
    assert reply.rejected == ("0",)
    assert model() == before


def test_frozen_weights_get_their_mark_without_a_copy():
    layout, x = SimpleNamespace(trained=VALUES, fixed=VALUES), torch.ones(VALUES)
    x[::2] = 3
    assert frozen_mark(layout, x) == "3.16e+03/632.5"
    assert largest_tensor(lambda: frozen_mark(layout, x)) < VALUES
