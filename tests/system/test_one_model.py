"""All that an owner reads of a model agrees, and is what the exported file does."""

import json
import random
import subprocess
import sys

import pytest
from sklearn.metrics import roc_auc_score

import gossipd
from learner.data import dataset
from learner.job.reading import job_from_json
from tests.system.waiting import wait_until

pytestmark = pytest.mark.gate

JOB = """
[model]
name = "linear"
[data]
source = "own"
[data.columns]
age = { kind = "number" }
dose = { kind = "number" }
ill = { kind = "yes/no", predict = true }
[partition]
kind = "none"
[training]
rounds = 15
evaluate_every = 4
min_peers = 2
patience = 100
"""


def table(path, count):
    draw = random.Random(count)
    rows = [(draw.gauss(0, 1), draw.gauss(0, 1)) for _ in range(count)]
    lines = [f"{a:.4f},{b:.4f},{'yes' if a + draw.gauss(0, 1) > 0 else 'no'}" for a, b in rows]
    path.write_text("\n".join(["age,dose,ill", *lines]))
    return str(path)


def ctl(peer, *words):
    command = [sys.executable, "-m", "cli.gossipctl", "--data-dir", str(peer.data_dir), *words]
    return subprocess.run(command, capture_output=True, text=True, check=True, timeout=120).stdout


def test_status_compare_sites_the_report_and_the_file_agree(network, tmp_path):
    job, records = network.job(), table(tmp_path / "north.csv", 800)
    job.write_text(JOB)
    north = network.start("north", "--job", str(job), "--data", records)
    south = network.start("south", "--data", table(tmp_path / "south.csv", 60), "--approve")
    for site in (north, south):
        wait_until(lambda at=site: at.call("train.status")["state"] == "finished", 120, "the end")

    shown = north.call("job.show")
    settings = job_from_json(json.dumps(shown["job"]), source="test")
    run = north.data_dir / "checkpoints" / shown["run"]
    data = dataset.load(settings.data, f"csv:{records}", "", settings.seed, run=run)
    x, y = data.x_test[~data.choosing], data.y_test[~data.choosing]

    status, text = north.call("train.status"), ctl(north, "status")
    compared = json.loads(ctl(north, "--json", "compare", "--limit", "5"))["models"]
    report = ctl(north, "report", "--markdown", "--output", "-")
    for which, flags in (("last", []), ("best", ["--best"])):
        file = tmp_path / which
        assert (
            json.loads(ctl(north, "--json", "model", "export", str(file), *flags))["which"] == which
        )
        model = gossipd.load(file)
        weight, bias = (model.tensors[f"1.{name}"] for name in ("weight", "bias"))
        truth = roc_auc_score(y, (x @ weight.T + bias).softmax(1)[:, 1])
        told = (
            status[which]["figures"]["auroc"],
            model.facts["figures"]["auroc"],
            compared[which]["figures"]["auroc"]["value"],
        )
        assert told == pytest.approx([truth] * 3, abs=1e-6)
        assert status[which]["records"] == compared[which]["counts"]["records"] == len(y)
        assert f"round {status[which]['round']}: AUROC {truth:.3f} (constant answer 0.500)" in text
        assert f"{truth:.3f}" in report
        if which == "last":
            assert f"{truth:.3f}" in ctl(north, "sites")

    # The small site chooses nothing, and says so.
    assert "none is chosen: too few records" in ctl(south, "status")
    said = ctl(south, "model", "export", str(tmp_path / "south"), "--best")
    assert "this is the last model: too few records" in said
