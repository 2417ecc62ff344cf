"""`gossipd init --epsilon` drafts a private job that is trained as it is."""

import math
import random
from dataclasses import replace

import pytest
import torch

from gossipd.bases.bodies import LENGTH
from gossipd_study.drafts import private
from gossipd_study.drafts.drafted_job import draft_job
from learner.errors import LearnerError
from learner.job.columns import OwnTable
from learner.job.reading import job_from_toml
from learner.job.settings import Partition
from learner.lab import build
from learner.privacy import budget
from tests.study.drafts.test_drafted_bases import asked, stripes, tickets  # noqa: F401


def ward(folder, rows=200, *, rate=-3.0, seed=1):
    """The columns a and b tell whether a patient has `died`, the `grade` and the `days`."""
    draw, lines = random.Random(seed), ["patient,a,b,died,grade,days"]
    for row in range(rows):
        a, b = draw.gauss(0, 1), draw.gauss(0, 1)
        died = "yes" if draw.random() < 1 / (1 + math.exp(-rate - a)) else "no"
        grade, days = "ABC"[(b > -0.4) + (b > 0.4)], 9 + a + b + draw.gauss(0, 1)
        lines.append(f"P{row // 2},{a:.2f},{b:.2f},{died},{grade},{days:.2f}")
    (folder / "ward.csv").write_text("\n".join(lines) + "\n")
    return f"csv:{folder / 'ward.csv'}"


def drafted(source, predict=("died",), *, owners=4, epsilon=3.0, **wishes):
    """The job, and what its author reads."""
    said = []
    text = draft_job(
        source, predict, "", OwnTable(), owners, epsilon=epsilon, say=said.append, **wishes
    )
    return job_from_toml(text, source="job.toml"), "\n".join(said)


@pytest.fixture
def gaussian_budget(monkeypatch):
    """The noise of steps over all records, without the seconds that opacus takes."""

    def noise(job, counts):
        one = budget.noise_of_one_step(job.privacy.epsilon, job.privacy.delta)
        return [one * math.sqrt(job.training.rounds)] * len(counts)

    monkeypatch.setattr("learner.training.assembly._noise", noise)


@pytest.mark.usefixtures("gaussian_budget")
@pytest.mark.parametrize("column", ["died", "grade", "days"])
def test_the_model_beats_the_constant_answer(tmp_path, column):
    source = ward(tmp_path, 2000)
    job, said = drafted(source, [column], rows=2000)
    peers = build(replace(job, data=replace(job.data, source=source), partition=Partition(parts=4)))
    for _ in range(job.training.rounds):
        peers.step()
    data, task = peers.dataset, job.data.task
    with torch.no_grad():
        outputs = peers.peer_batches[0].trainer.module()(data.x_test)
    constant = task.constant(data.y_train, data.classes).expand_as(outputs)
    assert task.loss(outputs, data.y_test) < 0.97 * task.loss(constant, data.y_test)
    assert "too few" not in said
    if column == "died":  # clipping must not take the weight of a rare outcome away
        risk = float(outputs.softmax(1)[:, 1].mean())
        assert risk == pytest.approx(float(data.y_train.float().mean()), rel=0.25)


def test_a_study_with_masked_sums_is_accepted(tmp_path):
    wishes = {"sites": [*"ABCD"], "secure_aggregation": True, "rows": 1000}
    job, _ = drafted(ward(tmp_path), owners=3, **wishes)
    assert (job.privacy.active, job.privacy.secure_aggregation) == (True, True)
    assert (job.peers_needed, job.training.batch_size) == (3, 800)
    assert job.optimizer == drafted(ward(tmp_path), owners=4, rows=1000)[0].optimizer


@pytest.mark.parametrize(("rows", "owners"), [(1, 1), (10**12, 2), (10**6, 10_000)])
@pytest.mark.parametrize("epsilon", [0.1, 100.0])
def test_extreme_studies_get_a_valid_job(tmp_path, rows, owners, epsilon):
    job, _ = drafted(ward(tmp_path, 40), ["a", "b"], rows=rows, owners=owners, epsilon=epsilon)
    assert job.privacy.epsilon == epsilon
    assert job.privacy.delta < 1 / min(job.training.rows, 10**8)


@pytest.mark.parametrize("epsilon", [0.1, 1.0])
def test_a_site_of_30_records_affords_all_rounds(tmp_path, epsilon):
    pytest.importorskip("opacus")
    job, _ = drafted(ward(tmp_path), epsilon=epsilon)
    steps = budget.Steps(budget.MAX_NOISE, 1.0, job.training.rounds)
    assert budget.epsilon([steps], job.privacy.delta) <= epsilon


def test_the_settings_do_not_depend_on_the_outcomes_but_the_warning_does(tmp_path):
    rare, said_of_rare = drafted(ward(tmp_path, rate=-4.0), rows=1000)
    common, said = drafted(ward(tmp_path, rate=0.0), rows=1000)
    assert rare == common
    assert "1,000 records of 4 owners are too few for ε = 3" in said_of_rare
    assert "too few" not in said


def test_the_author_reads_what_epsilon_does_not_cover(tmp_path):
    job, said = drafted(ward(tmp_path))
    assert "not for a patient or another group (patient)" in said
    assert "typical, spread, shares, values, and your rough number of rows" in said
    assert "drafted for about 800 records" in said
    assert job.training.rows == 640


@pytest.mark.usefixtures("asked")
def test_a_frozen_base_gets_a_clip_for_its_features(tmp_path):
    stripes(tmp_path)
    assert private.BASE_SQUARED_NORM == LENGTH**2
    for source, predict in ((f"folder:{tmp_path / 'scans'}", []), (tickets(tmp_path), ["team"])):
        job, _ = drafted(source, predict, base="")
        assert (job.model.name, job.model.trained) == ("linear", "head")
        assert job.privacy.clip == pytest.approx(LENGTH, rel=0.05)


def test_what_cannot_be_private_is_refused(tmp_path):
    stripes(tmp_path)
    with pytest.raises(LearnerError, match="needs a pretrained base"):
        drafted(f"folder:{tmp_path / 'scans'}", [], base="none")
    with pytest.raises(LearnerError, match="leave out --time"):
        drafted(ward(tmp_path), time="days")
