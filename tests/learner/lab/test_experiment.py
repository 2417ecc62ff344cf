"""Experiment files, the grid, seeds, workers and the table."""

import math

import pytest
import torch

from learner.errors import LearnerError
from learner.lab.conditions import Conditions
from learner.lab.experiment import Experiment, load, outcomes, run_spec, specs, table
from learner.lab.federated import Federation
from learner.lab.run import Figures, Outcome
from learner.schema import SchemaError

FILE = """
name = "ring"
seeds = [1, 2]
kinds = ["gossip", "local"]
best_of = ["optimizer.lr"]
[job]
algorithm = "gt"
[job.partition]
parts = 3
[grid]
"gossip.topology" = ["ring", "complete"]
"optimizer.lr" = [0.01, 0.03]
[conditions]
miss = 0.1
joins = [[5, 2]]
absent = [2]
slow = [0]
slow_rounds = 2.5
[federation]
share = 0.5
"""


@pytest.fixture
def write(tmp_path):
    """Write a file: write(text, name). Returns its path."""

    def make(text, name="experiment.toml"):
        path = tmp_path / name
        path.write_text(text)
        return path

    return make


@pytest.fixture
def make_experiment(make_table):
    """A small experiment: make_experiment(seeds=(1, 2), …)."""

    def make(**changes):
        return Experiment(**{"job": make_table(), **changes})

    return make


def ended(spec, accuracies, *, error="", distance=0.1, sent=4):
    figures = Figures(4, [0], accuracies, [0.5], [0.4], distance)
    return spec, Outcome(spec.job, spec.kind, [figures], None, 2.0, sent, error)


def test_all_settings_of_a_file_are_read(write):
    experiment = load(write(FILE))
    assert (experiment.name, experiment.seeds) == ("ring", (1, 2))
    assert experiment.conditions == Conditions(
        miss=0.1, absent=(2,), joins=((5, 2),), slow=(0,), slow_rounds=2.5
    )
    assert experiment.federation == Federation(share=0.5)
    todo = specs(experiment, data_dir="/data")
    assert len(todo) == 2 * 2 * 2 * 2
    first, second = todo[:2]
    assert first.point == {"gossip.topology": "ring", "optimizer.lr": 0.01}
    assert (first.kind, first.job.seed, second.job.seed) == ("gossip", 1, 2)
    assert (first.job.algorithm.name, first.job.partition.parts) == ("gt", 3)
    assert (first.job.gossip.topology, first.job.optimizer.lr) == ("ring", 0.01)
    assert (first.conditions, first.data_dir) == (experiment.conditions, "/data")
    labels = [spec.label for spec in todo[::2]]
    assert labels[:4] == ["ring, 0.01", "ring, 0.01, local", "ring, 0.03", "ring, 0.03, local"]


def test_the_table_job_overrides_the_job_file(write):
    write('seed = 7\nalgorithm = "gt"\n[optimizer]\nlr = 0.5\nmomentum = 0.0\n', "job.toml")
    experiment = load(write('job_file = "job.toml"\n[job.optimizer]\nlr = 0.25\n'))
    (spec,) = specs(experiment)
    assert (spec.job.algorithm.name, spec.job.seed) == ("gt", 7)
    assert (spec.job.optimizer.lr, spec.job.optimizer.momentum) == (0.25, 0)
    assert spec.label == "gossip"


@pytest.mark.parametrize(
    ("text", "complaints"),
    [
        ("seeds = 1\nsedes = [1]", ["seeds: must be a list", "sedes: unknown key (did you mean"]),
        ('kinds = ["gosip"]', ["kinds: 'gosip' is not a kind (known: gossip, local"]),
        ('best_of = ["optimizer.lr"]', ["best_of: 'optimizer.lr' is not in the grid"]),
        ('[grid]\n"optimizer.lr" = 0.1', ["grid.optimizer.lr: must be a list of values"]),
        ("[grid]\nseed = [1, 2]", ["grid.seed: is not possible (write seeds = [1, 2, 3])"]),
        ("[conditions]\nmiss = 2", ["conditions.miss: must be at most 1"]),
        ("[federation]\nthreshold = 0", ["federation.threshold: must be at least 1"]),
        ("seeds = [", ["is not valid TOML"]),
        ('job_file = "broken.toml"', ["broken.toml: is not valid TOML"]),
        ("job_file = 3", ["job_file: must be a string"]),
        ('job = 3\njob_file = "job.toml"', ["job: must be a table"]),
    ],
)
def test_mistakes_in_a_file_are_reported(write, text, complaints):
    write("seed = = 1", "broken.toml")
    with pytest.raises(SchemaError) as error:
        load(write(text))
    assert all(complaint in str(error.value) for complaint in complaints)
    assert "experiment.toml" in str(error.value) or "broken.toml" in str(error.value)


@pytest.mark.parametrize(
    ("grid", "complaint"),
    [
        ({"optimizer.lrr": [1]}, "optimizer.lrr: unknown key"),
        ({"gossip.topology": ["mobius"]}, "gossip.topology: 'mobius' is not possible"),
        ({"optimizer.lr.deep": [1]}, "optimizer"),
        ({"name.first": ["x"]}, "name: is not a table"),
    ],
)
def test_a_point_that_is_not_a_valid_job_is_refused(make_experiment, grid, complaint):
    with pytest.raises(SchemaError, match=complaint) as error:
        specs(
            make_experiment(grid=grid, job={"name": "x", "optimizer": {"lr": 0.5}}), source="file"
        )
    assert str(error.value).startswith("file at {")


def test_a_job_for_scripts_needs_a_script(make_experiment):
    with pytest.raises(SchemaError, match=r'write script = "train\.py"'):
        specs(make_experiment(job={"model": {"name": "script"}}))


def test_the_grid_works_with_the_short_form_of_algorithm(make_experiment):
    experiment = make_experiment(job={"algorithm": "gtadam"}, grid={"algorithm.beta1": [0.5]})
    (spec,) = specs(experiment)
    assert (spec.job.algorithm.name, spec.job.algorithm.beta1) == ("gtadam", 0.5)
    names = specs(make_experiment(grid={"algorithm": ["gt", "dgd"]}))
    assert [spec.job.algorithm.name for spec in names] == ["gt", "dgd"]


def test_without_seeds_the_jobs_seed_is_used(make_experiment, make_table):
    (spec,) = specs(make_experiment(job=make_table(seed=9)))
    assert spec.job.seed == 9
    found = specs(make_experiment(job=make_table(seed=9), seeds=(3, 4)))
    assert [spec.job.seed for spec in found] == [3, 4]


def test_one_and_two_workers_give_the_same_results_and_errors(
    make_experiment,
):
    todo = specs(make_experiment(seeds=(1, 2), grid={"partition.parts": [6, 5000]}))
    alone = [outcome for _, outcome in outcomes(todo[:2], workers=1)]
    both = outcomes(todo, workers=2)
    for mine in alone:
        spec, theirs = next(both)
        assert spec.job == theirs.job == mine.job
        assert torch.equal(theirs.models, mine.models)
        assert theirs.rounds == mine.rounds
    with pytest.raises(LearnerError, match=r"^5000: .*parts"):
        next(both)


def test_a_single_run_reports_its_rounds(make_experiment):
    reported = []
    ((spec, outcome),) = outcomes(specs(make_experiment()), on_round=reported.append)
    assert reported == [1, 2, 3, 4]
    assert outcome.rounds == run_spec(spec).rounds


def test_an_error_names_its_run(make_experiment):
    (spec,) = specs(make_experiment(grid={"partition.parts": [5000]}))
    with pytest.raises(LearnerError, match=r"^5000: ") as caught:
        run_spec(spec)
    assert caught.value.kind == "data"


def test_the_table_has_a_line_for_each_point_and_kind(make_experiment):
    todo = specs(
        make_experiment(seeds=(1, 2), kinds=("gossip", "local"), grid={"optimizer.lr": [0.1, 0.2]})
    )
    scores = [0.6, 0.8, 0.5, 0.5, 0.7, 0.9, 0.1, 0.1]
    done = [ended(s, [a, a - 0.1]) for s, a in zip(todo, scores, strict=True)]
    lines = table(done)
    assert [(line.point["optimizer.lr"], line.kind) for line in lines] == [
        (0.1, "gossip"), (0.1, "local"), (0.2, "gossip"), (0.2, "local"),
    ]  # fmt: skip
    assert lines[0].accuracy == pytest.approx(0.65)
    assert lines[0].spread == pytest.approx(0.2 / math.sqrt(2))
    assert lines[0].worst == pytest.approx(0.5)
    assert (lines[0].test_loss, lines[0].distance, lines[0].seconds) == (0.5, 0.1, 2.0)
    best = table(done, best_of=("optimizer.lr",))
    assert [(line.point["optimizer.lr"], line.kind) for line in best] == [
        (0.2, "gossip"), (0.1, "local"),
    ]  # fmt: skip


def test_the_best_of_jobs_without_accuracies_has_the_lowest_test_loss(make_experiment):
    todo = specs(make_experiment(grid={"optimizer.lr": [0.1, 0.2, 0.3]}))
    done = []
    for spec, loss in zip(todo, (0.9, 0.2, 0.1), strict=True):
        figures = Figures(4, [0], [], [loss], [0.4], 0.1)
        error = "diverged" if loss == 0.1 else ""
        done.append((spec, Outcome(spec.job, spec.kind, [figures], None, 2.0, 4, error)))
    (best,) = table(done, best_of=("optimizer.lr",))
    assert best.point["optimizer.lr"] == 0.2


def test_a_run_that_diverged_counts_as_accuracy_zero(make_experiment):
    first, second = specs(make_experiment(seeds=(1, 2)))
    ended_early = ended(first, [0.9], error="diverged", sent=1)
    (line,) = table([ended_early, ended(second, [0.8])])
    assert (line.accuracy, line.diverged, line.worst, line.models_sent) == (0.4, 1, 0.8, 4)
    (line,) = table([ended_early])
    assert (line.accuracy, line.spread, line.worst, line.distance) == (0, None, 0, None)
    assert math.isnan(line.test_loss)


def test_the_table_of_a_consensus_job_has_no_accuracies(make_experiment):
    first, second = specs(make_experiment(seeds=(1, 2)))
    outcomes_ = [
        (spec, Outcome(spec.job, "gossip", [Figures(4, [0, 1], [], [], [None] * 2, 0.5)]))
        for spec in (first, second)
    ]
    (line,) = table(outcomes_)
    assert math.isnan(line.accuracy)
    assert math.isnan(line.worst)
    assert (line.spread, line.distance) == (None, 0.5)
