"""Scripts in `gossipd lab` and in `gossipd local --compare`."""

import json
import shutil
from pathlib import Path

import pytest

from cli import gossipd
from cli.local.comparison_report import report, summarize
from learner.experiments.__main__ import main as lab
from learner.experiments.landscape.script_evaluator import open_evaluator
from learner.experiments.store.results import Results
from learner.lab import Script
from learner.protocol.comparison import Request, Result

EXPERIMENT = """
script = { file = "train.py", config = { steps = 20 } }
kinds = ["gossip", "federated"]
snapshots = 2
[job]
partition.parts = 2
[grid]
"script.config.lr" = [0.0, 0.05]
"""
WIDE_SCRIPT = """
import time
import numpy as np
import gossipd

model = {"w": np.zeros(50_000, np.float32)}
target = np.linspace(0, 1, 50_000) * gossipd.part()[0]
evaluate = lambda: {"error": np.abs(model["w"] - target).mean()}
peer = gossipd.attach(model, steps=20, evaluate=evaluate)
while not peer.finished:
    time.sleep(0.002)
    model["w"] += 0.1 * (target - model["w"])
    peer.step()
"""


def test_an_experiment_with_a_script_is_stored_and_has_landscapes(script_file, tmp_path, capsys):
    shutil.copy(script_file, tmp_path / "train.py")
    (tmp_path / "rates.toml").write_text(EXPERIMENT)
    command = ["run", str(tmp_path / "rates.toml"), "--workers", "1", "--json"]

    def run():
        with pytest.MonkeyPatch.context() as patch:
            patch.chdir(tmp_path)
            assert lab(command) == 0
        return capsys.readouterr()

    store = ["--out", str(tmp_path / "lab-results")]
    table = json.loads(run().out)["table"]
    assert [line["kind"] for line in table] == ["gossip", "federated"] * 2
    assert table[2]["test_loss"] < table[0]["test_loss"]
    assert json.loads(run().out)["table"] == table  # with the stored seconds

    results = Results(tmp_path / "lab-results")
    stored = results.runs()[2]
    model = results.snapshots(stored)[-1].mixed.mean(0, keepdim=True)
    with open_evaluator(stored) as evaluator:
        joint, first, second = (
            evaluator.evaluate(model, evaluator.samples(on))[0].loss
            for on in ("held-out", "peer:0", "peer:1")
        )
    assert first != second
    assert joint == pytest.approx((first + second) / 2)
    assert joint == pytest.approx(table[2]["test_loss"], rel=1e-4)
    assert lab(["line", "3:0", "3:1", *store]) == 0
    assert "the evaluate of 2 of 2 owners" in capsys.readouterr().out

    with (tmp_path / "train.py").open("a") as file:
        file.write("# another version\n")
    assert "4, because the script has changed" in run().err


def test_a_script_changes_with_the_modules_that_it_imports(tmp_path):
    (tmp_path / "train.py").write_text("import json\nfrom nets.small import Net\n")
    (tmp_path / "nets").mkdir()
    (tmp_path / "nets" / "small.py").write_text("import sizes\n")
    (tmp_path / "sizes.py").write_text("WIDTH = 1\n")
    script = Script("train.py", directory=str(tmp_path))
    digest = script.digest()
    (tmp_path / "notes.py").write_text("unrelated = True\n")
    assert script.digest() == digest
    (tmp_path / "sizes.py").write_text("WIDTH = 2\n")
    assert script.digest() != digest


def test_the_comparison_plans_for_a_slow_line(tmp_path, capsys):
    (tmp_path / "train.py").write_text(WIDE_SCRIPT)
    words = ["--peers", "2", "--compare", "--uplink", "0.1", "--json", str(tmp_path / "train.py")]
    assert gossipd.main(["local", *words]) == 0
    summary = json.loads(capsys.readouterr().out)
    errors = {way: metrics["error"] for way, metrics in summary["comparison"].items()}
    assert list(errors) == ["alone", "fedavg", "gossipd", "pooled"]
    assert errors["alone"] == pytest.approx(0.25 * 0.9**20, rel=1e-3)
    assert errors["pooled"] == pytest.approx(0.25, rel=1e-3)
    sent = summary["bytes_sent"]
    assert (sent["alone"], sent["fedavg"], sent["pooled"]) == (0, 400_000, 4_000_000)
    assert summary["plan"]["bits"] > 0
    assert sent["gossipd"] < sent["fedavg"] / 2
    assert summary["estimated_s"]["fedavg"] - summary["estimated_s"]["alone"] == pytest.approx(32)


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        (["--seeds", "2"], "--seeds: is for --compare"),
        (["--compare", "--lie", "Inf"], "--lie: does not go with --compare"),
    ],
)
def test_flags_that_would_have_no_effect_are_refused(script_file, capsys, words, reason):
    assert gossipd.main(["local", *words, str(script_file)]) == 2
    assert reason in capsys.readouterr().err


def test_a_comparison_asks_for_the_direction_of_an_unknown_metric(
    script_file, tmp_path, capsys, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "job.toml").write_text('model.name = "script"\ntraining.best_by = "regret"')
    assert gossipd.main(["local", "--compare", "--job", "job.toml", str(script_file)]) == 2
    assert 'training.best_by = "-regret" if a lower' in capsys.readouterr().err


def test_the_table_has_spreads_and_hides_no_failed_seed():
    results = [
        Result("alone", 1, {"loss": 1.0, "accuracy": 0.5}, "accuracy", steps=[10, 20]),
        Result("fedavg", 1, {"loss": 0.1, "accuracy": 0.9}, "accuracy", steps=[10, 20]),
        Result("alone", 2, {"loss": 3.0, "accuracy": 0.7}, "accuracy", steps=[10, 20]),
        Result("fedavg", 2, failure="training diverged\x1b[2J"),
    ]
    summary = summarize(Request("train.py", (), {}, {}, (1, 2)), results)
    assert summary["comparison"] == {"alone": {"loss": 2.0, "accuracy": 0.6}, "fedavg": {}}
    head, alone, fedavg, *rest = report(summary).splitlines()
    assert head.split() == ["WAY", "accuracy", "loss", "SENT"]
    assert "60.0 % ± 14.1" in alone
    assert fedavg.split() == ["fedavg", "–", "–", "–"]
    assert "10 to 20 steps" in rest[1]
    assert rest[-1].startswith("fedavg: training diverged")
    assert "\x1b" not in rest[-1]


def test_only_the_first_installed_imports_are_shared(tmp_path):
    (tmp_path / "train.py").write_text('"""Text."""\nimport os.path, nets\nimport json\n')
    (tmp_path / "nets.py").write_text("from math import pi\nos.environ['A'] = '1'\nimport re\n")
    assert Script("train.py", directory=str(tmp_path)).leading_imports() == ("os.path", "math")


def test_the_flag_job_gives_a_compared_script_its_job(script_file, tmp_path, capsys, monkeypatch):
    monkeypatch.chdir(tmp_path)  # each owner gets a copy of the working directory
    job = tmp_path / "job.toml"
    job.write_text('algorithm = "dpsgd"\nmodel.name = "script"')
    command = ["local", "--compare", "--json", "--job", str(job), str(script_file)]
    assert gossipd.main(command) == 0
    summary = json.loads(capsys.readouterr().out)
    assert (summary["algorithm"], summary["peers"]) == ("dpsgd", 3)

    job.write_text('model.name = "mlp"')
    assert gossipd.main(command) != 0
    assert 'write model.name = "script"' in capsys.readouterr().err


def test_a_flower_app_is_compared_without_pooling(capsys):
    pytest.importorskip("flwr")
    app = Path(__file__).parents[3] / "examples" / "flower_app"
    assert gossipd.main(["local", "--peers", "2", "--compare", "--json", str(app)]) == 0
    summary = json.loads(capsys.readouterr().out)
    ways = summary["comparison"]
    assert ways["gossipd"] == pytest.approx(ways["fedavg"], rel=1e-4)
    assert ways["fedavg"] != ways["alone"]
    assert "cannot be pooled" in summary["failures"]["pooled"]
    assert any("favours `alone`" in note for note in summary["notes"])
