"""Each site's own base rate, from training to `predict`."""

from dataclasses import replace

import pytest
import torch

import gossipd
from gossipd.inputs.site_intercepts import SiteIntercepts
from gossipd_study.results.prediction import answered
from learner.data.dataset import Dataset
from learner.job.reading import job_from_table
from learner.model import checkpoint
from learner.protocol.messages import Configure
from learner.schema import SchemaError
from learner.session.files import meaning_of
from learner.session.held_out import RunData
from learner.training import assembly
from learner.training.gradients import ManyPeers, OneModule

SITES = ["North", "South", "Absent"]
JOB = {"name": "ward", "model": {"name": "linear", "site_intercepts": SITES}}


def records(site, events):
    x, y = torch.zeros(100, 1), (torch.arange(100) < events).long()
    return Dataset(x, y, x, y, 2, ("no", "yes"), inputs=("age",), site=site)


@pytest.fixture(scope="module")
def job():
    return job_from_table(JOB, source="job")


def computations(job, data):
    trainer = assembly.one_peer_on(job, data, 0)
    given = trainer.module(), trainer.layout, data.x_train, data.y_train
    return trainer.x, OneModule(*given, torch.get_rng_state()), ManyPeers(*given)


@pytest.fixture(scope="module")
def exported(job, tmp_path_factory):
    x, north, _ = computations(job, records("North", 10))
    _, _, south = computations(job, records("South", 80))
    for _ in range(60):
        x = x - sum(one.gradients_and_losses(x, [torch.arange(100)])[0] for one in (north, south))
    file = tmp_path_factory.mktemp("m") / "model.safetensors"
    checkpoint.export(file, north.module(x), meaning_of(job, records("North", 10)))
    return file


def test_an_export_serves_each_site_and_a_new_one(exported):
    model = gossipd.load(exported)
    assert model.sites == ("North", "South")
    # The odds 1/9 and 4 have the geometric mean 2/3.
    assert model.predict({"age": 0})["yes"] == pytest.approx(0.4, abs=0.01)
    for site, rate in (("north", 0.1), ("South", 0.8), ("", 0.4)):
        model.assume_site(site)
        assert model.predict({"age": 0})["yes"] == pytest.approx(rate, abs=0.01)
    with pytest.raises(ValueError, match="no intercept for 'Absent': name one of North, South"):
        model.assume_site("Absent")


def test_predict_says_which_site_it_assumes(exported, tmp_path):
    (table := tmp_path / "new.csv").write_text("id,age\n1,0\n")
    new, south = (answered(str(exported), str(table), {}, site=site) for site in ("", "South"))
    assert (new["site"], new["rows"][0]["answer"]) == (None, "no")
    assert "assume a new site" in new["notes"][0]
    assert (south["site"], south["rows"][0]["answer"]) == ("South", "yes")
    assert "the base rate of South" in south["notes"][0]


@pytest.mark.parametrize(("site", "rows"), [("South", [False, True, False]), ("", [False] * 3)])
def test_a_peer_trains_no_intercept_but_its_own(job, site, rows):
    x, *ways = computations(job, replace(records("", 10), site=site))
    x = torch.linspace(-1, 1, x.numel())[None]
    one, many = (way.gradients_and_losses(x, [torch.arange(100)])[0] for way in ways)
    torch.testing.assert_close(one, many)
    assert one[0, -6:].view(3, 2).any(1).tolist() == rows


@pytest.mark.parametrize(
    ("model", "message"),
    [({"name": "script"}, "is for the networks"), ({"site_intercepts": ["A", "a"]}, "named twice")],
)
def test_intercepts_that_cannot_be_trained_are_refused(model, message):
    with pytest.raises(SchemaError, match=message):
        job_from_table(JOB | {"model": JOB["model"] | model}, source="job")


def test_neither_an_extreme_site_nor_an_absent_one_moves_a_new_site():
    layer = SiteIntercepts("abcd", 1)
    assert layer(torch.ones(1, 1)).item() == 1
    assert layer.chosen(torch.tensor([[1.0], [2.0], [30.0], [0.0]])).item() == 2


@pytest.mark.parametrize(("events", "site"), [(0, ""), (1, ""), (50, "South"), (95, "")])
def test_a_site_with_few_of_an_outcome_has_no_intercept(tmp_path, events, site):
    table = tmp_path / "south.csv"
    rows = [f"{row},{'yes' if row < events else 'no'}" for row in range(100)]
    table.write_text("\n".join(["age,died", *rows]))
    columns = {"age": {"typical": 50, "spread": 30}, "died": {"kind": "yes/no", "predict": True}}
    job = job_from_table(JOB | {"data": {"source": "own", "columns": columns}}, source="job")
    command = Configure("", f"csv:{table}", "", 0, str(tmp_path), False, 1)
    data = RunData(job, replace(command, site="South", least_records=10), "", print)
    assert data.dataset.site == site
    assert any("no intercept" in note for note in data.notes) == (not site)

    x, computation, _ = computations(job, data.dataset)
    x = x - computation.gradients_and_losses(x, [torch.arange(20)])[0]
    file = tmp_path / "model.safetensors"
    checkpoint.export(file, computation.module(x), meaning_of(job, data.dataset))
    model = gossipd.load(file)
    assert model.sites == ((site,) if site else ())
    model.assume_site("South")
    assert model.site == site
