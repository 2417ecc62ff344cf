"""The drafted job for a table is trained as it is."""

import math
import random
from dataclasses import replace

import pytest
import torch

import gossipd
from gossipd_study.drafts.drafted_job import draft_job
from gossipd_study.results.comparison import candidates
from learner.data import dataset
from learner.errors import LearnerError
from learner.job.columns import OwnTable
from learner.job.reading import job_from_toml
from learner.job.settings import Partition
from learner.lab import build, run
from learner.model import checkpoint
from learner.session.files import meaning_of


def noisy(x, draw):
    return draw.random() < 1 / (1 + math.exp(-sum(x[:3])))


def ward(folder, rows, outcome=noisy, numbers=10):
    draw, lines = random.Random(1), [",".join([*"abcdefghij"[:numbers], "died"])]
    for _ in range(rows):
        x = [round(draw.gauss(0, 1), 2) for _ in range(numbers)]
        lines.append(",".join([*map(str, x), "yes" if outcome(x, draw) else "no"]))
    (folder / "ward.csv").write_text("\n".join(lines) + "\n")
    return f"csv:{folder / 'ward.csv'}"


def drafted(source, predict=("died",), **wishes):
    job = job_from_toml(draft_job(source, predict, "", OwnTable(), 4, **wishes), source="job.toml")
    return replace(
        job,
        data=replace(job.data, source=source),
        partition=Partition(parts=4),
        training=replace(job.training, evaluate_every=100),
    )


def test_a_small_noisy_table_is_not_learnt_by_heart(tmp_path):
    assert run(drafted(ward(tmp_path, 600))).test_loss < 0.58  # the true risks give about 0.5


def test_the_same_job_finds_a_clear_rule_that_is_not_linear(tmp_path):
    source = ward(tmp_path, 600, lambda x, _: x[0] * x[1] > 0, numbers=3)
    assert run(drafted(source)).accuracy > 0.9


@pytest.mark.parametrize(("owners", "topology"), [(20, "complete"), (100, "expander")])
def test_owners_of_tables_all_average_with_each_other_unless_they_are_many(
    tmp_path, owners, topology
):
    text = draft_job(ward(tmp_path, 100, numbers=3), ["died"], "", OwnTable(), owners)
    assert job_from_toml(text, source="job.toml").gossip.topology == topology


def test_an_exported_model_answers_as_the_trained_one(tmp_path):
    job = drafted(ward(tmp_path, 100, numbers=3))
    peers = build(job)
    peers.step()
    module = peers.peer_batches[0].trainer.module()
    checkpoint.export(tmp_path / "model", module, meaning_of(job, peers.dataset))
    x = peers.dataset.x_test
    assert torch.equal(gossipd.load(tmp_path / "model").network()(x), module(x))


def test_rows_give_a_private_job_its_penalty_and_length(tmp_path):
    training = drafted(ward(tmp_path, 50), rows=100_000).training
    assert (training.rows, training.local_steps, training.batch_size) == (80_000, 24, 256)
    with pytest.raises(LearnerError, match="--time is for tables"):
        drafted(f"folder:{tmp_path}", time="days")


def test_the_penalty_is_shared_by_the_predicted_columns(tmp_path):
    source = ward(tmp_path, 50)
    assert [drafted(source, names).optimizer.penalty for names in ("a", "ab")] == [160, 80]


def test_models_of_one_owner_do_not_use_the_rows_of_the_others(tmp_path):
    job = drafted(ward(tmp_path, 100, numbers=3), rows=100_000)
    own = dataset.load(job.data, "", "", job.seed)
    alone = [one.job for one in candidates.for_alone(job, own, 100)]
    assert [one.optimizer.penalty for one in alone] == [40, 10, 160, 0]
    assert {one.training.rows for one in alone} == {0}
    (home,) = candidates.for_home(job, own, 100)
    assert home.job.optimizer.penalty == 0
