"""The task `amount`, and when `init` drafts it."""

import pytest
import torch
from sklearn.metrics import mean_poisson_deviance, r2_score

from gossipd.tasks import task_named
from gossipd.tasks.amounts import KNEE
from gossipd.tasks.scoring import Predictions, Scoring
from gossipd_study.drafts.drafted_job import draft_job
from learner.data.tables.source import by_columns
from learner.errors import LearnerError
from learner.job.columns import OwnTable
from learner.job.reading import job_from_toml

TASK = task_named("amount")


@pytest.mark.parametrize("truth", [0.0, 0.1, KNEE, 7.0])
def test_the_slope_is_twice_the_error_and_a_right_answer_has_no_loss(truth):
    outputs = torch.tensor([[-1e4], [-1.0], [0.0], [0.3], [1e4]], requires_grad=True)
    y = torch.full((5, 1), truth)
    TASK.loss(outputs, y, "sum").backward()
    said = TASK.answers(outputs.detach(), [])
    assert said.min() >= 0
    torch.testing.assert_close(outputs.grad, 2 * (said - y))
    assert TASK.loss(TASK.constant(y, 1).expand(5, 1), y) == pytest.approx(0, abs=1e-6)


def test_the_loss_is_poissons_near_zero_and_the_squared_error_above():
    low, y = torch.tensor([[-1.0], [-0.2]]), torch.tensor([[0.0], [0.2]])
    deviance = mean_poisson_deviance(y, TASK.answers(low, []))
    assert TASK.loss(low, y) == pytest.approx(KNEE * deviance, rel=1e-5)
    assert TASK.loss(low + 3, y + 5) == pytest.approx(((low + KNEE - y - 2) ** 2).mean())


def test_training_and_predict_show_the_figures_of_the_answers():
    column = {"predict": True, "typical": 30, "spread": 20}
    outputs, y = torch.tensor([[-2.0], [0.1], [2.0]]), torch.tensor([[0.0], [1.0], [2.0]])
    said = TASK.answers(outputs, [column])
    right = {
        "r2": r2_score(20 * y, said),
        "mean_absolute_error": float((said - 20 * y).abs().mean()),
    }
    held_out = Scoring.of(TASK, columns={"y": column}).metrics(Predictions(outputs, y))
    new = TASK.compared(outputs, {"y": said[:, 0]}, TASK.truths(20 * y, ["y"]))
    assert held_out == pytest.approx(right, rel=1e-5)
    assert Scoring.of(TASK).metrics(Predictions(*new)) == pytest.approx(right, rel=1e-5)


def drafted(path, least):
    path.write_text("age,y\n" + "".join(f"{40 + n % 13},{least + n % 7}\n" for n in range(40)))
    return job_from_toml(draft_job(f"csv:{path}", ["y"], "number", OwnTable(), 1), source="job")


@pytest.mark.parametrize(("least", "target"), [(0, "amount"), (-2, "value"), (36, "value")])
def test_numbers_that_end_near_zero_are_drafted_as_amounts(tmp_path, least, target):
    assert drafted(tmp_path / "a.csv", least).data.target == target


def test_a_partners_negative_amount_is_named(tmp_path):
    columns = drafted(path := tmp_path / "a.csv", 0).data.columns
    assert by_columns(str(path), columns, OwnTable()).y[:3, 0].tolist() == [0, 0.5, 1]
    path.write_text("age,y\n44,3\n45,-1\n")
    with pytest.raises(LearnerError, match=r"negative numbers \(line 3\)"):
        by_columns(str(path), columns, OwnTable())
