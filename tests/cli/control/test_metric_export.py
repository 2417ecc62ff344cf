"""Metrics for other programs."""

import csv
import io
from dataclasses import replace

import pytest

from cli.control import metric_export
from cli.control.metric_export import (
    MAX_NAME,
    History,
    all_rounds,
    mlflow_names,
    to_mlflow,
    to_tensorboard,
    write_csv,
)

ROWS = [
    {"round": 1, "at": 1e9, "loss": 0.5, "weights": {"a": 1}, "reported": None},
    {"round": 2, "at": 1e9 + 1, "loss": None, "accuracy_after": 0.9, "reported": {"f1": 0.8}},
]
DESCRIBED = {
    "row": 4,
    "name": "../fold 0",
    "config": {"lr": 0.03, "seed": 7},
    "settings": {"training.rounds": 2},
}
FOLD = History("9-0123456789abcdef", "4: ../fold 0, lr=0.03", DESCRIBED, ROWS)


def test_a_runs_name_cannot_leave_its_folder():
    assert FOLD.folder == "4_.._fold_0_lr=0.03"


def test_csv_of_several_runs_has_their_numbers():
    file = io.StringIO()
    write_csv([FOLD, History("1-a", "", None, ROWS[:1])], file, names_runs=True)
    assert [line["run"] for line in csv.DictReader(io.StringIO(file.getvalue()))] == [
        "4",
        "4",
        "1-a",
    ]


def test_csv_has_a_column_for_every_figure_of_any_round():
    file = io.StringIO()
    write_csv([History("", "", None, ROWS)], file)
    assert list(csv.DictReader(io.StringIO(file.getvalue()))) == [
        {"round": "1", "at": "1000000000.0", "loss": "0.5", "accuracy_after": "",
         "reported.f1": ""},
        {"round": "2", "at": "1000000001.0", "loss": "", "accuracy_after": "0.9",
         "reported.f1": "0.8"},
    ]  # fmt: skip


def test_all_rounds_are_fetched_page_by_page(monkeypatch):
    stored = [{"round": number} for number in range(1, 12)]

    def call(target, method, params):
        end = params.get("before") or 99
        found = [row for row in stored if params["since"] <= row["round"] < end]
        return {"history": found[-params["limit"] :]}

    monkeypatch.setattr(metric_export, "call", call)
    monkeypatch.setattr(metric_export, "PAGE", 5)
    assert all_rounds(None) == stored
    assert all_rounds(None, since=7) == stored[6:]


def test_tensorboard_reads_what_was_written(tmp_path):
    pytest.importorskip("tensorboard")
    from tensorboard.backend.event_processing.event_accumulator import EventAccumulator
    from tensorboard.plugins.hparams.metadata import parse_session_start_info_plugin_data
    from tensorboard.util.tensor_util import make_ndarray

    to_tensorboard(FOLD, tmp_path)
    found = EventAccumulator(str(tmp_path))
    found.Reload()
    (event,) = found.Tensors("reported.f1")
    assert (event.step, event.wall_time) == (2, 1e9 + 1)
    assert make_ndarray(event.tensor_proto) == pytest.approx(0.8)
    (content,) = found.PluginTagToContent("hparams").values()
    hparams = parse_session_start_info_plugin_data(content).hparams
    assert hparams["lr"].number_value == 0.03
    assert hparams["run.name"].string_value == "../fold 0"
    assert hparams["training.rounds"].number_value == 2


def test_names_are_written_as_mlflow_accepts_them():
    names = ["loss", "reported.F1: größte/val", "reported.IoU@0.5", "a//b", "a/../b"]
    written = ["loss", "reported.F1_ größte/val", "reported.IoU_0.5", "a__b", "a_.._b"]
    assert list(mlflow_names(names).values()) == written


def test_names_in_mlflow_are_files_that_windows_can_tell_apart():
    names = ["aux", "val/NUL.loss", "auxiliary", "a./b ", "k", "K"]
    written = ["aux_", "val/NUL_.loss", "auxiliary", "a_/b_", "k", "K-2"]
    assert list(mlflow_names(names).values()) == written


@pytest.mark.parametrize(
    "names", [["IoU@5", "IoU_5", "IoU#5", "IoU_5-2"], ["x" * 300, "x" * 299, "x" * MAX_NAME]]
)
def test_names_that_mlflow_would_take_for_one_stay_different(names):
    written = mlflow_names(names)
    assert len(set(written.values())) == len(names)
    assert all(len(name) <= MAX_NAME for name in written.values())
    assert written["IoU_5" if "IoU_5" in names else "x" * MAX_NAME] in names


@pytest.mark.parametrize("is_windows", [False, True])
def test_mlflow_accepts_every_name(is_windows, monkeypatch):
    validation = pytest.importorskip("mlflow.utils.validation")
    monkeypatch.setattr(validation, "is_windows", lambda: is_windows)
    names = ["IoU@0.5", "a//b", "a/", "../a", "/a", ".", "", "%", "x" * 300]
    names += ["F1: val", "a.", "a /b", "a/.. ", "a\\b", "x" * 249 + ".y", "x" * 249 + "/y"]
    for written in mlflow_names([*names, *(f"reported.{name}" for name in names)]).values():
        validation._validate_metric_name(written)
        validation._validate_param(written, "1")
        assert not any(part.endswith((" ", ".")) for part in written.split("/"))


def test_mlflow_keeps_the_rounds_and_the_job(tmp_path, monkeypatch):
    mlflow = pytest.importorskip("mlflow")
    monkeypatch.setenv("MLFLOW_TRACKING_URI", tmp_path.as_uri())
    monkeypatch.setenv("MLFLOW_ALLOW_FILE_STORE", "true")
    rows = [*ROWS, {"round": 3, "at": 1e9 + 2, "reported": {"IoU@0.5": 0.7, "IoU_0.5": 0.6}}]
    job = {"name": "digits", "seed": 1, "optimizer": {"lr": 0.1}}
    run = to_mlflow(replace(FOLD, rounds=rows), "digits", name="fold", peer="alice", job=job)
    client = mlflow.MlflowClient()
    for name, value in (("IoU_0.5-2", 0.7), ("IoU_0.5", 0.6)):
        (metric,) = client.get_metric_history(run, f"reported.{name}")
        assert (metric.value, metric.step) == (value, 3)
    (metric,) = client.get_metric_history(run, "accuracy_after")
    assert (metric.value, metric.step) == (0.9, 2)
    assert client.get_run(run).info.run_name == "fold"
    assert client.get_run(run).data.params == {
        "name": "digits",
        "job.seed": "1",
        "optimizer.lr": "0.1",
        "lr": "0.03",
        "seed": "7",
        "training.rounds": "2",
        "run.name": "../fold 0",
        "run.number": "4",
    }


def test_what_mlflow_refuses_is_an_error_that_the_command_reports(tmp_path, monkeypatch):
    pytest.importorskip("mlflow")
    monkeypatch.setenv("MLFLOW_TRACKING_URI", "nonsense://x")
    with pytest.raises(OSError, match=r"MLflow: .*nonsense"):
        to_mlflow(FOLD, "digits", name="fold", peer="alice", job={})
