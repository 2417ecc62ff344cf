import dataclasses
import json

import numpy
import pytest
import torch
from safetensors.torch import load_file, save_file
from sklearn.linear_model import LogisticRegression
from sklearn.metrics import log_loss, roc_auc_score
from sklearn.model_selection import GridSearchCV

import gossipd
from gossipd.inputs.model_file import METADATA
from gossipd_study.commands.verdict import comparison
from gossipd_study.results.comparison import compared
from gossipd_study.results.comparison.models import facts_in
from gossipd_study.results.comparison.tuning import folds_of
from learner.data import dataset as data
from learner.errors import LearnerError
from learner.job.settings import Data, Job, Model, Optimizer, Partition, Privacy, Training
from learner.training.assembly import one_peer

JOB = Job(
    model=Model("linear"),
    partition=Partition("classes", 2, classes=("0,1,2,3,4", "5,6,7,8,9")),
    training=Training(rounds=20, local_steps=5),
)


def gathered(folder, job, model, **about):
    """What the daemon writes for a comparison."""
    (folder / "own.000").write_bytes(model.numpy().tobytes())
    known = {"source": "", "data_dir": "", "part": 0, "round": 20, "own": {}}
    (folder / "about.json").write_text(json.dumps({"job": job.to_json(), **known, **about}))
    return folder


def joint_model(job):
    """A model that has seen all classes."""
    trainer = one_peer(dataclasses.replace(job, partition=Partition("none")), load(job), 0)
    trainer.begin(1)
    trainer.run(100)
    return trainer.x[0]


def load(job):
    return data.load(job.data, "", "", job.seed)


def test_an_owner_of_half_of_the_classes_sees_what_joining_has_brought(tmp_path):
    found = compared(gathered(tmp_path, JOB, joint_model(JOB)), limit_s=60)
    assert found["all"]["alone"]["mean"] < 0.55
    assert found["all"]["together"]["mean"] > 0.9
    assert "Joining has paid: the joint model is better than yours alone by" in comparison(found)
    gain = found["gains"]["together"]
    assert gain["mean"] - gain["error"] > 0.3
    missing = [row for row in found["classes"] if row["class"] in "56789"]
    assert len(missing) == 5
    assert all(row["alone"] == 0 and row["together"] > 0.7 for row in missing)
    assert sum(row["records"] for row in found["classes"]) == found["records"] == 360


def test_what_there_was_no_time_for_is_said(tmp_path):
    found = compared(gathered(tmp_path, JOB, joint_model(JOB)), limit_s=0, only=())
    assert found["rounds"] == {"alone": [0, 20], "at home": [0, 2]}
    assert found["verdict"] == "unfinished"
    assert "there was time for 0 of 20 rounds; see --limit" in comparison(found)


def test_values_are_compared_by_their_loss(tmp_path):
    x = torch.randn(100, 3, generator=torch.Generator().manual_seed(1))
    numpy.savez(tmp_path / "line.npz", x=x.numpy(), y=(x @ torch.tensor([1.0, 2, 3])).numpy())
    job = dataclasses.replace(
        JOB, data=Data(f"npz:{tmp_path}/line.npz", target="value"), partition=Partition("none")
    )
    found = compared(gathered(tmp_path, job, torch.zeros(4)), limit_s=60)
    assert found["figure"] == "loss"
    assert found["classes"] == []
    assert (found["main"], found["verdict"]) == ("r2", "not_paid")
    assert found["all"]["alone"]["mean"] < found["all"]["together"]["mean"]


def test_a_scripts_model_is_not_compared(tmp_path):
    job = Job(model=Model("script"), data=Data("none"), partition=Partition("none"))
    with pytest.raises(LearnerError, match="say which one"):
        compared(gathered(tmp_path, job, torch.zeros(1)), limit_s=60)


def test_before_the_first_joint_round_it_is_a_first_trial(tmp_path):
    found = compared(gathered(tmp_path, JOB, joint_model(JOB), round=0), limit_s=60)
    assert found["all"].keys() == {"alone"}
    assert found["rounds"] == {"alone": [20, 20]}
    assert "Nobody has trained with you yet" in comparison(found)


def table(folder, training=60, held_out=300, columns=3, **settings):
    """A job for records whose first column tells their class, and these records."""
    random = numpy.random.default_rng(0)
    x = random.normal(size=(training + held_out, columns)).astype("f4")
    y = (2 * x[:, 0] > random.logistic(size=len(x))).astype(int)
    arrays = {"x": x[:training], "y": y[:training], "x_test": x[training:], "y_test": y[training:]}
    numpy.savez(folder / "table.npz", **arrays)
    plain = {"model": Model("linear"), "training": Training(rounds=4, local_steps=5)}
    source = Data(f"npz:{folder}/table.npz")
    return Job(data=source, partition=Partition("none"), **plain | settings), arrays


TRUE = torch.tensor([0.0, 0, 0, 2, 0, 0, 0, 0])  # the linear model of three columns


def keep_best(folder, **facts):
    weights = {"1.weight": TRUE[:6].view(2, 3).clone(), "1.bias": TRUE[6:].clone()}
    save_file(weights, folder / "best.safetensors", {METADATA: json.dumps(facts)})


def test_the_best_model_is_reported_on_records_that_did_not_choose_it(tmp_path):
    job, _ = table(tmp_path)
    keep_best(tmp_path, which="best", chosen_on="other records", trained=3)
    found = compared(gathered(tmp_path, job, -TRUE), 0, train=(), only=())
    best, records = found["models"]["best"], load(job)
    x, y = records.x_test[~records.choosing], records.y_test[~records.choosing]
    assert best["counts"]["records"] == len(y) < 200
    assert best["figures"]["auroc"]["value"] == pytest.approx(roc_auc_score(y, x[:, 0]))
    assert found["models"]["last"]["figures"]["auroc"]["value"] < 0.3
    assert found["all"]["together"]["mean"] < 0.4


def test_a_best_model_of_an_earlier_release_is_not_reported(tmp_path):
    job, _ = table(tmp_path)
    keep_best(tmp_path, round=3)
    found = compared(gathered(tmp_path, job, TRUE), 0, train=(), only=())
    assert "best" not in found["models"]
    assert "chosen on all held-out records" in found["notes"][0]


def test_records_that_end_the_training_do_not_report_it(tmp_path):
    job, _ = table(tmp_path, training=60)
    job = dataclasses.replace(job, training=Training(rounds=4, patience=2))
    found = compared(gathered(tmp_path, job, TRUE), 0, train=(), only=())
    assert found["records"] == int((~load(job).choosing).sum()) < 200


@pytest.mark.parametrize(
    ("held_out", "joint", "about", "verdict", "words"),
    [
        (6, TRUE, {}, "too_few", "of the class 1) are too few for intervals"),
        (80, TRUE, {"partners": False}, "no_partner", "Nobody has trained with you yet"),
        (80, -TRUE, {}, "not_paid", "Joining has not paid yet: the joint model is worse"),
    ],
)
def test_verdicts(held_out, joint, about, verdict, words, tmp_path):
    job, _ = table(tmp_path, held_out=held_out)
    folder = gathered(tmp_path, job, joint, round=4, **about)
    found = compared(folder, 60, train=["alone"], only=["log_loss"])
    assert found["verdict"] == verdict
    assert words in comparison(found)
    assert "Joining has paid" not in comparison(found)
    assert ("in brackets" in comparison(found)) == (verdict != "too_few")
    assert verdict != "not_paid" or "Do not read the joint model's prob" in comparison(found)


def test_a_constant_model_has_not_paid_however_bad_the_other_is(tmp_path):
    job, arrays = table(tmp_path, held_out=80)
    numpy.savez(tmp_path / "table.npz", **arrays | {"y": 1 - arrays["y"]})
    found = compared(gathered(tmp_path, job, 0 * TRUE, round=4), 60, train=["alone"], only=())
    assert found["models"]["last"]["over_alone"]["auroc"]["low"] > 0
    assert found["verdict"] == "no_better_than_constant"
    assert "is not clearly better than the constant answer" in comparison(found)


@pytest.mark.parametrize(
    "settings",
    [
        {"model": Model("mlp")},
        {"model": Model("mlp", {"dropout": 0.2}), "optimizer": Optimizer(lr=1000, clip_norm=0)},
    ],
)
def test_alone_is_as_good_as_a_tuned_logistic_regression(settings, tmp_path):
    job, arrays = table(tmp_path, training=150, held_out=3000, columns=20, **settings)
    found = compared(gathered(tmp_path, job, TRUE, round=0), 60, only=["loss"])
    rival = GridSearchCV(LogisticRegression(), {"C": [0.01, 0.1, 1, 10]}, scoring="neg_log_loss")
    rival.fit(arrays["x"], arrays["y"])
    loss = log_loss(arrays["y_test"], rival.predict_proba(arrays["x_test"]))
    assert found["models"]["alone"]["figures"]["loss"]["value"] < loss + 0.02
    assert "5-fold cross-validation on your training records" in comparison(found)


def test_held_out_records_have_no_say_in_the_models_which_can_be_exported(tmp_path):
    job, arrays = table(tmp_path, held_out=40)
    folder = gathered(tmp_path, job, TRUE / 4, run="1-0123456789abcdef")
    found, weights = compared(folder, 60, export=True), {}
    for name in ("alone", "at home"):
        file, figures = folder / f"{name}.safetensors", found["models"][name]["figures"]
        model = gossipd.load(file)
        risks = [model.predict(row.tolist())["1"] for row in arrays["x_test"]]
        assert log_loss(arrays["y_test"], risks) == pytest.approx(figures["loss"]["value"])
        assert facts_in(file)["which"] == name
        assert facts_in(file)["figures"]["auroc"] == figures["auroc"]["value"]
        weights[name] = load_file(file)["1.weight"].clone()
    numpy.savez(tmp_path / "table.npz", **arrays | {"y_test": 1 - arrays["y_test"]})
    compared(folder, 60, export=True, only=())
    for name, before in weights.items():
        assert torch.equal(load_file(folder / f"{name}.safetensors")["1.weight"], before)


def test_exported_models_have_no_figures_of_too_few_records(tmp_path):
    job, _ = table(tmp_path, training=20, held_out=30)
    # There are enough held-out records, but too few of the rarer class.
    folder = gathered(tmp_path, job, TRUE, run="1-0123456789abcdef", least_records=20)
    found = compared(folder, 60, export=True, only=())
    for name in ("alone", "at home"):
        assert "auroc" in found["models"][name]["figures"]
        facts = facts_in(folder / f"{name}.safetensors")
        assert "accuracy" in facts["figures"]
        assert "auroc" not in facts["figures"]
        assert "auroc" in facts["withheld"]


def test_models_without_noise_are_not_exported_from_a_private_job(tmp_path):
    job, _ = table(tmp_path, privacy=Privacy("records", epsilon=3))
    with pytest.raises(LearnerError, match="trained without noise"):
        compared(gathered(tmp_path, job, TRUE), 60, export=True)


def test_a_group_is_validated_in_one_fold():
    groups = torch.arange(60) % 12 * 7
    folds = folds_of(groups, 5, seed=0)
    assert torch.stack(folds).sum(0).tolist() == [1] * 60
    assert sum(len(groups[fold].unique()) for fold in folds) == 12
    assert folds_of(groups % 4, 5, seed=0) == []
