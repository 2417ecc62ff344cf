"""Training scripts as peers: turns, mixed weights, delays, and scripts that end or do not fit."""

import threading

import numpy as np
import pytest
import torch
from torch import nn

import gossipd
from gossipd.script.model.names import compared_name
from gossipd.script.protocol import JsonChannel
from learner.protocol.messages import (
    AwaitScript,
    Evaluate,
    Export,
    Import,
    SaveCheckpoint,
    Snapshot,
    TellScript,
)
from tests.gossipd.conftest import LIMIT_S, LearnerThread

pytestmark = pytest.mark.quick


def zeros():
    return torch.zeros(4)


def test_a_script_starts_the_run_with_its_own_weights(learner, script):
    one = script(steps=0, samples=70)
    ready = learner.configure()
    assert (ready.dimension, ready.round, ready.samples) == (4, 0, 70)
    assert learner.ask(Snapshot())[1].tolist() == [10] * 4
    learner.finish()
    assert one.ended().error is None


def test_each_round_takes_the_steps_of_the_job_and_gives_back_the_mixed_weights(learner, script):
    one = script()
    learner.configure()
    done, sent = learner.round(1, theirs=zeros())
    assert (done.steps, done.loss, sent.tolist()) == (2, 1.5, [8] * 4)
    _, sent = learner.round(2, theirs=zeros())
    assert sent.tolist() == [2] * 4  # (8 + 0) / 2 − 2
    learner.finish()
    one.ended()
    assert one.model["w"].tolist() == [1] * 4
    assert (one.peer.round, one.peer.finished, one.peer.reason) == (2, True, "enough")
    assert one.taken == 4


def test_step_says_when_the_network_changed_the_weights(learner, script):
    changes = []
    one = script(after=lambda peer, changed: changes.append(changed))
    learner.configure()
    learner.round(1, theirs=zeros())
    learner.round(2, theirs=zeros())
    learner.finish()
    one.ended()
    assert changes == [False, True, False, True]


def test_with_a_delay_the_change_is_added_to_weights_that_moved_on(learner, script):
    seen = []
    one = script(after=lambda peer, changed: seen.append((changed, one.model["w"][0].item())))
    learner.configure(local_steps=4, delay=2)
    learner.round(1, theirs=zeros())  # 6 was sent, 3 came back
    _, sent = learner.round(2, theirs=zeros())
    # After two more steps the weights are 4, and 4 + (3 − 6) = 1.
    assert seen[3:6] == [(False, 6), (False, 5), (True, 1)]
    assert sent.tolist() == [-1] * 4
    learner.finish()
    one.ended()
    assert one.model["w"].tolist() == learner.ask(Snapshot())[1].tolist()


def test_with_a_delay_the_rounds_model_is_evaluated_and_the_later_steps_are_kept(learner, script):
    one = script(evaluate=lambda: {"accuracy": one.model["w"][0].item()})
    learner.configure(local_steps=4, delay=2)
    learner.round(1, theirs=zeros())
    assert learner.ask(Evaluate())[0].accuracy == 3
    _, sent = learner.round(2, theirs=zeros())
    assert sent.tolist() == [-1] * 4
    learner.finish()
    assert one.ended().error is None


def test_only_trainable_tensors_and_floating_buffers_travel(learner, script):
    model = nn.Sequential(nn.Linear(3, 2), nn.BatchNorm1d(2), nn.Linear(2, 1))
    model[0].requires_grad_(False)
    one = script(model, steps=0)
    ready = learner.configure()
    assert (
        ready.dimension == 2 + 2 + 2 + 1 + 2 + 2
    )  # BatchNorm's weights, Linear, mean and variance
    learner.finish()
    one.ended()


def test_arrays_of_other_frameworks_train_as_well(learner, script):
    arrays = {"a": np.full((2, 2), 10.0), "b": np.full(1, 20.0, np.float32)}

    class Values(dict):
        def values(self):
            return []  # the test's own steps are for tensors

    one = script(Values(arrays))
    learner.configure()
    learner.round(1, theirs=torch.zeros(5))
    learner.finish()
    one.ended()
    assert one.model["a"].tolist() == [[5, 5], [5, 5]]
    assert one.model["b"].tolist() == [10]


def test_evaluate_sees_the_mixed_weights_at_once(learner, script):
    one = script(evaluate=lambda: {"accuracy": one.model["w"][0], "loss": 2, "bleu": 3})
    learner.configure()
    learner.round(1, theirs=zeros())
    seen, _ = learner.ask(Evaluate())
    assert (seen.accuracy, seen.test_loss, seen.figures) == (4.0, 2.0, {"bleu": 3.0})
    learner.finish()
    one.ended()


def test_evaluate_runs_without_gradients_and_restores_the_modes(learner, script):
    model = nn.Sequential(nn.Linear(1, 1), nn.Dropout())
    model[1].eval()
    one = script(
        model, evaluate=lambda: {"training": model.training, "grad": torch.is_grad_enabled()}
    )
    learner.configure()
    seen, _ = learner.ask(Evaluate())
    assert seen.figures == {"training": 0, "grad": 0}
    learner.finish()
    one.ended()
    assert (model.training, model[1].training) == (True, False)


@pytest.mark.parametrize("figures", [None, 0.9, {"accuracy": None}])
def test_an_evaluation_without_figures_is_told_and_training_goes_on(
    learner, script, capsys, figures
):
    one = script(evaluate=lambda: figures)
    learner.configure()
    learner.round(1)
    assert learner.ask(Evaluate())[0].accuracy is None
    assert learner.round(2)[0].steps == 2
    learner.finish()
    assert one.ended().error is None
    assert "evaluate has to return figures such as" in capsys.readouterr().err


def test_reported_figures_come_with_the_round(learner, script):
    one = script(after=lambda peer, changed: peer.report(perplexity=peer.round + 5))
    learner.configure()
    learner.round(1)
    done, _ = learner.round(2)
    assert done.figures == {"perplexity": 7.0}
    learner.finish()
    one.ended()


def test_a_paused_script_waits_in_the_middle_of_a_round(learner, script):
    pauses = []

    def between(working):
        pauses.append(one.taken)
        if len(pauses) == 1:
            learner.look(TellScript("pause"))
        if len(pauses) == 5:
            one.steps = 0  # the script ends
            learner.look(TellScript("resume"))

    one = script()
    learner.configure(local_steps=10**6)
    learner.between = between
    assert learner.round(1)[0].kind == "script"
    assert pauses[2] == pauses[3] == pauses[4]


def test_steps_that_change_nothing_are_pointed_out(learner, script, capsys):
    class Still(dict):
        def values(self):
            return []

    one = script(Still(w=np.ones(3)))
    learner.configure()
    learner.round(1)
    learner.finish()
    one.ended()
    assert "2 steps have changed no weight" in capsys.readouterr().err


def test_an_exported_model_can_be_imported_again(learner, script, folder):
    path = str(folder / "model.safetensors")
    one = script(nn.Linear(2, 1))
    learner.configure()
    learner.ask(Export(path))
    _, before = learner.ask(Snapshot())
    learner.round(1)
    reply, _ = learner.ask(Import(path))
    assert (reply.path, reply.round) == (path, 1)
    assert learner.ask(Snapshot())[1].tolist() == before.tolist()
    assert learner.round(2)[1].tolist() == pytest.approx((before - 2).tolist())
    learner.finish()
    one.ended()


def test_a_script_that_replaces_another_in_a_round_does_not_wait_for_ever(
    learner, script, monkeypatch
):
    end, greeted, two = threading.Event(), threading.Event(), []
    send = JsonChannel.send

    def send_and_tell(line, kind, **fields):
        send(line, kind, **fields)
        if kind == "hello":
            greeted.set()

    one = script(steps=3, after=lambda peer, changed: one.taken < 3 or end.wait())

    def between(working):
        if not two:
            end.set()
            one.ended()
            monkeypatch.setattr(JsonChannel, "send", send_and_tell)
            two.append(script())
            assert greeted.wait(LIMIT_S)  # before the learner looks at the first one again

    learner.configure()
    learner.round(1)
    learner.between = between
    assert learner.round(2)[0].kind == "script"
    learner.ask(AwaitScript())
    assert learner.round(2)[0].steps == 2
    learner.finish()
    two[0].ended()


def test_stopping_in_the_middle_of_a_round_leaves_the_script_its_own_weights(learner, script):
    one = script()
    learner.configure(local_steps=10**6)
    learner.between = lambda working: learner.look(TellScript("finish", "stopped"))
    assert learner.round(1)[0].kind == "script"
    one.ended()
    assert one.model["w"].tolist() == [10 - one.taken] * 4


def test_a_script_whose_weights_are_not_finite_has_to_start_anew(learner, script):
    def explode(peer, changed):
        one.model["w"] *= float("inf") if one.taken == 3 else 1

    one = script(after=explode)
    learner.configure(guard=False)
    learner.round(1)
    done, _ = learner.round(2)
    assert (done.kind, "not finite" in str(done.message)) == ("script", True)
    assert "not finite" in str(one.ended().error)
    assert learner.ask(Snapshot())[1].tolist() == [8] * 4


def test_the_tensors_of_a_dictionary_may_be_replaced(learner, script):
    def replace(peer, changed):
        one.model["w"] = one.model["w"] * 2

    one = script(after=replace)
    learner.configure()
    learner.round(1)
    assert learner.round(2)[1].tolist() == [65] * 4  # 10, 9·2, 17·2, 33·2, 65
    learner.finish()
    one.ended()


def test_a_second_script_is_refused(learner, script):
    one = script()
    learner.configure()
    two = script()
    done, _ = learner.round(1)
    two.ended()
    assert isinstance(two.error, gossipd.Refused)
    assert "another training script" in str(two.error)
    assert done.steps == 2
    learner.finish()
    one.ended()


def test_a_script_that_ends_in_a_round_leaves_the_model_and_another_one_continues(learner, script):
    one = script(steps=3)
    learner.configure()
    learner.round(1, theirs=zeros())
    done, _ = learner.round(2)
    one.ended()
    assert (done.kind, str(done.message)) == ("script", "the training script has ended")
    assert learner.ask(Snapshot())[1].tolist() == [4] * 4
    assert learner.round(2)[0].kind == "script"
    two = script()
    learner.ask(AwaitScript())
    assert learner.round(2)[1].tolist() == [2] * 4
    learner.finish()
    two.ended()
    assert two.peer.round == 2


def test_a_script_with_another_model_is_told_which_tensors_differ(learner, script):
    one = script(steps=0)
    learner.configure()
    assert learner.round(1)[0].kind == "script"
    one.ended()
    two = script({"w": torch.ones(5), "v": torch.ones(1)})
    reasons, three = [], None

    def start_the_right_one(working):
        nonlocal three
        reasons.append(working.no_script)
        if three is None and "refused" in working.no_script:
            three = script()

    learner.between = start_the_right_one
    learner.ask(AwaitScript())
    two.ended()
    text = "w is [5] here and [4] in the run; v is [1] here and missing in the run"
    assert text in str(two.error)
    assert any(text in reason for reason in reasons)
    learner.finish()
    three.ended()


def test_a_restarted_learner_has_its_model_before_the_script_is_back(learner, script, folder):
    one = script(samples=70)
    learner.configure()
    learner.round(1, theirs=zeros())
    learner.ask(SaveCheckpoint())
    again = LearnerThread(folder)
    ready = again.configure(resume=True)
    assert (ready.round, ready.dimension, ready.samples) == (1, 4, 70)
    assert again.ask(Snapshot())[1].tolist() == [4] * 4
    reply, _ = again.ask(Export(str(folder / "model.safetensors")))
    assert reply.size_bytes > 0
    assert again.round(2)[0].kind == "script"
    learner.close()  # the script loses its learner and attaches to the new one
    again.ask(AwaitScript())
    assert again.round(2)[1].tolist() == [2] * 4
    again.finish()
    one.ended()
    again.close()


def test_a_script_that_attaches_after_the_end_is_finished_at_once(learner, script):
    one = script()
    learner.configure()
    learner.finish()
    one.ended()
    two = script()
    two.ended()
    assert (two.peer.finished, two.taken, two.model["w"].tolist()) == (True, 0, [10] * 4)


def test_without_a_daemon_the_error_says_how_to_start_one(folder):
    with pytest.raises(gossipd.NotRunning, match=r"control.sock.*gossipd start.*GOSSIPD_ALONE=1"):
        gossipd.attach({"w": zeros()}, data_dir=folder)


@pytest.mark.parametrize("how", ["argument", "variable"])
def test_alone_a_script_trains_without_a_daemon(folder, monkeypatch, how):
    monkeypatch.setenv("GOSSIPD_DATA_PART", "2/4")
    if how == "variable":
        monkeypatch.setenv("GOSSIPD_ALONE", "1")
    peer = gossipd.attach({"w": zeros()}, data_dir=folder, alone=how == "argument")
    assert not peer.step(loss=1.0)
    assert (peer.finished, peer.part, peer.parts) == (False, 1, 4)


@pytest.mark.parametrize(
    ("model", "reason"),
    [
        (nn.Linear(2, 2).requires_grad_(False), "no trainable tensors"),
        ({"n": torch.ones(2, dtype=torch.int64)}, "n is torch.int64"),
        ({}, "nothing to train"),
        ({"n": np.ones(2, int)}, "n is int64"),
    ],
)
def test_a_model_without_trainable_tensors_is_refused(folder, model, reason):
    with pytest.raises(gossipd.Refused, match=reason):
        gossipd.attach(model, data_dir=folder, alone=True)


def test_names_do_not_depend_on_wrappers(folder):
    assert compared_name("module._orig_mod.layer.0.weight") == "layer.0.weight"


def test_with_fragments_a_round_changes_one_part_of_the_weights(learner, script):
    weights = {"a": torch.full((3,), 10.0), "b": torch.full((3,), 10.0, dtype=torch.bfloat16)}
    one = script(weights)
    ready = learner.configure(fragments=2)
    assert (ready.dimension, ready.values) == (6, 3)
    _, sent = learner.round(1, theirs=torch.zeros(3))
    assert sent.tolist() == [8] * 3
    _, sent = learner.round(2, theirs=torch.zeros(3))
    assert sent.tolist() == [6] * 3
    assert learner.ask(Snapshot())[1].tolist() == [2] * 3 + [3] * 3
    assert learner.ask(Snapshot(fragment=2))[1].tolist() == [3] * 3
    learner.finish()
    one.ended()
    assert one.model["a"].tolist() + one.model["b"].tolist() == [2] * 3 + [3] * 3


def test_with_a_delay_and_fragments_the_change_of_the_part_is_added(learner, script):
    one = script({"w": torch.full((4,), 10.0)})
    learner.configure(local_steps=4, delay=2, fragments=2)
    learner.round(1, theirs=torch.zeros(2))  # 6 was sent, 3 came back
    _, sent = learner.round(2, theirs=torch.zeros(2))
    assert sent.tolist() == [2] * 2
    learner.finish()
    one.ended()
    assert one.model["w"].tolist() == [-1] * 2 + [1] * 2
