"""Folders of Flower apps, alone or beside a real learner."""

import json
import sys
from importlib import import_module

import pytest
import torch

from cli.script_command import script_command
from gossipd.flower.__main__ import main
from gossipd.flower.folder import read_folder, shared_run_config
from gossipd.flower.node_config import parse_node_config
from gossipd.script.runs.config_values import SET
from learner.protocol.messages import AwaitScript, RunLocal
from learner.schema import SchemaError

COMPONENTS = (
    '[tool.flwr.app.components]\nserverapp = "my_app:server"\nclientapp = "my_app:client"\n'
)
MESSAGE_APP = """
import numpy as np
from flwr.app import *
from flwr.clientapp import ClientApp
from flwr.serverapp import ServerApp
from flwr.serverapp.strategy import *
seen = {"fits": []}
client = ClientApp()
server = ServerApp()

@client.train()
def train(message, context):
    seen["node"] = context.node_config
    context.state.setdefault("fits", MetricRecord({"n": 0}))["n"] += 1
    seen["fits"].append(context.state["fits"]["n"])
    step = message.content["config"]["step"]
    arrays = ArrayRecord([message.content["w"].to_numpy_ndarrays()[0] - step])
    return Message(RecordDict({"w": arrays, "m": MetricRecord({"size": 7})}), reply_to=message)

class Halving(FedAvg):
    def configure_train(self, server_round, arrays, config, grid):
        config["step"] /= 2
        return super().configure_train(server_round, arrays, config, grid)

class OwnLoop(Halving):
    def start(self, grid, initial_arrays, num_rounds, train_config, evaluate_fn):
        grid.send_and_receive(self.configure_train(1, initial_arrays, train_config, grid))

def central(round, arrays):
    return MetricRecord({"w": float(arrays.to_numpy_ndarrays()[0][0])})

options = dict(arrayrecord_key="w", weighted_by_key="size", min_available_nodes=150)

@server.main()
def main(grid, context):
    seen["result"] = STRATEGY.start(
        grid, ArrayRecord([np.full(2, 10.0)]), num_rounds=2, evaluate_fn=central,
        train_config=ConfigRecord({"step": context.run_config.get("step-size", 4.0)}),
    )
"""
LEGACY_APP = """
import numpy as np
from flwr.client import ClientApp, NumPyClient
from flwr.client.mod import secaggplus_mod
from flwr.server import *
from flwr.server import ServerApp
from flwr.server.workflow import DefaultWorkflow, SecAggPlusWorkflow
seen = {}

class Client(NumPyClient):
    def get_parameters(self, config):
        return [np.full(2, 10.0)]
    def fit(self, parameters, config):
        return [parameters[0] - config["step"]], 7, {}

def central(round, arrays, config):
    seen[round] = arrays[0][0]
    return 0.0, {}

options = dict(on_fit_config_fn=lambda round: {"step": round}, evaluate_fn=central)
config = ServerConfig(num_rounds=2)
"""
SERVER_FN = """
client = ClientApp(lambda context: Client().to_client())
components = ServerAppComponents(strategy=strategy.FedAvgM(
    fraction_fit=0.5, **options), config=config)
server = ServerApp(server_fn=lambda context: components)
"""
SECURE = """
client = ClientApp(lambda context: Client().to_client(), mods=[secaggplus_mod])
server = ServerApp()

@server.main()
def main(grid, context):
    context = LegacyContext(context, config, strategy.FedAvg(**options))
    DefaultWorkflow(SecAggPlusWorkflow(3, 2))(grid, context)
    seen["final"] = context.state["parameters"].to_numpy_ndarrays()[0][0]
"""


@pytest.fixture(autouse=True)
def own_config(monkeypatch):
    config = import_module("gossipd.script.runs.config")
    monkeypatch.setattr(config, "_declared", config.DeclaredConfig())
    monkeypatch.setenv(config.INHERITED, "")


@pytest.fixture
def write_app(folder, monkeypatch):
    monkeypatch.setenv("FLWR_TELEMETRY_ENABLED", "0")
    monkeypatch.setenv("FLWR_DISABLE_UPDATE_CHECK", "1")
    pytest.importorskip("flwr")
    import_module("gossipd.flower.app")
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    # Only a run without a name or a config can do with a learner that has no daemon.
    monkeypatch.setattr("gossipd.flower.app.RUN_WITHOUT_CONFIG", "")

    def write(code, config=""):
        (folder / "pyproject.toml").write_text(f"{COMPONENTS}[tool.flwr.app.config]\n{config}")
        (folder / "my_app.py").write_text(code)
        return str(folder)

    yield write
    sys.modules.pop("my_app", None)


needs_flower = pytest.mark.filterwarnings("ignore")


def seen():
    return sys.modules["my_app"].seen


def test_the_command_for_a_script_or_a_folder(tmp_path):
    script = tmp_path / "train.py"
    assert script_command(script, ["-x"]) == (sys.executable, str(script), "-x")
    assert script_command(tmp_path / "job.toml", []) is None
    (tmp_path / "pyproject.toml").write_text(COMPONENTS)
    assert script_command(tmp_path, ["-x"])[1:] == ("-m", "gossipd.flower", str(tmp_path), "-x")


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (None, "no pyproject.toml"),
        ("[", "cannot be read"),
        ("tool = 1", "has no .tool.flwr.app.components"),
        (COMPONENTS.replace(":client", ""), "names no clientapp"),
        (COMPONENTS + "[tool.flwr.app.config]\na.b = [1]", "a.b in .* is a list"),
    ],
)
def test_a_folder_that_is_no_app_is_refused(tmp_path, text, words):
    if text is not None:
        (tmp_path / "pyproject.toml").write_text(text)
    with pytest.raises(SchemaError, match=words):
        script_command(tmp_path, [])


def test_set_changes_the_run_config_under_flower_s_names(tmp_path, monkeypatch, capsys):
    long_name = "train.training-arguments.per-device-train-batch-size"
    config = f'model.rate = 0.1\n{long_name} = 8\nprompt = "{"a" * 101}"'
    (tmp_path / "pyproject.toml").write_text(f"{COMPONENTS}[tool.flwr.app.config]\n{config}")
    monkeypatch.setenv("GOSSIPD_ALONE", "1")
    monkeypatch.setenv(SET, json.dumps({"model_rate": "1", "per_device_train_batch_size": "2"}))
    values = shared_run_config(read_folder(tmp_path).run_config)
    assert values == {"model.rate": 1.0, long_name: 2, "prompt": "a" * 101}
    assert "prompt cannot be in the experiment's config" in capsys.readouterr().err


def test_a_node_config_is_read_as_by_flower(monkeypatch):
    monkeypatch.setenv("GOSSIPD_DATA_PART", "2/3")
    text = r"""a="x y" b=3 c=0.5 d=true e=part_{partition-id} f='1' g="C:\scans" h=2026-01-01"""
    values = ["x y", 3, 0.5, True, "part_1", "1", r"C:\scans", "2026-01-01"]
    assert parse_node_config(text) == dict(zip("abcdefgh", values, strict=True))
    with pytest.raises(ValueError, match="'b' is not KEY=VALUE"):
        parse_node_config("a=1 b")


@needs_flower
@pytest.mark.parametrize("strategy", ["Halving", "OwnLoop"])
def test_the_server_app_gives_weights_and_config_and_gets_the_result(
    write_app, monkeypatch, capsys, strategy
):
    path = write_app(MESSAGE_APP.replace("STRATEGY", f"{strategy}(**options)"), "step-size = 4.0")
    monkeypatch.setenv("GOSSIPD_ALONE", "1")
    monkeypatch.setenv(SET, json.dumps({"step_size": "8"}))
    assert main([path, "--node-config", "site=a"]) == 0
    result = seen()["result"]
    assert result.arrays.to_numpy_ndarrays()[0].tolist() == [4, 4]
    assert [metrics["w"] for metrics in result.evaluate_metrics_serverapp.values()] == [10, 6, 4]
    assert seen()["node"] == {"partition-id": 0, "num-partitions": 1, "site": "a"}
    output = capsys.readouterr().err
    assert ("in place of the loop in OwnLoop.start" in output) == (strategy == "OwnLoop")
    assert "does not run" not in output


@needs_flower
def test_a_late_owner_follows_the_schedule_and_forgets_its_early_fit(
    write_app, learner, training, script, monkeypatch
):
    path = write_app(MESSAGE_APP.replace("STRATEGY", "Halving(**options)"))
    monkeypatch.setenv("GOSSIPD_DATA_PART", "2/2")
    earlier = script({"0": torch.full((2,), 20.0)}, steps=2)
    learner.configure()
    learner.round(1)
    assert learner.round(2)[0].kind == "script"
    earlier.ended()
    late = training(lambda: main([path]))
    learner.ask(AwaitScript())
    assert learner.round(3)[1].tolist() == [17.5, 17.5]
    learner.finish()
    assert late.ended() == 0
    assert seen()["fits"] == [1, 1]
    assert "result" not in seen()  # the owner of the first part saves it


@needs_flower
def test_a_server_fn_runs_and_its_strategy_is_named(write_app, monkeypatch, capsys):
    monkeypatch.setenv("GOSSIPD_ALONE", "1")
    assert main([write_app(LEGACY_APP + SERVER_FN)]) == 0
    assert seen() == {0: 10, 1: 9, 2: 7}
    output = capsys.readouterr().err
    assert "does not run the strategy FedAvgM" in output
    assert "not the fraction 0.5" in output


@needs_flower
def test_a_failing_evaluation_of_the_server_does_not_end_the_run(write_app, monkeypatch, capsys):
    monkeypatch.setenv("GOSSIPD_ALONE", "1")
    code = MESSAGE_APP.replace("STRATEGY", "FedMedian(**options)") + "central = open"
    assert main([write_app(code)]) == 0
    assert seen()["result"].arrays.to_numpy_ndarrays()[0].tolist() == [2, 2]
    output = capsys.readouterr().err
    assert output.count("evaluation has failed") == 1
    assert "gossipd manual robustness" in output


@needs_flower
@pytest.mark.parametrize(
    ("strategy", "words"),
    [
        (
            "DifferentialPrivacyServerSideFixedClipping(FedAvg(**options), 1.0, 1.0, 2)",
            "--waive differential-privacy",
        ),
        ("grid.send_and_receive([])", "sends its own messages"),
    ],
)
def test_an_app_that_gossipd_cannot_serve_does_not_train(write_app, capsys, strategy, words):
    assert main([write_app(MESSAGE_APP.replace("STRATEGY", strategy))]) == 1
    assert seen()["fits"] == []
    assert words in capsys.readouterr().err


@needs_flower
def test_secagg_is_refused_in_a_job_without_secure_aggregation(
    write_app, learner, training, capsys
):
    path = write_app(LEGACY_APP + SECURE)
    script = training(lambda: main([path]))
    learner.configure()
    assert learner.round(1)[0].kind == "script"
    assert script.ended() == 1
    assert "--waive secure-aggregation" in capsys.readouterr().err


@needs_flower
@pytest.mark.parametrize("is_secure", [True, False])
def test_secagg_runs_in_a_secure_job_or_with_a_waiver(write_app, learner, training, is_secure):
    path = write_app(LEGACY_APP + SECURE)
    flags = [] if is_secure else ["--waive", "secure-aggregation"]
    script = training(lambda: main([path, *flags]))
    learner.configure(secure=is_secure)
    assert learner.ask(RunLocal(1))[0].samples == 7
    learner.finish()
    assert script.ended() == 0
    assert "final" in seen()
