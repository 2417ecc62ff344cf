import dataclasses
import errno
import math
import os
from pathlib import Path

import pytest
import safetensors.torch
import torch
from torch import nn

from learner import algorithms
from learner.data import dataset as data
from learner.data import partition
from learner.job.algorithms import TRAITS
from learner.job.plans import Turn
from learner.job.settings import (
    ALGORITHMS,
    Algorithm,
    Data,
    Model,
    Optimizer,
    Partition,
    Robust,
    Training,
)
from learner.learner import Learner
from learner.model import checkpoint
from learner.protocol import messages
from learner.session import pauses
from learner.training import assembly, gradients
from tests.learner.quadratics import play as run_stacked


def ask(learner, command, payload=b""):
    """The reply, and its payload as a float32 tensor."""
    reply, outgoing = learner.answer(command, bytearray(payload))
    has_values = outgoing and not isinstance(reply, messages.Configured)
    values = torch.frombuffer(bytearray(outgoing), dtype=torch.float32) if has_values else None
    return reply, values


def raw(tensor):
    return tensor.contiguous().numpy().tobytes()


def model_of(learner):
    return ask(learner, messages.Snapshot())[1]


def local(learner, round, restart=False):
    reply, sent = ask(learner, messages.RunLocal(round, restart))
    assert isinstance(reply, messages.LocalDone), reply
    return sent


def mix(learner, round, own_weight, weights, inbox):
    command = messages.Mix.of_whole(round, own_weight, tuple(weights))
    return ask(learner, command, raw(inbox))[0]


def with_algorithm(name, job, **options):
    return dataclasses.replace(job, algorithm=Algorithm(name, **options))


def run_rounds(learners, rounds):
    """Rounds on a complete graph with equal weights."""
    share = 1 / len(learners)
    for round in rounds:
        sent = [local(learner, round) for learner in learners]
        for i, learner in enumerate(learners):
            if sent[i] is None:  # async: the message follows the mixing, here with nobody
                mix(learner, round, 1.0, [], torch.empty(0))
                continue
            others = torch.stack(sent)[[j for j in range(len(sent)) if j != i]]
            reply = mix(learner, round, 1 - share * len(others), [share] * len(others), others)
            assert isinstance(reply, messages.Mixed), reply


def test_mixing_equals_w_times_x(ready, small_job):
    two = [ready(small_job, part) for part in (0, 1)]
    sent = torch.stack([local(learner, 1) for learner in two])
    w = torch.tensor([[0.75, 0.25], [0.25, 0.75]])
    for i, learner in enumerate(two):
        reply = mix(learner, 1, 0.75, [0.25], sent[1 - i][None])
        assert reply.round == 1
        assert reply.distance > 0
    torch.testing.assert_close(torch.stack([model_of(learner) for learner in two]), w @ sent)


def test_peers_start_from_the_same_model_and_train_together(ready, small_job):
    three = [ready(small_job, part) for part in range(3)]
    assert torch.equal(model_of(three[0]), model_of(three[2]))
    run_rounds(three, range(1, 31))
    seen = ask(three[0], messages.Evaluate())[0]
    assert (seen.round, seen.samples) == (30, 360)
    assert seen.accuracy > 0.85


def test_configured_describes_the_layout(configure, small_job):
    reply, _ = ask(Learner(), configure(small_job))
    assert (reply.dimension, reply.layout_text) == (650, "2 tensors, 650 values")
    assert (reply.round, reply.samples, reply.test_samples) == (0, 479, 360)
    assert (reply.exchanged, reply.values, reply.keeps_sum) == (("model",), 650, False)


LOCKSTEP = [name for name in ALGORITHMS if TRAITS[name].sync]


@pytest.mark.parametrize(
    ("name", "exchanged", "values", "keeps_sum"),
    [
        ("dpsgd", ("model",), 650, False),
        ("gt", ("model", "tracker"), 1300, True),
        ("sgp", ("model", "mass"), 651, True),
        ("gossip-learning", ("model", "age"), 651, False),
    ],
)
def test_configured_describes_the_message(configure, small_job, name, exchanged, values, keeps_sum):
    reply, _ = ask(Learner(), configure(with_algorithm(name, small_job)))
    assert (reply.exchanged, reply.values, reply.keeps_sum) == (exchanged, values, keeps_sum)
    assert reply.dimension == 650


def with_pauses(learner, monkeypatch, *commands):
    """Make the learner pause between all batches. At the n-th pause it gets the n-th of `commands`.
    Returns a list that will contain its Working messages and its replies."""
    monkeypatch.setattr(pauses, "PAUSE_EVERY_S", 0.0)
    sent, waiting = [], list(commands)

    def pause(working):
        sent.append(working)
        if waiting:
            sent.append(ask(learner, waiting.pop(0))[0])

    learner.pause = pause
    return sent


def test_long_work_pauses_between_batches_for_commands_in_looks(ready, small_job, monkeypatch):
    job = dataclasses.replace(small_job, training=Training(local_steps=4))
    learner, twin = ready(job), ready(job)
    replies = with_pauses(
        learner, monkeypatch, messages.Snapshot(), messages.Evaluate(), messages.Import("x")
    )
    assert torch.equal(local(learner, 1), local(twin, 1))
    kinds = [type(reply) for reply in replies]
    working = [reply for reply in replies if isinstance(reply, messages.Working)]
    assert working == [messages.Working(1, done, 4) for done in range(4)]
    assert kinds[1::2][:2] == [messages.SnapshotTaken, messages.Evaluated]
    assert (replies[5].kind, "in the middle of a round" in replies[5].message.text) == (
        "job",
        True,
    )


@pytest.mark.parametrize("name", ["dpsgd", "qg-dsgdm", "noloco", "gt"])
def test_a_round_saved_in_the_middle_is_continued(ready, configure, small_job, monkeypatch, name):
    job = dataclasses.replace(
        with_algorithm(name, small_job), training=Training(local_steps=6, batch_size=16)
    )
    straight = ready(job)
    looks = [messages.Evaluate()] * 4 + [messages.SaveCheckpoint()]
    replies = with_pauses(straight, monkeypatch, *looks)
    sent = local(straight, 1)
    if name == "gt":  # whose local work is done after mixing
        assert isinstance(mix(straight, 1, 1.0, [], sent[None][:0]), messages.Mixed)
    saved = [reply for reply in replies if isinstance(reply, messages.CheckpointSaved)]
    assert [reply.round for reply in saved] == [0]
    resumed = Learner()
    assert ask(resumed, configure(job, resume=True))[0].round == 0
    done, again = ask(resumed, messages.RunLocal(1))
    assert (done.steps, done.round) == (0 if name == "gt" else 2, 1)
    if name == "dpsgd":
        assert torch.equal(again, sent)


def test_a_joining_peer_has_the_learning_rate_of_its_round(ready, small_job):
    falling = Optimizer(lr=0.1, schedule="linear")
    job = dataclasses.replace(small_job, optimizer=falling, training=Training(rounds=10))
    newcomer = ready(job)
    ask(newcomer, messages.Bootstrap(8, (1.0,)), raw(model_of(newcomer)))
    local(newcomer, 9)
    assert newcomer._session._trainer.lr == pytest.approx(0.1 * (1 - 9 / 10))


@pytest.mark.quick
def test_a_resumed_peer_is_bit_identical_to_an_uninterrupted_one(ready, configure, small_job):
    job = dataclasses.replace(small_job, model=Model("cnn", {"channels": [2, 2], "dropout": 0.5}))
    straight = ready(job)
    no_messages = torch.empty(0, 1)
    for round in range(1, 4):
        local(straight, round)
        mix(straight, round, 1.0, [], no_messages)
    assert ask(straight, messages.SaveCheckpoint())[0].round == 3
    resumed = Learner()
    assert ask(resumed, configure(job, resume=True))[0].round == 3
    for round in range(4, 6):
        assert torch.equal(local(straight, round), local(resumed, round))
        mix(straight, round, 1.0, [], no_messages)
        mix(resumed, round, 1.0, [], no_messages)
    assert torch.equal(model_of(straight), model_of(resumed))


def test_a_checkpoint_of_another_layout_is_refused(ready, configure, small_job, monkeypatch):
    ask(ready(small_job), messages.SaveCheckpoint())
    load = checkpoint.load_newest

    def changed(directory, into):
        found, warnings = load(directory, into)
        metadata = dataclasses.replace(found.metadata, layout="0" * 16)
        return dataclasses.replace(found, metadata=metadata), warnings

    monkeypatch.setattr(checkpoint, "load_newest", changed)
    reply, _ = ask(Learner(), configure(small_job, resume=True))
    assert (reply.kind, "move the checkpoints away" in str(reply.message)) == ("checkpoint", True)


def test_on_a_full_disk_the_checkpoint_fails_and_training_continues(ready, small_job, monkeypatch):
    learner = ready(small_job)

    def full(*arguments):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(os, "fsync", full)
    reply, _ = ask(learner, messages.SaveCheckpoint())
    assert (reply.kind, "no space left" in str(reply.message)) == ("disk", True)
    local(learner, 1)


@pytest.mark.quick
def test_bootstrap_starts_from_the_weighted_average_at_its_round(ready, small_job):
    donors = [ready(small_job, part) for part in (0, 1)]
    models = torch.stack([local(learner, 1) for learner in donors])
    joiner = ready(small_job, 2)
    local(joiner, 1)
    reply, _ = ask(joiner, messages.Bootstrap(17, (3.0, 1.0)), raw(models))
    assert (reply.round, ask(joiner, messages.Snapshot())[0].round) == (17, 17)
    torch.testing.assert_close(model_of(joiner), 0.75 * models[0] + 0.25 * models[1])
    assert reply.accuracy == ask(joiner, messages.Evaluate())[0].accuracy
    assert mix(joiner, 1, 1.0, [], torch.empty(0, 1)).kind == "job"


@pytest.mark.quick
@pytest.mark.parametrize("algorithm", ["scaffold", "dpsgd"])
def test_a_donor_leaves_out_the_steps_that_it_has_not_mixed_yet(ready, small_job, algorithm):
    donor = ready(with_algorithm(algorithm, small_job))
    before = model_of(donor)
    sent = local(donor, 1)
    assert torch.equal(model_of(donor), before)
    mix(donor, 1, 1.0, [], torch.empty(0, len(sent)))
    assert not torch.equal(model_of(donor), before)


@pytest.mark.quick
def test_a_donor_gives_its_merged_model_although_it_has_not_mixed_its_round(ready, small_job):
    donor = ready(with_algorithm("scaffold", small_job))
    local(donor, 1)
    offered = ask(donor, messages.OfferMerge(1))[1]
    ask(donor, messages.Merge(1, 0.5, (0.5,), senders=("b",)), raw(3 * offered))
    torch.testing.assert_close(model_of(donor), 2 * offered[: len(model_of(donor))])


@pytest.mark.quick
def test_a_checkpoints_joint_model_ends_with_the_first_plain_round(ready, configure, small_job):
    job = with_algorithm("dpsgd", small_job)
    planned = ready(job)
    ask(planned, messages.RunLocal(1, turn=Turn()))
    ask(planned, messages.SaveCheckpoint())
    donor = Learner()
    ask(donor, configure(job, resume=True))
    assert "start" in donor._session._algorithm.memory
    run_rounds([donor], [1])
    assert "start" not in donor._session._algorithm.memory
    mixed = model_of(donor)
    local(donor, 2)
    assert torch.equal(model_of(donor), mixed)


@pytest.mark.quick
def test_a_users_algorithm_may_keep_anything_under_the_name_start(ready, small_job):
    donor = ready(with_algorithm("dpsgd", small_job))
    algorithm = donor._session._algorithm
    algorithm.__class__ = type("Own", (type(algorithm),), {"__module__": "own"})
    algorithm.memory = {"start": torch.zeros(1, 1)}
    before = model_of(donor)
    local(donor, 1)
    assert torch.equal(model_of(donor), before)
    mix(donor, 1, 1.0, [], torch.empty(0))
    assert "start" in algorithm.memory


@pytest.mark.parametrize(
    ("weights", "poison", "kind"),
    [
        ((1.0, 0.0), False, "job"),
        ((1.0, float("nan")), False, "job"),
        ((1.0,), False, "layout"),
        ((1.0, 1.0), True, "layout"),
    ],
)
def test_an_invalid_bootstrap_changes_nothing(ready, small_job, weights, poison, kind):
    learner = ready(small_job)
    before = model_of(learner)
    models = torch.stack([before + 1, before + 2])
    if poison:
        models[:, 3] = float("inf")
    reply, _ = ask(learner, messages.Bootstrap(5, weights), raw(models))
    assert reply.kind == kind
    assert ("all 2 models" in str(reply.message)) is poison
    assert ask(learner, messages.Snapshot())[0].round == 0
    assert torch.equal(model_of(learner), before)


def test_a_model_with_nan_is_left_out_of_the_average(ready, small_job):
    learner = ready(small_job)
    before = model_of(learner)
    models = torch.stack([before + 1, before + 2, before + 4])
    models[1, 3] = float("nan")
    assert isinstance(
        ask(learner, messages.Bootstrap(5, (1.0, 5.0, 3.0)), raw(models))[0], messages.Bootstrapped
    )
    torch.testing.assert_close(model_of(learner), before + 1 / 4 + 4 * 3 / 4)


def test_a_bootstrap_without_models_is_refused(ready, small_job):
    assert ask(ready(small_job), messages.Bootstrap(5, ()))[0].kind == "job"


def test_a_mix_of_the_wrong_length_is_refused_and_can_be_repeated(ready, small_job):
    learner = ready(small_job)
    sent = local(learner, 1)
    assert mix(learner, 1, 0.5, [0.5], sent[None, :-1]).kind == "layout"
    assert torch.equal(learner._session._trainer.x[0], sent)
    assert isinstance(mix(learner, 1, 0.5, [0.5], sent[None]), messages.Mixed)


def test_a_message_with_nan_is_ignored_and_its_weight_added_to_the_own(ready, small_job, caplog):
    learner = ready(small_job)
    sent = local(learner, 1)
    inbox = torch.stack([sent + 1, torch.full_like(sent, float("nan"))])
    assert isinstance(mix(learner, 1, 0.5, [0.25, 0.25], inbox), messages.Mixed)
    torch.testing.assert_close(model_of(learner), 0.75 * sent + 0.25 * (sent + 1))
    assert "1 of 2 vectors hold NaN" in caplog.text


def test_a_round_is_mixed_only_after_its_local_work_and_once(ready, small_job):
    learner = ready(small_job)
    no_messages = torch.empty(0, 1)
    assert mix(learner, 1, 1.0, [], no_messages).kind == "job"
    local(learner, 1)
    assert mix(learner, 2, 1.0, [], no_messages).kind == "job"
    assert isinstance(mix(learner, 1, 1.0, [], no_messages), messages.Mixed)
    assert mix(learner, 1, 1.0, [], no_messages).kind == "job"


def test_diverging_local_work_fails_and_does_not_change_the_model(ready, small_job):
    wild = Optimizer(lr=1000, weight_decay=10)
    steps = Training(local_steps=60)
    learner = ready(dataclasses.replace(small_job, optimizer=wild, training=steps))
    before = model_of(learner)
    reply, _ = ask(learner, messages.RunLocal(1))
    assert (reply.kind, "lower the learning rate" in str(reply.message)) == ("model", True)
    assert torch.equal(model_of(learner), before)


def test_a_bootstrap_is_undone_if_the_evaluation_fails(ready, small_job, monkeypatch, caplog):
    learner = ready(small_job)
    before = model_of(learner)
    with monkeypatch.context() as patch:
        patch.setattr(gradients, "evaluate", None)
        reply, _ = ask(learner, messages.Bootstrap(3, (1.0,)), raw(before + 1))
    assert (reply.kind, "Traceback" in str(reply.message)) == ("bug", False)
    assert "Traceback" in caplog.text
    assert torch.equal(model_of(learner), before)


@pytest.mark.parametrize(
    "command",
    [
        messages.RunLocal(1),
        messages.Snapshot(),
        messages.Evaluate(),
        messages.SaveCheckpoint(),
        messages.Export("x"),
    ],
)
def test_other_commands_before_configure_fail(command):
    reply, _ = ask(Learner(), command)
    assert (reply.kind, "before Configure" in str(reply.message)) == ("job", True)


def test_a_reply_is_not_a_command(ready, small_job):
    assert ask(ready(small_job), messages.SnapshotTaken(3))[0].kind == "job"


@pytest.mark.parametrize(
    ("changes", "kind", "message"),
    [
        ({"job": '{"sead": 1}'}, "job", "did you mean 'seed'"),
        ({"source": "cifar"}, "data", "no data source"),
        ({"source": "npz:/nowhere.npz"}, "data", "no such file"),
        ({"part": 3}, "job", "from 0 to 2"),
    ],
)
def test_an_invalid_configure_fails_and_keeps_the_previous_session(
    ready, configure, small_job, changes, kind, message
):
    learner = ready(small_job)
    local(learner, 1)
    before = model_of(learner)
    reply, _ = ask(learner, dataclasses.replace(configure(small_job), **changes))
    assert (reply.kind, message in str(reply.message)) == (kind, True)
    assert torch.equal(model_of(learner), before)


def test_export_writes_a_file_that_safetensors_reads(ready, small_job, tmp_path):
    path = tmp_path / "model.safetensors"
    reply, _ = ask(ready(small_job), messages.Export(str(path)))
    assert reply.size_bytes == path.stat().st_size
    assert sum(t.numel() for t in safetensors.torch.load_file(path).values()) == 650


# A model from a file.


def exported(learner, path):
    ask(learner, messages.Export(str(path)))
    return path


def with_tensors(path, **changes):
    tensors = safetensors.torch.load(path.read_bytes())  # Windows cannot replace a mapped file
    safetensors.torch.save_file({**tensors, **changes}, path)


@pytest.mark.parametrize("name", ALGORITHMS)
def test_an_import_equals_a_bootstrap_from_the_same_model(ready, small_job, tmp_path, name):
    mode = "sync" if TRAITS[name].sync else "async"
    job = dataclasses.replace(
        with_algorithm(name, small_job), training=dataclasses.replace(small_job.training, mode=mode)
    )
    donor, importer, newcomer = ready(job, 0), ready(job, 1), ready(job, 1)
    for learner in (donor, importer, newcomer):
        run_rounds([learner], range(1, 4))
    path = exported(donor, tmp_path / "model.safetensors")
    imported, _ = ask(importer, messages.Import(str(path)))
    started, _ = ask(newcomer, messages.Bootstrap(3, (1.0,)), raw(model_of(donor)))
    assert imported == messages.Imported(str(path), 3, 3, started.accuracy, started.test_loss)
    assert torch.equal(model_of(importer), model_of(donor))
    # All earlier state is reset, momentum and trackers included: both continue identically.
    for learner in (importer, newcomer):
        run_rounds([learner], range(4, 6))
    assert torch.equal(model_of(importer), model_of(newcomer))


def test_an_import_drops_the_local_work_of_the_current_round(ready, small_job, tmp_path):
    learner = ready(small_job)
    path = exported(learner, tmp_path / "model.safetensors")
    local(learner, 1)
    ask(learner, messages.Import(str(path)))
    assert isinstance(mix(learner, 1, 1.0, [], torch.empty(0)), messages.Failed)


@pytest.mark.parametrize(
    ("change", "kind"),
    [
        ({"1.bias": torch.full((10,), float("nan"))}, "model"),
        ({"1.bias": torch.zeros(11)}, "layout"),
        ({"other": torch.zeros(1)}, "layout"),
    ],
)
def test_an_import_of_another_model_changes_nothing(ready, small_job, tmp_path, change, kind):
    learner, twin = ready(small_job), ready(small_job)
    path = exported(ready(small_job, 2), tmp_path / "model.safetensors")
    with_tensors(path, **change)
    for one in (learner, twin):
        run_rounds([one], range(1, 3))
    reply, _ = ask(learner, messages.Import(str(path)))
    assert (type(reply), reply.kind) == (messages.Failed, kind)
    for one in (learner, twin):
        run_rounds([one], range(3, 5))
    assert torch.equal(model_of(learner), model_of(twin))


@pytest.mark.parametrize("buffers", ["average", "keep"])
def test_all_buffers_are_imported(ready, small_job, tmp_path, buffers):
    job = dataclasses.replace(
        small_job, model=Model("torchvision:mnasnet0_5", buffers=buffers), partition=Partition()
    )
    donor, importer = ready(job), ready(job)
    path = exported(donor, tmp_path / "model.safetensors")
    tensors = safetensors.torch.load_file(path)
    changed = {
        name: tensor + 1
        for name, tensor in tensors.items()
        if name.endswith(("running_mean", "num_batches_tracked"))
    }
    assert len({tensor.dtype for tensor in changed.values()}) == 2
    with_tensors(path, **changed)
    reply, _ = ask(importer, messages.Import(str(path)))
    assert isinstance(reply, messages.Imported)
    again = safetensors.torch.load_file(exported(importer, tmp_path / "again"))
    assert all(torch.equal(again[name], tensor) for name, tensor in changed.items())


def test_a_failed_import_does_not_change_buffers(ready, small_job, tmp_path, monkeypatch):
    job = dataclasses.replace(
        small_job, model=Model("torchvision:mnasnet0_5", buffers="keep"), partition=Partition()
    )
    learner = ready(job)
    path = exported(learner, tmp_path / "model.safetensors")
    before = safetensors.torch.load_file(path)
    with_tensors(path, **{name: tensor + 1 for name, tensor in before.items()})

    def broken(*_):
        raise MemoryError

    with monkeypatch.context() as patch:
        patch.setattr(gradients.OneModule, "evaluate", broken)
        assert isinstance(ask(learner, messages.Import(str(path)))[0], messages.Failed)
    after = safetensors.torch.load_file(exported(learner, tmp_path / "after"))
    assert all(torch.equal(after[name], tensor) for name, tensor in before.items())


def test_buffers_that_are_kept_are_not_exchanged(configure, small_job):
    job = dataclasses.replace(
        small_job, model=Model("torchvision:mnasnet0_5", buffers="keep"), partition=Partition()
    )
    kept, _ = ask(Learner(), configure(job))
    job = dataclasses.replace(job, model=Model("torchvision:mnasnet0_5"))
    averaged, _ = ask(Learner(), configure(job))
    assert averaged.dimension > kept.dimension
    assert averaged.layout != kept.layout


# Algorithms.


@pytest.mark.parametrize("name", [name for name in LOCKSTEP if name != "scaffold"])
def test_learners_equal_the_laboratory(ready, small_job, name):
    """Without a wire format. scaffold always has one: see
    `tests.daemon.test_lab_equals_network`."""
    job = with_algorithm(name, small_job)
    dataset = data.load(job.data, "", "", job.seed)
    parts = partition.split(dataset.y_train, job.partition, job.seed)
    (trainer,) = assembly.many_peers(job, dataset, parts)
    laboratory = algorithms.build(trainer, job)
    learners = [ready(job, part) for part in range(3)]
    w = torch.tensor([[0.5, 0.25, 0.25], [0.25, 0.75, 0.0], [0.25, 0.0, 0.75]]).double()
    for round in range(1, 5):
        run_stacked(laboratory, w, [round])
        sent = [local(learner, round) for learner in learners]
        for i, learner in enumerate(learners):
            others = [j for j in range(3) if j != i and w[i, j] > 0]
            inbox = torch.stack([sent[j] for j in others])
            row = [float(w[i, j]) for j in others]
            assert isinstance(mix(learner, round, float(w[i, i]), row, inbox), messages.Mixed)
    models = torch.stack([model_of(learner) for learner in learners])
    torch.testing.assert_close(models, laboratory.x, rtol=1e-5, atol=1e-6)


@pytest.mark.parametrize("between", [False, True])
@pytest.mark.parametrize("name", LOCKSTEP)
def test_a_resumed_algorithm_has_its_state(ready, configure, small_job, name, between):
    """A checkpoint is usually saved between rounds, but possibly before the mixing."""
    straight, twin = (
        ready(with_algorithm(name, small_job)),
        ready(with_algorithm(name, small_job), part=1),
    )
    run_rounds([straight, twin], range(1, 4))
    if between:
        local(straight, 4)
    saved, _ = ask(straight, messages.SaveCheckpoint())
    assert isinstance(saved, messages.CheckpointSaved), saved
    resumed = Learner()
    assert ask(resumed, configure(with_algorithm(name, small_job), resume=True))[0].round == 3
    # A snapshot may leave out the steps that are not mixed yet.
    assert torch.equal(resumed._session._trainer.x, straight._session._trainer.x)
    for learner in (straight, resumed):
        sent = local(learner, 4)
        assert isinstance(mix(learner, 4, 0.5, [0.5], sent[None]), messages.Mixed)
    assert torch.equal(model_of(resumed), model_of(straight))
    assert torch.equal(*(local(learner, 5).view(torch.int32) for learner in (resumed, straight)))


def test_a_restart_resets_the_trackers_only(ready, small_job):
    learner = ready(with_algorithm("gt", small_job))
    run_rounds([learner], range(1, 4))
    model = model_of(learner)
    with_tracker = local(learner, 4)
    assert with_tracker[650:].any()
    restarted = local(learner, 4, restart=True)
    assert torch.equal(restarted[:650], model)
    assert not restarted[650:].any()


def test_a_restart_changes_nothing_for_algorithms_without_keeps_sum(ready, small_job):
    one, other = ready(small_job), ready(small_job)
    run_rounds([one], range(1, 3))
    run_rounds([other], range(1, 3))
    assert torch.equal(local(one, 3, restart=True), local(other, 3))


def test_a_failed_mix_changes_nothing_and_can_be_repeated(ready, small_job, monkeypatch, caplog):
    learner, twin = (ready(with_algorithm("gtadam", small_job)) for _ in range(2))
    run_rounds([learner], range(1, 4))
    run_rounds([twin], range(1, 4))
    sent = local(learner, 4)
    local(twin, 4)
    with monkeypatch.context() as patch:
        patch.setattr(learner._session._trainer, "check", None)
        assert mix(learner, 4, 0.5, [0.5], sent[None]).kind == "bug"
    again, once = (mix(peer, 4, 0.5, [0.5], sent[None]) for peer in (learner, twin))
    assert again.loss == once.loss
    assert torch.equal(local(learner, 5), local(twin, 5))
    assert "Traceback" in caplog.text


@pytest.mark.parametrize(
    ("name", "local_steps", "mixed_loss"),
    [("dpsgd", 2, False), ("dgd-classic", 2, False), ("dgd", 0, True), ("consensus", 0, False)],
)
def test_the_loss_is_in_the_reply_to_the_command_that_trained(
    ready, small_job, name, local_steps, mixed_loss
):
    learner = ready(with_algorithm(name, small_job))
    done, sent = ask(learner, messages.RunLocal(1))
    mixed = mix(learner, 1, 0.5, [0.5], sent[None])
    assert done.steps == local_steps
    assert (done.loss is not None) is bool(local_steps)
    assert (mixed.loss is not None) is mixed_loss


def test_the_change_of_a_round_is_relative_to_the_previous_model(ready, small_job):
    training = dataclasses.replace(small_job.training, converged_change=0.01)
    learner = ready(dataclasses.replace(small_job, training=training))
    replies, models = [], []
    for round in range(1, 4):
        sent = local(learner, round)
        replies.append(mix(learner, round, 1.0, [], sent[None][:0]))
        models.append(model_of(learner))
    assert replies[0].change is None
    for number in (1, 2):
        before, after = models[number - 1 : number + 1]
        expected = float((after - before).norm() / before.norm())
        assert replies[number].change == pytest.approx(expected, rel=1e-5)


def test_the_change_is_none_unless_the_job_needs_it(ready, small_job):
    learner = ready(small_job)
    for round in (1, 2):
        sent = local(learner, round)
        assert mix(learner, round, 1.0, [], sent[None][:0]).change is None


def test_gossip_learning_weights_models_by_age(ready, small_job):
    learner = ready(with_algorithm("gossip-learning", small_job))
    sent = local(learner, 1)
    other = torch.cat([sent[:-1] + 1, torch.tensor([6.0])])  # three times as old
    mix(learner, 1, 0.5, [0.5], other[None])
    torch.testing.assert_close(model_of(learner), sent[:-1] + 0.75)
    assert local(learner, 2)[-1] == 6 + 2


def test_push_sum_divides_by_the_mass(ready, small_job):
    learner = ready(with_algorithm("sgp", small_job))
    sent = local(learner, 1)
    assert sent[-1] == 1
    other = torch.cat([sent[:-1] + 1, torch.tensor([3.0])])
    reply = mix(learner, 1, 0.5, [0.5], other[None])
    torch.testing.assert_close(model_of(learner), (2 * sent[:-1] + 1) / (1 + 3))
    assert reply.distance > 0


def test_consensus_on_values(ready, small_job):
    start = [2.0, 7.0, 6.0]
    job = dataclasses.replace(
        with_algorithm("consensus", small_job),
        model=Model("values", {"start": start}),
        data=Data("none"),
    )
    three = [ready(job, part) for part in range(3)]
    assert [model_of(learner).tolist() for learner in three] == [[2], [7], [6]]
    run_rounds(three, range(1, 3))
    assert [model_of(learner).tolist() for learner in three] == [[pytest.approx(5)]] * 3
    done, sent = ask(three[0], messages.RunLocal(3))
    assert isinstance(done, messages.LocalDone), done
    assert done.loss is None
    assert isinstance(mix(three[0], 3, 1.0, [], sent[None][:0]), messages.Mixed)
    assert ask(three[0], messages.Evaluate())[0].accuracy is None
    values = torch.tensor([[4.0]])
    assert ask(three[0], messages.Bootstrap(5, (1.0,)), raw(values))[0].accuracy is None
    assert model_of(three[0]).tolist() == [4]


@pytest.mark.quick
def test_bootstrap_resets_the_algorithm(ready, small_job):
    learner = ready(with_algorithm("gt", small_job))
    run_rounds([learner], range(1, 4))
    ask(learner, messages.Bootstrap(9, (1.0,)), raw(model_of(learner)[None]))
    assert not local(learner, 10)[650:].any()


def test_push_sum_weights_need_not_sum_to_one(ready, small_job):
    learner = ready(with_algorithm("sgp", small_job))
    sent = local(learner, 1)
    others = torch.stack([sent + 2, sent + 4])
    others[:, -1] = 1
    assert isinstance(mix(learner, 1, 0.5, [0.75, 0.25], others), messages.Mixed)
    expected = (0.5 * sent + 0.75 * others[0] + 0.25 * others[1])[:-1] / 1.5
    torch.testing.assert_close(model_of(learner), expected)
    assert float(local(learner, 2)[-1]) == 1.5


def test_with_push_sum_the_weight_of_a_message_with_nan_is_lost(ready, small_job):
    learner = ready(with_algorithm("sgp", small_job))
    sent = local(learner, 1)
    poison = torch.full_like(sent, float("nan"))
    assert isinstance(mix(learner, 1, 0.5, [0.5], poison[None]), messages.Mixed)
    torch.testing.assert_close(model_of(learner), sent[:-1])
    assert float(local(learner, 2)[-1]) == 0.5


# Robust mixing and attackers.


def robust(job, liars=1, rule="nna", **how):
    return dataclasses.replace(job, robust=Robust(liars, rule, **how))


def steps_from(sent, *distances):
    """Messages at these distances, all in one direction."""
    return torch.stack([sent + distance for distance in distances])


@pytest.mark.parametrize("poison", [float("nan"), float("inf")])
def test_a_robust_mix_reports_rejected_messages_and_zero_weights(ready, small_job, poison, caplog):
    learner = ready(robust(small_job))
    sent = local(learner, 1)
    inbox = steps_from(sent, 0.1, 100.0, 0.0, 0.3)
    inbox[2, 7] = poison
    reply = mix(learner, 1, 0.3, [0.1, 0.2, 0.3, 0.1], inbox)
    assert tuple(reply.weights.values()) == (0.1, 0.0, 0.0, 0.1)
    assert reply.rejected == ("2",)
    assert "1 of 4 vectors hold NaN" in caplog.text
    torch.testing.assert_close(model_of(learner), sent + 0.01 + 0.03)


@pytest.mark.parametrize(
    ("rule", "weights", "moved"),
    [
        ("nna", (0.2, 0.2, 0.0, 0.2), 0.2 * (1 + 2 + 4)),
        ("monna", (0.25, 0.25, 0.0, 0.25), 0.25 * (1 + 2 + 4)),
        ("ios", (0.25, 0.25, 0.0, 0.25), 0.25 * (1 + 2 + 4)),
        # The third largest distance is 2.
        ("clipped-sum", (0.2, 0.2, 0.2 * 2 / 100, 0.2 * 2 / 4), 0.2 * (1 + 2 + 2 + 2)),
        ("median", None, 2.0),
        ("trimmed-mean", None, (1 + 2 + 4) / 3),
    ],
)
def test_a_learner_uses_the_jobs_rule(ready, small_job, rule, weights, moved):
    learner = ready(robust(small_job, rule=rule))
    sent = local(learner, 1)
    reply = mix(learner, 1, 0.2, [0.2] * 4, steps_from(sent, 1.0, 2.0, 100.0, 4.0))
    torch.testing.assert_close(model_of(learner), sent + moved, rtol=1e-4, atol=1e-4)
    assert reply.rejected == ()
    if weights is None:
        assert reply.weights is None
    else:
        assert (reply.weights and tuple(reply.weights.values())) == pytest.approx(weights, rel=1e-4)


def test_the_bound_of_balance_shrinks_with_the_rounds(ready, small_job):
    job = robust(small_job, rule="balance", gamma=1.0, kappa=10.0)
    training = dataclasses.replace(small_job.training, rounds=10)
    learner = ready(dataclasses.replace(job, training=training))
    for round, accepted in ((1, True), (2, False)):
        sent = local(learner, round)
        near = sent + 0.25 * sent.norm() / len(sent) ** 0.5  # e⁻¹ > 0.25 > e⁻²
        assert mix(learner, round, 0.5, [0.5], near[None]).weights == {"0": 0.5 * accepted}


def test_with_too_few_neighbours_a_robust_rule_keeps_the_own_model(ready, small_job):
    for rule in ("nna", "trimmed-mean", "ios"):
        learner = ready(robust(small_job, 2, rule))
        sent = local(learner, 1)
        reply = mix(learner, 1, 0.5, [0.25, 0.25], steps_from(sent, 1.0, 2.0))
        assert reply.weights == {"0": 0, "1": 0}
        assert torch.equal(model_of(learner), sent)
        sent = local(learner, 2)
        nan = torch.full((3, 650), float("nan"))
        reply = mix(learner, 2, 0.4, [0.2] * 3, nan)
        assert (reply.weights, reply.rejected) == (dict.fromkeys("012", 0), ("0", "1", "2"))
        assert torch.equal(model_of(learner), sent)


def test_without_liars_the_reported_weights_are_those_of_the_command(ready, small_job):
    learner = ready(small_job)
    sent = local(learner, 1)
    inbox = steps_from(sent, 1.0, 2.0, 3.0)
    inbox[1] = float("nan")
    reply = mix(learner, 1, 0.4, [0.1, 0.2, 0.3], inbox)
    assert (reply.weights, reply.rejected) == ({"0": 0.1, "1": 0, "2": 0.3}, ("1",))
    aged = ready(with_algorithm("gossip-learning", small_job))
    sent = local(aged, 1)
    other = torch.cat([sent[:-1] + 1, torch.tensor([6.0])])
    assert mix(aged, 1, 0.5, [0.5], other[None]).weights == pytest.approx({"0": 0.75})


def test_a_robust_bootstrap_ignores_the_claimed_weights(ready, small_job):
    learner = ready(robust(small_job))
    before = model_of(learner)
    models = steps_from(before, 1.0, 1000.0, 2.0, 6.0)
    reply, _ = ask(learner, messages.Bootstrap(17, (1.0, 1e9, 1.0, 2.0)), raw(models))
    assert reply.round == 17
    torch.testing.assert_close(model_of(learner), before + 4, rtol=1e-4, atol=1e-4)  # of 2 and 6
    assert mix(learner, 17, 1.0, [], models[:0]).kind == "job"


def test_a_robust_bootstrap_needs_more_models_than_twice_the_liars(ready, small_job):
    learner = ready(robust(small_job, 1, "median"))
    before = model_of(learner)
    models = steps_from(before, 1.0, 3.0, 2.0, 90.0)
    models[2, 0] = float("nan")

    def start_from(round, count):
        command = messages.Bootstrap(round, (0.5, 50.0, 100.0, 9.0)[:count])
        return ask(learner, command, raw(models[:count]))[0]

    for count in (1, 2):
        refusal = start_from(5, count)
        assert (refusal.kind, "TrMean" in str(refusal.message)) == ("job", True)
        assert torch.equal(model_of(learner), before)
    # The model with NaN counts as the one liar, so no other model is trimmed.
    assert start_from(6, 3).round == 6
    torch.testing.assert_close(model_of(learner), before + 2)  # of 1 and 3
    sound = steps_from(before, 1.0, 3.0, 90.0)
    ask(learner, messages.Bootstrap(7, (0.5, 50.0, 9.0)), raw(sound))
    torch.testing.assert_close(model_of(learner), before + 3)  # of 1, 3 and 90
    assert ask(learner, messages.Bootstrap(6, (1.0, 0.0)), raw(models[:2]))[0].kind == "job"


def test_with_rule_mean_a_bootstrap_uses_the_weights(ready, small_job):
    learner = ready(robust(small_job, 3, "mean"))
    before = model_of(learner)
    ask(learner, messages.Bootstrap(5, (1.0, 3.0)), raw(steps_from(before, 0.0, 4.0)))
    torch.testing.assert_close(model_of(learner), before + 3)


def messages_of(learner, round, *peers):
    """The true message and those for `peers`, float32 [1 + k, values]."""
    reply, sent = ask(learner, messages.RunLocal(round, lie_to=peers))
    assert isinstance(reply, messages.LocalDone), reply
    return sent.view(1 + len(peers), -1)


def test_an_attacker_trains_like_an_honest_peer_and_sends_forged_messages(ready, small_job):
    attacker = ready(small_job, lie="SignFlipping:scale=3", accomplices=("c",))
    twin = ready(small_job)
    sent = messages_of(attacker, 1, "a", "b", "c")
    assert torch.equal(sent[0], local(twin, 1))
    torch.testing.assert_close(sent[1:3], -3 * sent[:1].expand(2, -1))  # no messages received yet
    assert torch.equal(sent[3], sent[0])
    inbox = steps_from(sent[0], 1.0, 2.0, 60.0)
    command = messages.Mix.of_whole(1, 0.4, (0.2, 0.2, 0.2), ("a", "b", "c"))
    assert isinstance(ask(attacker, command, raw(inbox))[0], messages.Mixed)
    mix(twin, 1, 0.4, [0.2] * 3, inbox)
    assert torch.equal(model_of(attacker), model_of(twin))
    again = messages_of(attacker, 2, "a")
    assert torch.equal(again[0], local(twin, 2))
    honest = torch.stack([inbox[0], inbox[1], again[0]])  # not the accomplice's
    torch.testing.assert_close(again[1], -3 * honest.mean(0))
    assert messages_of(attacker, 3).shape == (1, 650)


def test_dissensus_sends_each_neighbour_another_message(ready, small_job):
    attacker = ready(small_job, lie="Dissensus:epsilon=1")
    first = messages_of(attacker, 1, "a", "b")
    inbox = steps_from(first[0], 1.0, 3.0)
    ask(attacker, messages.Mix.of_whole(1, 0.5, (0.25, 0.25), ("a", "b")), raw(inbox))
    forged = messages_of(attacker, 2, "b", "a")[1:]
    # With equal weights for the other neighbour and the attacker, no neighbour's model changes.
    torch.testing.assert_close(forged, torch.stack([inbox[1] + 2, inbox[0] - 2]))


def test_label_flipping_sends_the_true_result_of_flipped_labels(ready, small_job):
    attacker, twin = ready(small_job, lie="LabelFlipping"), ready(small_job)
    sent = messages_of(attacker, 1, "a", "b")
    assert torch.equal(sent[1], sent[0])
    assert torch.equal(sent[2], sent[0])
    assert not torch.equal(sent[0], local(twin, 1))
    dataset = data.load(small_job.data, "", "", small_job.seed)
    flipped = dataclasses.replace(dataset, y_train=9 - dataset.y_train)
    taught = algorithms.build(assembly.one_peer(small_job, flipped, 0), small_job)
    assert torch.equal(sent[0], taught.local(1)[0])


def test_an_honest_peer_sends_one_message(ready, small_job):
    sent = messages_of(ready(small_job), 1)
    assert sent.shape == (1, 650)


def test_an_unknown_attack_is_refused(configure, small_job):
    reply, _ = ask(Learner(), configure(small_job, lie="SignFliping"))
    assert (reply.kind, "did you mean 'SignFlipping'" in str(reply.message)) == ("job", True)


# Continuing earlier runs.


def normed(input_shape, classes):
    size = math.prod(input_shape)
    return nn.Sequential(nn.Flatten(), nn.Linear(size, 4), nn.BatchNorm1d(4), nn.Linear(4, classes))


def statistics(learner):
    """BatchNorm's running mean, which is not mixed in these jobs."""
    return learner._session._trainer.state()["gradients.kept.2.running_mean"]


def trained(ready, job, rounds, **changes):
    """A learner after this number of rounds without neighbours, and its checkpoint folder."""
    learner = ready(job, **changes)
    for round in range(1, rounds + 1):
        local(learner, round)
        mix(learner, round, 1.0, [], torch.empty(0, 1))
    saved, _ = ask(learner, messages.SaveCheckpoint())
    return learner, Path(saved.path).parent


def earlier(learner, folder, *, whole):
    return ((str(folder), learner._session._layout.digest, whole),)


def test_weights_and_unmixed_buffers_of_an_earlier_run_are_loaded(
    ready, configure, small_job, tmp_path
):
    job = dataclasses.replace(small_job, model=Model(f"{__name__}:normed", buffers="keep"))
    old, folder = trained(ready, job, 2)
    other = dataclasses.replace(job, seed=5)
    command = configure(
        other, resume=True, checkpoint_dir=str(tmp_path / "new"),
        earlier=earlier(old, folder, whole=False),
    )  # fmt: skip
    new = Learner()
    reply, _ = ask(new, command)
    assert (reply.round, reply.trained, reply.continues) == (0, 2, folder.name)
    assert torch.equal(model_of(new), model_of(old))
    assert statistics(new).equal(statistics(old))
    assert ask(new, messages.SaveCheckpoint())[0].round == 0
    again, _ = ask(Learner(), configure(other, resume=True, checkpoint_dir=str(tmp_path / "new")))
    assert (again.round, again.trained, again.continues) == (0, 2, "")


def test_a_checkpoint_can_be_imported(ready, small_job, tmp_path):
    job = dataclasses.replace(small_job, model=Model(f"{__name__}:normed", buffers="keep"))
    old, folder = trained(ready, job, 3)
    new = ready(dataclasses.replace(job, seed=5), part=1)
    (path,) = folder.iterdir()
    reply, _ = ask(new, messages.Import(str(path)))
    assert (reply.round, reply.trained) == (0, 3)
    assert torch.equal(model_of(new), model_of(old))
    assert statistics(new).equal(statistics(old))


def test_a_checkpoint_of_another_model_is_not_imported(ready, small_job):
    _, folder = trained(ready, small_job, 1)
    new = ready(dataclasses.replace(small_job, model=Model("mlp")), part=1)
    (path,) = folder.iterdir()
    reply, _ = ask(new, messages.Import(str(path)))
    assert reply.kind == "layout"
    assert "submit the job that the checkpoint is of" in str(reply.message)
