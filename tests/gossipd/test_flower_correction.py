"""The correction of a client's gradients, whose model exists only within its fit. No Flower."""

import contextlib

import numpy as np
import pytest
import torch

from gossipd.flower import correction as reasons
from gossipd.flower.calls import Calls
from gossipd.flower.clients import Direct, Result
from gossipd.flower.correction import FitCorrection
from gossipd.flower.parameters import named
from gossipd.flower.training import Training, rounds_of
from learner.job.reading import job_from_table
from learner.script.trainer import ScriptTrainer

# The optimizer has "b" before "a". They are equal at first, and "count" is no weight.
START = named({"a": np.zeros(2, np.float32), "count": np.array(3), "b": np.zeros(2, np.float32)})


def fit(arrays, *, edit=lambda arrays: arrays, optimizers=1, closure=False, slope_of_b=2.0):
    """Two steps of rate 1, in which the gradient of "a" is 1."""
    a = torch.tensor(arrays["a"], requires_grad=True)
    b = torch.tensor(arrays["b"], requires_grad=True)
    made = [torch.optim.SGD([b, a], lr=1.0) for _ in range(optimizers)]

    def backward():
        a.grad = b.grad = None
        (a + slope_of_b * b).sum().backward()

    for step in range(2):
        if closure:
            made[step % optimizers].step(backward)
        else:
            backward()
            made[step % optimizers].step()
    return Result(edit(named({"a": a, "count": arrays["count"], "b": b})), 10, {})


def run(correction, arrays=START, **options):
    return correction.around(lambda: fit(arrays, **options), arrays).arrays


def mean_of(correction):
    out = np.full(5, np.nan, np.float32)
    return out.tolist() if correction.write_mean(out.data) else None


def begin_turn(correction):
    shared = torch.tensor([[0.5, 0.5, 9, -1, -1], [0, 0, 0, 0, 0]], dtype=torch.bfloat16)
    correction.begin_turn(shared.view(torch.uint8).numpy().reshape(-1).data)


@pytest.mark.parametrize("closure", [False, True])
def test_each_weight_gets_the_correction_of_its_array(closure):
    correction = FitCorrection()
    run(correction, closure=closure)
    assert correction.why_uncorrected == ""
    assert mean_of(correction) == [1, 1, 0, 2, 2]
    begin_turn(correction)
    arrays = run(correction, closure=closure)
    assert (arrays["a"].tolist(), arrays["b"].tolist()) == ([-3, -3], [-2, -2])
    assert mean_of(correction) == [1, 1, 0, 2, 2]
    correction.end()
    assert run(correction)["a"].tolist() == [-2, -2]
    assert mean_of(correction) is None


def noisy(arrays):
    return arrays | {"a": arrays["a"] + 0.01}


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"edit": noisy}, reasons.OTHER_RESULT),
        ({"optimizers": 2}, reasons.SEVERAL_OPTIMIZERS),
        ({"slope_of_b": 1.0}, reasons.AMBIGUOUS),
    ],
)
def test_a_client_without_certain_matches_is_only_averaged(options, reason):
    correction = FitCorrection()
    run(correction, **options)
    assert correction.why_uncorrected == reason
    assert mean_of(correction) is None


def test_no_gradient_leaves_once_a_mod_changes_the_result(capsys):
    correction = FitCorrection()
    run(correction)
    for _ in range(2):
        begin_turn(correction)
        run(correction, edit=noisy)
        assert mean_of(correction) is None
    assert capsys.readouterr().err.count(reasons.OTHER_RESULT) == 1


def test_a_fit_from_other_weights_is_not_corrected(capsys):
    correction = FitCorrection()
    run(correction)
    begin_turn(correction)
    personal = START | {"b": np.ones(2, np.float32)}
    assert correction.around(lambda: fit(personal), START).arrays["a"].tolist() == [-2, -2]
    assert reasons.OTHER_START in capsys.readouterr().err


def test_the_learner_gets_the_mean_gradient_and_corrects_the_next_fit(training, folder):
    class Client:
        def fit(self, parameters, config):
            return list(fit(dict(zip(START, parameters, strict=True))).arrays.values()), 10, {}

    def train():
        calls = Calls(Direct(Client()), {}, {}, key_remedy="")
        client = Training(calls, START, correction=FitCorrection())
        peer = client.attach(rounds=0, weighted=False, fit_job=dict, run="", alone=False)
        for round in rounds_of(peer, rounds_alone=0):
            client.fit(peer, round)

    table = {"model": {"name": "script"}, "algorithm": "scaffold", "training": {"local_steps": 1}}
    job = job_from_table(table, source="test")
    script = training(train)
    path = folder / "control.script"
    trainer = ScriptTrainer(job, part=0, path=path, run=folder, known=None, wait=lambda *_: None)
    with contextlib.closing(trainer):
        buffers = trainer.correction_buffers()
        buffers.gradient[0, :2] = 0.5
        buffers.lookahead[0, 3:] = -10
        for round, expected in ((1, [-2, -2, 3, -4, -4]), (2, [-5, -5, 3, -18, -18])):
            trainer.begin(round)
            trainer.correct_by(buffers if round > 1 else None)
            trainer.run(1)
            assert trainer.x.tolist() == [expected]
            assert trainer.take_mean_gradient().tolist() == [[1, 1, 0, 2, 2]]
            trainer.put(trainer.x)
        trainer.tell("finish", "enough")
        script.ended()
