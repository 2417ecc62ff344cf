"""Train your own PyTorch script in a gossipd network, and control a daemon from Python.

This is the only package of the project that other programs import. It imports none of the project's
other packages, because scripts often have their own modules called `cli` or `learner`.
(`gossipd.launch` starts gossipd's own programs, and is not for scripts.)

    peer = gossipd.attach(model)          # then peer.step(loss=loss) after each optimizer step
    config = gossipd.config(lr=0.01)      # the values of the experiment that the leader runs
    folder = gossipd.run_folder()         # for the checkpoints of that experiment's run
    index, count = gossipd.part()         # in a trial on one machine: this owner's part of the data
    daemon = gossipd.connect()            # then daemon.call("train.status")
    daemon = gossipd.start("alice")       # the same, for a new daemon with this data directory
    gossipd.load("model.safetensors").predict({"age": 61, "smoker": "yes"})

Start reading at `attaching` and `peer` for training scripts, and at `daemon` and `client` for the
control API.
"""

from __future__ import annotations

import importlib
import os
from typing import TYPE_CHECKING, Any

from gossipd.system import folders as _folders  # noqa: F401  # it notes the working directory now

if TYPE_CHECKING:
    from gossipd.attaching import attach
    from gossipd.averaging import Average, AverageFailed
    from gossipd.client import ControlError
    from gossipd.daemon import Daemon, connect
    from gossipd.exports.loading import load
    from gossipd.inputs.model_file import Model
    from gossipd.parts import part, split
    from gossipd.peer import Peer
    from gossipd.script.metrics.best_model import BestModel
    from gossipd.script.protocol import NotRunning, Refused
    from gossipd.script.runs.config import config
    from gossipd.script.runs.identity import run_folder
    from gossipd.starting import StartedDaemon, start
    from gossipd.totals import total

__all__ = [
    "Average",
    "AverageFailed",
    "BestModel",
    "ControlError",
    "Daemon",
    "Model",
    "NotRunning",
    "Peer",
    "Refused",
    "StartedDaemon",
    "attach",
    "config",
    "connect",
    "load",
    "part",
    "run_folder",
    "split",
    "start",
    "total",
]

# The module of each public name. It is imported at the name's first use, so that `gossipctl`, which
# needs only the client, starts quickly.
_MODULES = {
    "Average": "averaging",
    "AverageFailed": "averaging",
    "BestModel": "script.metrics.best_model",
    "ControlError": "client",
    "Daemon": "daemon",
    "Model": "inputs.model_file",
    "NotRunning": "script.protocol",
    "Peer": "peer",
    "Refused": "script.protocol",
    "StartedDaemon": "starting",
    "attach": "attaching",
    "config": "script.runs.config",
    "connect": "daemon",
    "load": "exports.loading",
    "part": "parts",
    "run_folder": "script.runs.identity",
    "split": "parts",
    "start": "starting",
    "total": "totals",
}

if "GOSSIPD_WRITES" in os.environ:  # only in the scripts of a trial
    importlib.import_module("gossipd.trial.writes").watch()
if "GOSSIPD_BROKER" in os.environ:  # only in an offered script's sandbox
    importlib.import_module("gossipd.confined").adapt_script()


def __getattr__(name: str) -> Any:
    if name == "flower":
        return importlib.import_module(f"{__name__}.flower")
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    attribute = getattr(importlib.import_module(f"{__name__}.{_MODULES[name]}"), name)
    globals()[name] = attribute
    return attribute
