"""Which values `gossipd.config` gives a script."""

import argparse
import json
import os
import subprocess
import sys

import numpy as np
import pytest

import gossipd
from gossipd.client import ControlError
from gossipd.script.runs import config as module
from gossipd.script.runs.config_values import SET, are_equal

DEFAULTS = {"lr": 0.01, "epochs": 3, "augment": False, "optimizer": "sgd"}


@pytest.fixture(autouse=True)
def new_process(monkeypatch):
    monkeypatch.setattr(module, "_declared", module.DeclaredConfig())
    monkeypatch.setattr(module, "_gives_up_at", {})
    monkeypatch.setenv(module.INHERITED, "")


@pytest.fixture
def daemon(monkeypatch):
    """Let `script.config` give these answers in turn; returns the list of those that are left."""

    def give(*changes):
        usual = {"leads": False, "reason": "", "experiment": 4, "config": {}, "is_idle": False}
        answers = [
            usual | {"is_leader_starting": False, "is_refused": False} | change
            for change in changes
        ]
        monkeypatch.setattr(module, "call", lambda *_: answers.pop(0))
        return answers

    return give


def set_flags(monkeypatch, **texts):
    monkeypatch.setenv(SET, json.dumps(texts))


def test_flags_are_read_by_the_types_of_the_defaults(monkeypatch, daemon):
    daemon({"leads": True})
    set_flags(monkeypatch, lr="1", epochs="5", augment="True", optimizer="7")
    values = gossipd.config(**DEFAULTS)
    assert are_equal(values, {"lr": 1.0, "epochs": 5, "augment": True, "optimizer": "7"})


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ({"epoch": "5"}, "did you mean epochs?"),
        ({"epochs": "2.5"}, "must be an integer, because its default is 3"),
        ({"augment": "maybe"}, "true or false"),
        ({"lr": "nan"}, "lr is not finite"),
        ({"optimizer": "a\x1b[2J"}, "control character"),
    ],
)
def test_a_flag_that_does_not_fit_is_refused(monkeypatch, flags, message):
    set_flags(monkeypatch, **flags)
    with pytest.raises(gossipd.Refused, match=message):
        gossipd.config(**DEFAULTS)


def test_a_mistyped_flag_is_one_line(monkeypatch):
    set_flags(monkeypatch, lrr="1")
    command = [sys.executable, "-c", "import gossipd; gossipd.config(lr=0.1)"]
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    assert ended.returncode == 1
    assert ended.stderr.splitlines() == [
        "gossipd: --set lrr: the script's gossipd.config has no such key; did you mean lr?"
    ]


def test_only_the_named_arguments_of_a_leader_are_shared(monkeypatch, daemon, tmp_path):
    daemon({"leads": True})
    set_flags(monkeypatch, epochs="5")
    args = argparse.Namespace(lr=0.5, epochs=3, data="/scans")
    values = gossipd.config(tmp_path, args, "lr", "epochs", seed=1)
    assert values == module.declared_config().values == {"lr": 0.5, "epochs": 5, "seed": 1}
    assert vars(args) == {"lr": 0.5, "epochs": 5, "data": "/scans"}


def test_a_partner_reads_which_of_its_arguments_are_replaced(daemon, capsys):
    daemon({"config": {"lr": 0.25, "epochs": 3}})
    args = argparse.Namespace(lr=0.5, epochs=3)
    gossipd.config(args, "lr", "epochs")
    assert args.lr == 0.25
    assert capsys.readouterr().err == (
        "gossipd: the leader's experiment gives lr=0.25, in place of this script's lr=0.5\n"
    )


@pytest.mark.parametrize(
    ("keys", "defaults", "message"),
    [
        ((), {}, "name the arguments"),
        ((["lr"],), {}, "name the arguments"),
        (("--batch-size",), {}, "did you mean 'batch_size'"),
        (("lr",), {"lr": 1.0}, "both"),
    ],
)
def test_a_namespace_needs_the_names_of_its_arguments(keys, defaults, message):
    with pytest.raises(TypeError, match=message):
        gossipd.config(argparse.Namespace(lr=0.5, batch_size=8, resume=None), *keys, **defaults)


@pytest.mark.parametrize(
    "value", [[None], [[1]], {"a": 1}, ["long"] * 50, print, "x" * 101, 2**60, float("inf")]
)
def test_a_default_is_a_number_a_truth_value_or_a_short_text(value):
    with pytest.raises((TypeError, ValueError), match=r"gossipd\.config: layers"):
        gossipd.config(layers=value)


def test_without_a_daemon_a_script_has_its_own_values_in_plain_types(tmp_path):
    values = gossipd.config(tmp_path, lr=np.float32(0.5), epochs=np.int64(3))
    assert are_equal(values, {"lr": 0.5, "epochs": 3})


def test_a_partner_gets_the_leaders_values_and_keeps_its_further_ones(daemon):
    daemon({"reason": "alice has not begun"}, {"config": {"lr": 1, "epochs": 9}})
    assert are_equal(gossipd.config(**DEFAULTS), DEFAULTS | {"lr": 1.0, "epochs": 9})
    assert are_equal(module.declared_config().values, {"lr": 1, "epochs": 9})


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"path": "/etc"}, "has no such key"),
        ({"epochs": "3"}, "takes an integer"),
        ({"epochs": True}, "takes an integer"),
        ({"augment": 1}, "takes true or false"),
    ],
)
def test_a_partner_gets_nothing_that_it_has_not_declared(daemon, values, message):
    daemon({"config": values})
    with pytest.raises(gossipd.Refused, match=message):
        gossipd.config(**DEFAULTS)


def test_a_finished_partner_waits_while_the_leaders_script_loads(monkeypatch, daemon):
    monkeypatch.setattr(module, "NEXT_EXPERIMENT_S", 0.0)
    old = {"config": {"lr": 0.5}, "is_idle": True}
    daemon(old | {"is_leader_starting": True}, {"config": {"lr": 0.25}, "experiment": 9})
    assert gossipd.config(lr=0.01) == {"lr": 0.25}
    daemon(old)
    assert gossipd.config(lr=0.01) == {"lr": 0.5}


def test_a_child_process_gets_its_parents_values_without_asking(monkeypatch, daemon):
    daemon({"config": {"lr": 0.25}})
    gossipd.config(lr=0.01)
    monkeypatch.setattr(os, "getpid", lambda: -1)
    assert gossipd.config(lr=0.01) == {"lr": 0.25}


@pytest.mark.parametrize("is_worker", [True, False])
def test_only_a_worker_has_its_parents_config_without_a_call(monkeypatch, daemon, is_worker):
    daemon({"config": {"lr": 0.25}})
    gossipd.config(lr=0.01)
    monkeypatch.setattr(module, "_declared", module.DeclaredConfig())
    monkeypatch.setattr(os, "getpid", lambda: -1)
    monkeypatch.setattr("multiprocessing.parent_process", lambda: object() if is_worker else None)
    declared = module.declared_config()
    assert (declared.values, declared.followed) == (({"lr": 0.25}, 4) if is_worker else ({}, 0))
    assert module.declared_config() is declared


def test_a_job_that_cannot_have_experiments_is_named(daemon):
    daemon({"is_refused": True, "reason": "a built-in model"})
    with pytest.raises(gossipd.Refused, match="a built-in model"):
        gossipd.config(lr=0.01)


@pytest.mark.parametrize(("version", "reason"), [("0.8.0", "too old"), ("0.10.0", "no such")])
def test_a_daemon_of_an_earlier_release_is_named(monkeypatch, version, reason):
    def refuse(*_):
        raise ControlError(1, "no such parameter", {"kind": "invalid_params"})

    monkeypatch.setattr(module, "call", refuse)
    monkeypatch.setattr("gossipd.script.runs.old_daemon.call", lambda *_: {"version": version})
    with pytest.raises(gossipd.Refused, match=reason):
        gossipd.config(lr=0.01)


def test_a_flag_is_not_ignored_by_a_script_without_a_config(monkeypatch, tmp_path):
    set_flags(monkeypatch, lr="0.3")
    with pytest.raises(gossipd.Refused, match="--set has no effect"):
        gossipd.attach({"w": np.zeros(2, np.float32)}, data_dir=tmp_path)


@pytest.mark.parametrize(
    ("default", "text", "value"),
    [
        (["q"], "q_proj, v_proj", ["q_proj", "v_proj"]),
        (["q"], '["a,b", "7"]', ["a,b", "7"]),
        (["q"], "", []),
        (["q"], "None", None),
        ((0.9, 0.99), "1,0.5", [1.0, 0.5]),
        ((0.9, 0.99), "[1, 0.5]", [1.0, 0.5]),
        ([], "1,a", [1, "a"]),
        (1.0, "null", None),
        ("cosine", "None", "None"),
        (None, "1e-3", 0.001),
        (None, "all-linear", "all-linear"),
        (None, '["q"]', ["q"]),
    ],
)
def test_a_flag_gives_a_list_or_none(monkeypatch, tmp_path, default, text, value):
    set_flags(monkeypatch, key=text)
    assert are_equal(gossipd.config(tmp_path, key=default), {"key": value})


@pytest.mark.parametrize("text", ["1,a", '["1"]', "[1", "[[1]]"])
def test_a_flag_with_other_items_is_refused(monkeypatch, text):
    set_flags(monkeypatch, sizes=text)
    with pytest.raises(gossipd.Refused, match="a list, each item an integer"):
        gossipd.config(sizes=[64, 32])


def test_a_partner_gets_the_leaders_lists_and_none(daemon):
    args = argparse.Namespace(targets=None, clip=1.0, sizes=(8,))
    daemon({"config": {"targets": ["q"], "clip": None, "sizes": [4, 2]}})
    gossipd.config(args, "targets", "clip", "sizes")
    assert vars(args) == {"targets": ["q"], "clip": None, "sizes": [4, 2]}
    args.targets.append("k")
    assert module.declared_config().values["targets"] == ["q"]
    daemon({"config": {"sizes": ["/etc"]}})
    with pytest.raises(gossipd.Refused, match="each item an integer"):
        gossipd.config(sizes=[8])
