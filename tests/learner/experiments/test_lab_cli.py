"""`gossipd lab`: its output, files and errors."""

import json
import subprocess
import sys
from concurrent.futures.process import BrokenProcessPool
from pathlib import Path

import pytest

from learner.experiments.__main__ import main
from learner.experiments.commands import unattended
from learner.experiments.store.results import Results
from learner.lab import experiment

ROOT = Path(__file__).parents[3]
JOB = """
algorithm = "dpsgd"
model.name = "linear"
data = { source = "two-moons", options = { samples = 120 } }
training = { rounds = 2, local_steps = 2, batch_size = 8 }
gossip.topology = "ring"
partition = { parts = PARTS }
"""


@pytest.fixture(autouse=True)
def elsewhere(tmp_path, monkeypatch):
    """Results go to the current folder."""
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def write(tmp_path):
    """An experiment on the small job: write(before="", after="", parts=4). Returns its path."""

    def make(before="", after="", parts=4):
        (tmp_path / "job.toml").write_text(JOB.replace("PARTS", str(parts)))
        path = tmp_path / "experiment.toml"
        path.write_text(f'name = "moons"\njob_file = "job.toml"\n{before}\n{after}')
        return path

    return make


@pytest.fixture
def call(capsys):
    """Run the command line: call(*arguments). Returns (status, output, error output)."""

    def run(*arguments):
        status = main([str(word) for word in arguments])
        result = capsys.readouterr()
        return status, result.out, result.err

    return run


def test_an_experiment_prints_its_table_and_writes_its_files(write, call, tmp_path):
    path = write("seeds = [1, 2]", '[grid]\n"optimizer.lr" = [0.05, 0.1]')
    out = tmp_path / "results"
    status, text, complaints = call("run", path, "--out", out, "--workers", 1, "--quiet")
    assert (status, complaints) == (0, "")
    head, *lines = text.splitlines()
    assert head.split()[:4] == ["lr", "kind", "accuracy", "±"]
    assert head.endswith("AUROC")
    assert [line.split()[:2] for line in lines[:2]] == [["0.05", "gossip"], ["0.1", "gossip"]]
    assert all("the constant answer" in warning for warning in lines[2:])
    assert {path.name for path in out.iterdir()} == {
        "results.sqlite", "runs.parquet", "rounds.parquet", "peers.parquet", "measures.parquet",
        "plot.png",
    }  # fmt: skip


def test_json_has_all_columns_of_the_table(write, call):
    path = write('kinds = ["gossip", "federated"]\nseeds = [3]')
    status, text, _ = call("run", path, "--json", "--workers", 1)
    result = json.loads(text)
    assert status == 0
    assert (result.keys(), result["seeds"]) == ({"experiment", "seeds", "table"}, [3])
    assert [line["kind"] for line in result["table"]] == ["gossip", "federated"]
    for line in result["table"]:
        assert line.keys() - {"metrics", "main", "warning"} == {
            "point", "kind", "accuracy", "spread", "worst", "test_loss", "distance", "models_sent",
            "seconds", "diverged",
        }  # fmt: skip
        assert 0 <= line["worst"] <= line["accuracy"] <= 1
        assert (line["spread"], line["models_sent"], line["diverged"]) == (None, 2, 0)


def test_a_run_that_diverged_is_shown_as_such(write, call):
    after = "[job.optimizer]\nlr = 1000.0\nweight_decay = 10.0\nclip_norm = 0.0"
    after += "\n[job.training]\nrounds = 50\nevaluate_every = 50"
    status, text, _ = call("run", write(after=after), "--quiet")
    assert status == 0
    assert "diverged" in text.splitlines()[1]
    result = json.loads(call("run", write(after=after), "--json")[1])
    assert (result["table"][0]["diverged"], result["table"][0]["test_loss"]) == (1, None)


def test_a_consensus_job_has_no_accuracies(call, tmp_path):
    path = tmp_path / "values.toml"
    path.write_text(
        'seeds = [1, 2]\n[job]\nalgorithm = "consensus"\ndata.source = "none"\n'
        'model = { name = "values", options = { start = [1.0, 2.0, 6.0] } }\n'
        'partition.parts = 3\ntraining.rounds = 3\ngossip.topology = "ring"\n'
    )
    status, text, _ = call("run", path, "--quiet", "--workers", 1, "--out", tmp_path / "out")
    assert status == 0
    assert text.splitlines()[1].split()[:4] == ["gossip", "–", "–", "–"]
    assert (tmp_path / "out" / "plot.png").exists()


@pytest.mark.parametrize(
    ("before", "after", "status", "complaint"),
    [
        ("sedes = [1]", "", 2, "experiment.toml: sedes: unknown key (did you mean 'seeds'?)"),
        ("", "[conditions]\nabsent = [4]", 1, "there is no peer 4: peers go from 0 to 3"),
        ("", "[job.partition]\nparts = 4000", 1, "parts"),
        ("", '[grid]\n"optimizer.lrr" = [1]', 2, "optimizer.lrr: unknown key"),
    ],
)
def test_invalid_input_is_refused_with_the_reason(write, call, before, after, status, complaint):
    given, text, complaints = call("run", write(before, after), "--quiet")
    assert (given, text) == (status, "")
    assert complaint in complaints


def test_a_missing_file_is_reported(call, tmp_path):
    status, _, complaints = call("run", tmp_path / "none.toml")
    assert status == 2
    assert "none.toml" in complaints


@pytest.mark.parametrize(
    ("flag", "number", "words"),
    [("--workers", "-1", "0 is all cores"), ("--threads", "0", "1 to 1024")],
)
def test_an_invalid_number_of_workers_or_threads_is_refused(
    write, call, capsys, flag, number, words
):
    with pytest.raises(SystemExit):
        call("run", write(), flag, number)
    assert words in capsys.readouterr().err


def test_a_split_is_shown_and_drawn(write, call, tmp_path):
    write()
    job, png = tmp_path / "job.toml", tmp_path / "split.png"
    status, text, _ = call("split", job, "--png", png)
    assert status == 0
    assert "4 parts" in text
    assert png.read_bytes().startswith(b"\x89PNG")
    result = json.loads(call("split", job, "--json")[1])
    assert isinstance(result, dict)


def test_a_broken_job_is_refused(call, tmp_path):
    path = tmp_path / "job.toml"
    path.write_text("rounds = 3")
    assert call("split", path)[0] == 2
    path.write_bytes(b"\xff\xfe\x00")
    status, _, complaints = call("split", path)
    assert status == 2
    assert complaints


def test_gossipd_lab_runs_this_program(write):
    command = [sys.executable, "-m", "cli.gossipd", "lab", "run", str(write()), "--json"]
    command += ["--workers", "1"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=60, check=True)
    assert json.loads(done.stdout)["experiment"] == "moons"


def test_a_damaged_store_is_named_with_the_way_to_recover_it(tmp_path, call):
    (tmp_path / "lab").mkdir()
    (tmp_path / "lab" / "results.sqlite").write_bytes(bytes(8192))
    status, _, errors = call("list", "--out", "lab")
    assert status == 2
    assert "results.sqlite .recover" in errors


def test_text_of_an_experiment_does_not_control_the_terminal(write, capsys):
    assert main(["run", str(write(before='"\\u001b[2J" = 1'))]) == 2
    printed = "".join(capsys.readouterr())
    assert ("\x1b" in printed, "\\x1b[2J" in printed) == (False, True)


@pytest.fixture
def queue(write, tmp_path):
    """Experiments with different seeds: queue(a="more lines", b=""). Returns their file names."""

    def make(**files):
        write()
        for seed, (name, more) in enumerate(files.items()):
            text = f'name = "{name}"\njob_file = "job.toml"\nseeds = [{seed}]\n{more}'
            (tmp_path / f"{name}.toml").write_text(text)
        return [f"{name}.toml" for name in files]

    return make


def stored(folder="lab-results"):
    return [run.experiment for run in Results(Path(folder)).runs()]


def test_several_experiments_run_in_their_order_each_as_it_would_alone(queue, call):
    files = queue(b="", a="")
    status, text, complaints = call("run", *files, "--quiet")
    assert (status, complaints, stored()) == (0, "", ["b", "a"])
    alone = [call("run", file, "--quiet")[1] for file in files]
    assert text == f"b.toml: b (1 of 2)\n{alone[0]}\na.toml: a (2 of 2)\n{alone[1]}"


def test_all_files_are_checked_before_the_first_runs(queue, call):
    files = queue(a="", b="sedes = [1]", c="conditions.absent = [4]", d="liars.peers = [9]")
    Path("e.toml").write_text(Path("a.toml").read_text())
    status, text, complaints = call("run", *files, "e.toml", "f.toml")
    assert (status, text, Path("lab-results").exists()) == (2, "", False)
    *mistakes, last = complaints.splitlines()
    said = ("unknown key", "no peer 4", "are not peers", "a.toml is also called 'a'", "No such")
    for mistake, name, words in zip(mistakes, "bcdef", said, strict=True):
        assert mistake.startswith(f"{name}.toml: ")
        assert words in mistake
    assert last == "nothing has run; correct b.toml, c.toml, d.toml, e.toml, f.toml"


def test_an_experiment_that_fails_does_not_lose_the_others(queue, call):
    files = queue(a="", b="job.partition.parts = 4000", c="")
    status, text, complaints = call("run", *files, "--quiet")
    assert (status, stored()) == (1, ["a", "c"])
    assert "b.toml: b (2 of 3)\nfailed\n" in text
    reason, last = complaints.splitlines()
    assert reason.startswith("b.toml: ")
    assert "4000 parts" in reason
    assert last == "1 of 3 experiments failed: b.toml"

    status, text, _ = call("run", *files, "--json")
    a, b, c = map(json.loads, text.splitlines())
    assert (status, stored()) == (1, ["a", "c"])
    assert b == {"file": "b.toml", "experiment": "b", "error": reason.removeprefix("b.toml: ")}
    assert a == {"file": "a.toml", **json.loads(call("run", "a.toml", "--json")[1])}
    assert c["table"]


def test_an_unexpected_error_ends_only_its_experiment(queue, call, monkeypatch):
    def run_spec(spec, **more):
        if spec.job.seed == 0:
            raise BrokenProcessPool("a worker was killed")
        return experiment.run_spec(spec, **more)

    monkeypatch.setattr(unattended, "run_spec", run_spec)
    status, _, complaints = call("run", *queue(a="", b=""), "--quiet")
    assert (status, stored()) == (1, ["b"])
    assert "Traceback" in complaints
    assert "a.toml: BrokenProcessPool: a worker was killed" in complaints


def test_each_experiment_of_a_queue_has_its_own_plot(queue, call):
    assert call("run", *queue(a="", b=""), "--quiet", "--out", "out")[0] == 0
    assert sorted(path.name for path in Path("out").glob("*.png")) == ["plot-1.png", "plot-2.png"]


def test_an_experiment_may_be_saved_as_utf_16(write, call):
    path = write()
    path.write_text(text := path.read_text(), encoding="utf-16", newline="\n")
    assert call("run", path, "--quiet")[0] == 0
    assert Results(Path("lab-results")).description("moons")[1] == text
