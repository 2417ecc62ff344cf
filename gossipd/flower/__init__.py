"""Runs a client or a whole app that was written for Flower as a peer, without a server.

    parameters = gossipd.flower.run(MyClient(), rounds=20)

Start reading at `training`, which takes a client through the rounds. `python -m gossipd.flower`
runs a whole app with its ServerApp (`app`).

A *fit* is one call of the client's `fit`, which trains a whole turn. The *early fit* runs before
the client attaches. In Flower's words, the *run config* has an app's hyperparameters, and the *node
config* has the values of one client, such as the path of its data.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Mapping
from functools import partial
from typing import Any

from gossipd.client import locate
from gossipd.flower.calls import Calls, Configs
from gossipd.flower.clients import Config, client_of
from gossipd.flower.node_config import partition_config
from gossipd.flower.parameters import named
from gossipd.flower.training import Training, rounds_of
from gossipd.script.processes.process_peers import is_alone
from gossipd.script.runs.config import declared_config
from gossipd.script.runs.run_length import fit_to_flower, for_flower

__all__ = ["run"]

KEY_REMEDY = (
    "there is no server that sends {key}. If the client reads it from its config, write"
    " gossipd.flower.run(client, config={{{key}: …}}); for a Context, node_config= or run_config="
)


def run(
    client: Any,
    *,
    rounds: int = 0,
    parameters: Any = None,
    config: Configs | None = None,
    evaluate_config: Configs | None = None,
    node_config: Config | None = None,
    run_config: Config | None = None,
    run: str = "",
    samples: int = 0,
    weighted: bool = True,
    agree: Mapping[str, Any] | None = None,
    data_dir: str | os.PathLike[str] | None = None,
    alone: bool = False,
) -> Any:
    """Train until the job is finished. Returns the joint parameters as numpy arrays: a list, or a
    dictionary if `parameters` is one.

    Arguments:
    - `client`: a NumPyClient or any object with its `fit`, a Client, a ClientApp or a client_fn;
    - `rounds`: the number of rounds, if this peer has submitted the job and the job does not set
      `training.rounds`;
    - `weighted`: if true, such a run weights each peer by its number of examples. If false, the
      job's own weighting stays;
    - `parameters`: the initial parameters, as a list or dictionary of arrays or tensors. The
      default is the client's own parameters;
    - `config`: the config for `fit`. It is a dictionary, or a function that takes the round (from
      1) and returns a dictionary;
    - `evaluate_config`: the config for `evaluate`; by default the same as `config`;
    - `node_config`, `run_config`: for a ClientApp's Context. The default `node_config` has
      "partition-id" and "num-partitions" from `gossipd.part`;
    - `samples`: the number of examples that `fit` will return. If it is 0, `fit` is called once
      before the first round, to learn that number;
    - `run`, `agree`, `data_dir`, `alone`: see `gossipd.attach`.

    Raises what the client raises; the daemon then waits for another script. Raises NotRunning
    without a daemon, and Refused if the client's results cannot be averaged with the network's.
    """
    if rounds < 0 or samples < 0:
        raise ValueError("rounds and samples cannot be negative")
    if node_config is None:
        node_config = partition_config()
    calls = Calls(
        client_of(client, node_config=node_config, run_config=run_config or {}),
        config or {},
        (config or {}) if evaluate_config is None else evaluate_config,
        key_remedy=KEY_REMEDY,
    )
    alone = alone or is_alone()
    # Adapt the current job to the client. A named run, or a run with a config, is adapted later by
    # `fit_job` instead.
    if not (alone or run or declared_config().values):
        fit_to_flower(locate(data_dir=data_dir), rounds, weighted=weighted)

    initial_parameters = calls.first() if parameters is None else named(parameters)
    training = Training(calls, initial_parameters, samples=samples)
    peer = training.attach(
        rounds=rounds,
        weighted=weighted,
        fit_job=partial(for_flower, rounds=rounds, weighted=weighted),
        run=run,
        alone=alone,
        agree=agree,
        data_dir=data_dir,
    )
    with contextlib.closing(peer):
        for round in rounds_of(peer, rounds_alone=rounds):
            training.fit(peer, round)
    joint = training.parameters.for_client()
    return joint if isinstance(parameters, Mapping) else list(joint.values())
