"""Clients of Flower beside a real learner, or alone."""

import subprocess
import sys
import time

import numpy as np
import pytest
import torch

import gossipd
from gossipd import flower
from gossipd.flower.clients import client_of
from learner.protocol.messages import AwaitScript, Evaluate


class Client:
    """Subtracts 1 in each fit, in place."""

    def __init__(self, *first, counts=(30,), metrics=None):
        self.first = list(first) or [np.full(4, 10.0)]
        self.counts, self.metrics, self.fits = list(counts), metrics or {}, []

    def get_parameters(self, config):
        return self.first

    def fit(self, parameters, config):
        self.fits.append(([array.copy() for array in parameters], config))
        for array in parameters:
            array -= 1
        count = self.counts.pop(0) if len(self.counts) > 1 else self.counts[0]
        return parameters, count, self.metrics

    def evaluate(self, parameters, config):
        mean = parameters[0].mean()
        parameters[0][...] = -99
        return mean, 5, {"val_acc": np.float32(0.5), "site": "a"}


def alone(client, rounds=2, **options):
    return flower.run(client, rounds=rounds, alone=True, **options)


@pytest.mark.parametrize("job", [{}, {"local_steps": 1}, {"local_steps": 5, "delay": 2}])
def test_a_fit_is_a_round(learner, training, capsys, job):
    client = Client(metrics={"train_loss": 0.25, "accuracy": 0.75, "curve": np.ones(2)})
    script = training(lambda: flower.run(client, config=lambda round: {"round": round}))
    assert learner.configure(**job).samples == 30
    for number, expected in enumerate([9, 3.5, 0.75], 1):
        done, sent = learner.round(number, theirs=torch.zeros(4))
        assert sent.tolist() == [expected] * 4
        assert (done.loss, done.figures) == (0.25, {"train_accuracy": 0.75})
        seen, _ = learner.ask(Evaluate())
        assert (seen.test_loss, seen.accuracy) == (expected / 2, 0.5)
    learner.finish()
    assert [array.tolist() for array in script.ended()] == [[0.375] * 4]
    assert [config for _, config in client.fits] == [{"round": n} for n in (1, 2, 3)]
    assert client.first[0].tolist() == [10] * 4
    said = capsys.readouterr().err
    assert said.count("'curve' is no number") == said.count("'site' is no number") == 1


def test_arrays_keep_their_types(learner, training):
    first = [np.array(8), np.full((2, 1), 8, np.float16), np.full(1, 8.0), np.zeros(0, np.float32)]
    script = training(lambda: flower.run(Client(*first)))
    learner.configure()
    learner.round(1, theirs=torch.full((4,), 0.5))
    learner.finish()
    found = script.ended()
    assert [(a.dtype, a.shape) for a in found] == [(a.dtype, a.shape) for a in first]
    assert [a.tolist() for a in found] == [4, [[3.75], [3.75]], [3.75], []]


def test_the_count_may_change_and_a_fit_on_nothing_is_dropped(learner, training, capsys):
    script = training(lambda: flower.run(Client(counts=(30, 0, np.int64(50)))))
    learner.configure()
    rounds = [learner.round(number) for number in (1, 2, 3)]
    learner.finish()
    script.ended()
    assert [(done.samples, sent[0].item()) for done, sent in rounds] == [(30, 9), (1, 9), (50, 8)]
    assert "no examples" in capsys.readouterr().err


@pytest.mark.parametrize(("options", "rounds"), [({}, [1, 3]), ({"samples": 30}, [3])])
def test_a_late_client_fits_from_the_network_s_model(learner, training, script, options, rounds):
    earlier = script({"0": torch.full((4,), 20.0)}, steps=2)
    learner.configure()
    learner.round(1)
    assert learner.round(2)[0].kind == "script"
    earlier.ended()
    client = Client()
    late = training(lambda: flower.run(client, config=lambda n: {"round": n}, **options))
    learner.ask(AwaitScript())
    assert learner.round(3)[1].tolist() == [17] * 4
    learner.finish()
    late.ended()
    assert [config["round"] for _, config in client.fits] == rounds


def test_after_an_error_in_fit_the_learner_takes_another_script(learner, training):
    failing = training(lambda: flower.run(Client(), config=lambda round: {"a": 1 / (2 - round)}))
    learner.configure()
    learner.round(1)
    assert learner.round(2)[0].kind == "script"
    with pytest.raises(ZeroDivisionError):
        failing.ended()
    again = training(lambda: flower.run(Client()))
    learner.ask(AwaitScript())
    assert learner.round(2)[1].tolist() == [8] * 4
    learner.finish()
    again.ended()


@pytest.mark.parametrize("computes", [True, False])
def test_a_long_fit_gives_signs_while_it_computes(monkeypatch, computes):
    signs, looks = [], []

    class Slow(Client):
        def fit(self, parameters, config):
            while len(looks) < 3:
                time.sleep(0.001)
            return super().fit(parameters, config)

    monkeypatch.setattr("gossipd.flower.training.SIGN_S", 0.001)
    monkeypatch.setattr(time, "process_time", lambda: looks.append(0) or len(looks) * computes)
    monkeypatch.setattr(gossipd.Peer, "tell_of_work", lambda peer: signs.append(peer))
    alone(Slow(), rounds=1, samples=1)
    assert bool(signs) == computes


def test_first_parameters_may_be_a_state_dict():
    client, state = Client(), torch.nn.BatchNorm1d(2).state_dict(keep_vars=True)
    found = alone(client, parameters=state)
    assert list(found) == list(state)
    assert found["weight"].tolist() == [-1, -1]
    assert (len(client.fits), state["weight"].tolist()) == (2, [1, 1])


class Unfitted:
    """As scikit-learn's models: the first fit makes the parameters."""

    def get_parameters(self):
        return [self.coef_]

    def fit(self, parameters, config):
        self.coef_ = parameters[0] + 1 if parameters and parameters[0].size == 2 else np.zeros(2)
        return self.get_parameters(), 3, {}


@pytest.mark.parametrize("first", [None, [np.zeros((2, 2))]])
def test_the_first_fit_may_decide_the_shapes(first):
    assert alone(Unfitted(), parameters=first)[0].tolist() == [2, 2]


def test_what_a_server_would_have_sent_is_asked_for():
    class Needy:
        def fit(self, parameters, config):
            return [parameters[0] * config["lr"]], 1, {}

    with pytest.raises(IndexError, match=r"parameters=model\.state_dict\(\)"):
        alone(Needy())
    with pytest.raises(KeyError, match=r"run\(client, config=\{'lr': …\}\)"):
        alone(Needy(), parameters=[np.ones(1)])
    assert alone(Needy(), parameters=[np.ones(1)], config={"lr": 3})[0] == 9


@pytest.mark.parametrize(
    ("result", "words"),
    [
        (None, "fit has to return"),
        (([np.ones(4)], 3), "fit has to return"),
        (([np.ones(4)], -1, {}), "not -1"),
        (([np.ones(4)], float("nan"), {}), "not nan"),
        ((np.ones(4), 3, {}), "not ndarray"),
        (([np.ones(3)], 3, {}), r"parameter 0 from \[4\] to \[3\]"),
        (([np.ones(4)] * 2, 3, {}), "2 arrays, not 1"),
        (([np.array(list("abcd"))], 3, {}), "only real numbers"),
        (([np.full(4, 2**24 + 1)], 3, {}), "whole numbers above"),
    ],
)
def test_a_result_that_cannot_be_averaged_is_refused(result, words):
    client = Client()
    client.fit = lambda parameters, config: result
    with pytest.raises(gossipd.Refused, match=words):
        alone(client, samples=3)


@pytest.mark.parametrize(("given", "words"), [(Client, "the class Client"), ({}, "not dict")])
def test_what_is_no_client_is_refused(given, words):
    with pytest.raises(gossipd.Refused, match=words):
        alone(given)


@pytest.mark.cold
def test_neither_flower_nor_torch_is_imported():
    code = """
import sys, gossipd
class Client:
    def fit(self, parameters, config):
        return [parameters[0] + 1], 1, {}
assert gossipd.flower.run(Client(), parameters=[0.0], rounds=2, alone=True) == [2]
assert not {"flwr", "torch"} & sys.modules.keys()
"""
    subprocess.run([sys.executable, "-c", code], check=True, timeout=60)


@pytest.mark.filterwarnings("ignore")
def test_all_kinds_of_clients_of_the_real_flower(learner, training, monkeypatch):
    monkeypatch.setenv("FLWR_TELEMETRY_ENABLED", "0")
    monkeypatch.setenv("FLWR_DISABLE_UPDATE_CHECK", "1")
    flwr = pytest.importorskip("flwr")
    from flwr.app import ArrayRecord, Message, MetricRecord, RecordDict
    from flwr.clientapp import ClientApp

    class Real(flwr.client.NumPyClient):
        def fit(self, parameters, config):
            return [np.array(array - config["step"]) for array in parameters], 7, {"loss": 0.5}

    class Whole(Real):
        def get_parameters(self, config):
            return first

        def evaluate(self, parameters, config):
            return float(parameters[0]), 3, {"accuracy": 0.25, "site": "a"}

    class Raw(flwr.client.Client):
        def fit(self, ins):
            return Real().to_client().fit(ins)

    def client_fn(context):
        assert context.node_config == {"partition-id": 2}
        return Whole().to_client()

    messages = ClientApp()

    @messages.train()
    def train(message, context):
        counted = context.state.setdefault("fits", MetricRecord({"n": 0}))
        counted["n"] += 1
        assert counted["n"] == message.content["config"]["server-round"]
        arrays = [np.array(a - 2) for a in message.content["arrays"].to_numpy_ndarrays()]
        content = {"model": ArrayRecord(arrays), "m": MetricRecord({context.run_config["by"]: 7})}
        return Message(RecordDict(content), reply_to=message)

    first = [np.array(10 + number) for number in range(12)]  # "10" is sorted before "2"
    expected = [array - 4 for array in first]
    options = {"config": {"step": 2}, "node_config": {"partition-id": 2}}
    for client in (Whole(), Whole().to_client(), client_fn, ClientApp(client_fn)):
        assert alone(client, **options) == expected
    for client in (Real(), Raw(), messages):
        found = alone(client, parameters=first, run_config={"by": "num-examples"}, **options)
        assert found == expected
    with pytest.raises(gossipd.Refused, match="num-examples"):
        alone(messages, parameters=first, run_config={"by": "size"})
    with pytest.raises(KeyError, match="run_config="):
        alone(messages, parameters=first)
    assert client_of(messages, node_config={}, run_config={}).evaluate({}, {}, 1).count == 0

    script = training(lambda: flower.run(ClientApp(client_fn), **options))
    assert learner.configure().samples == 7
    assert learner.round(1)[0].loss == 0.5
    seen, _ = learner.ask(Evaluate())
    assert (seen.test_loss, seen.accuracy) == (8, 0.25)
    learner.finish()
    script.ended()


@pytest.mark.filterwarnings("ignore")
def test_a_client_app_is_told_its_partition(monkeypatch):
    monkeypatch.setenv("FLWR_TELEMETRY_ENABLED", "0")
    monkeypatch.setenv("GOSSIPD_DATA_PART", "2/3")
    flwr = pytest.importorskip("flwr")

    class Real(Client, flwr.client.NumPyClient):
        pass

    def client_fn(context):
        assert context.node_config == {"partition-id": 1, "num-partitions": 3}
        return Real().to_client()

    assert alone(client_fn)[0].tolist() == [8] * 4
