"""Models have gigabytes, so a hidden copy decides whether a peer fits into its machine. PyTorch
makes one of twice the size for a sum or a norm with `dtype=torch.float64`."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
import torch
from torch.profiler import ProfilerActivity, profile

from learner.job.settings import Gossip, Model
from learner.protocol import messages
from learner.training.assembly import frozen_mark

VALUES = 2_000_000


def largest_tensor(work):
    """The bytes of the largest tensor that `work` makes."""
    with profile(activities=[ProfilerActivity.CPU], profile_memory=True) as seen:
        work()
    return max(event.self_cpu_memory_usage for event in seen.events())


@pytest.mark.long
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

    ask(messages.Mix(1, 0.5, (0.5,), senders=("b",), judged="b"), ask(messages.RunLocal(1)))
    assert largest_tensor(lambda: ask(command)) < 2 * VALUES


@pytest.mark.long
def test_frozen_weights_get_their_mark_without_a_copy():
    layout, x = SimpleNamespace(trained=VALUES, fixed=VALUES), torch.ones(VALUES)
    x[::2] = 3
    assert frozen_mark(layout, x) == "3.16e+03/632.5"
    assert largest_tensor(lambda: frozen_mark(layout, x)) < VALUES
