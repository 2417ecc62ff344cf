"""Run a client that was written for Flower as a peer, without a server.

    parameters = gossipd.flower.run(MyClient(), rounds=20)

Rules kept here:
- one `fit` is a whole turn, whatever the job's `training.local_steps` and `delay` are. So a job
  with `training.round_s` refuses the client;
- peers need each other's weights before the first exchange, and only `fit` tells them. So the
  client fits once before it attaches. That is its first round if the network starts from the same
  parameters, and is dropped otherwise;
- the parameters of a fit on no examples are dropped.
"""

from __future__ import annotations

import contextlib
import os
import re
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any

from gossipd.attaching import attach
from gossipd.client import locate
from gossipd.flower.clients import Client, Config, Result, client_of
from gossipd.flower.parameters import Named, Parameters, named, shapes
from gossipd.peer import Peer
from gossipd.script.config import declared_config
from gossipd.script.plan import USUAL_ROUNDS, check_weighting, for_flower, plan_fits
from gossipd.script.process_peers import is_alone
from gossipd.script.protocol import Refused
from gossipd.script.record_count import CountedMetrics
from gossipd.script.terminal import say

__all__ = ["run"]

Configs = Config | Callable[[int], Config]
SIGN_S = 2.0  # a daemon reports a stall after 5 s without a step
BUSY = 0.01  # the share of a core above which a process is not idle; a guess
NO_PARAMETERS = (
    "the client has no parameters before its first fit. Give run those that Flower's server starts"
    " from: parameters=model.state_dict(), or a list of arrays"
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

    `client` is a NumPyClient or any object with its `fit`, a Client, a ClientApp or a client_fn.
    `rounds` is the length of a run that this peer founds, unless the job says `training.rounds`.
    Such a run weighs each peer by its number of examples; with `weighted=False`, as the job says.
    `parameters` are the first ones, by default the client's: a list or dictionary of arrays or
    tensors. `config` is for `fit`: a dictionary, or a function of the round (from 1) that returns
    one. `evaluate` gets it too, unless there is an `evaluate_config`. `node_config` and
    `run_config` are for a ClientApp's Context. `samples` is the number of examples that `fit` will
    return: with it, no fit comes before the first round. For the others, see `gossipd.attach`.

    Raises what the client raises; the daemon then waits for another script. Raises NotRunning
    without a daemon, and Refused if the client's results cannot be averaged with the network's.
    """
    if rounds < 0 or samples < 0:
        raise ValueError("rounds and samples cannot be negative")
    calls = _Calls(
        client_of(client, node_config=node_config or {}, run_config=run_config or {}),
        config or {},
        (config or {}) if evaluate_config is None else evaluate_config,
    )
    alone = alone or is_alone()
    if not (alone or run or declared_config().values):  # a new run gets its plan from `fit_job`
        plan_fits(locate(data_dir=data_dir), rounds, weighted=weighted)

    first = calls.first() if parameters is None else named(parameters)
    training = _Training(calls, first, samples)
    peer = attach(
        training.parameters.exchanged,
        found_samples=training.samples,
        evaluate=training.evaluate,
        agree=agree,
        data_dir=data_dir,
        alone=alone,
        in_trainer=True,
        has_trained=training.starts_from_fit,
        whole_turns=True,
        run=run,
        fit_job=partial(for_flower, rounds=rounds, weighted=weighted),
    )
    with contextlib.closing(peer):
        if weighted and not alone:
            check_weighting(locate(data_dir=data_dir))
        if rounds and peer.rounds and peer.rounds != rounds:
            say(f"the job has {peer.rounds} rounds, not the {rounds} of this script")
        if alone:
            training.fit_alone(peer, rounds or USUAL_ROUNDS)
        else:
            training.fit_until_finished(peer)
    joint = training.parameters.for_client()
    return joint if isinstance(parameters, Mapping) else list(joint.values())


class _Training:
    """A client's parameters through its rounds."""

    def __init__(self, calls: _Calls, first: Named, samples: int) -> None:
        """Fits once, unless the `first` parameters and the `samples` are known. Raises Refused."""
        self._calls = calls
        self._first = first
        self._round = 0  # the last one in which the client has fitted
        self._early_fit: Result | None = None
        self.samples = samples
        self.starts_from_fit = False
        start = first
        if not samples or not first:
            self._early_fit = calls.fit(named(first), 1)
            self.samples = self._early_fit.count
            # scikit-learn decides the shapes of a model when it fits.
            if self.samples and shapes(self._early_fit.arrays) != shapes(first):
                self.starts_from_fit = True
                start = self._early_fit.arrays
        if not start:
            raise Refused(NO_PARAMETERS)
        self.parameters = Parameters(start)

    def evaluate(self) -> dict[str, float]:
        """Let the client evaluate the current parameters."""
        result = self._calls.evaluate(self.parameters.for_client(), max(1, self._round))
        if not result.count:
            return {}
        return CountedMetrics(self._calls.figures(result.metrics), result.count)

    def fit_until_finished(self, peer: Peer) -> None:
        """Fit once in each round of the job."""
        while not peer.finished:
            self._fit(peer, peer.round)

    def fit_alone(self, peer: Peer, rounds: int) -> None:
        """Fit so many times, without a network."""
        for round in range(1, rounds + 1):
            self._fit(peer, round)

    def _fit(self, peer: Peer, round: int) -> None:
        self._round = round
        result = self._early_fit
        self._early_fit = None
        if result is None or round > 1 or not self.parameters.are(self._first):
            with _signs_of_work(peer):
                result = self._calls.fit(self.parameters.for_client(), round)
        if result.count:
            self.parameters.take(result.arrays)
        _end_round(peer, result.count, self._calls.figures(result.metrics))


@contextlib.contextmanager
def _signs_of_work(peer: Peer) -> Iterator[None]:
    """A fit may take longer than neighbours wait for a step. So they hear of it while this process
    computes, and not if it hangs."""
    is_done = threading.Event()

    def watch() -> None:
        used_s = time.process_time()
        while not is_done.wait(SIGN_S):
            before_s = used_s
            used_s = time.process_time()
            if used_s - before_s > BUSY * SIGN_S:
                peer.tell_of_work()

    thread = threading.Thread(target=watch, name="gossipd", daemon=True)
    thread.start()
    try:
        yield
    finally:
        is_done.set()
        thread.join()


def _end_round(peer: Peer, count: int, figures: dict[str, float]) -> None:
    loss = figures.pop("loss", None)
    if "accuracy" in figures:  # that name is for held-out records
        figures["train_accuracy"] = figures.pop("accuracy")
    peer.report(**figures)
    peer.end_turn(loss=loss, samples=count)


class _Calls:
    """Calls a client with its config, and explains what Flower's server would have provided."""

    def __init__(self, client: Client, config: Configs, evaluate_config: Configs) -> None:
        self._client = client
        self._config = config
        self._evaluate_config = evaluate_config
        self._printed: set[str] = set()

    def first(self) -> Named:
        """See `Client`."""
        try:
            with _missing_keys_explained():
                return self._client.first()
        except AttributeError as error:  # also scikit-learn's NotFittedError
            say(f"get_parameters fails before the first fit ({error}); fit gets no parameters")
            return {}

    def fit(self, arrays: Named, round: int) -> Result:
        """See `Client`."""
        try:
            with _missing_keys_explained():
                result = self._client.fit(arrays, _of_round(self._config, round), round)
        except Exception as error:
            if not arrays:
                error.add_note(f"gossipd: {NO_PARAMETERS}")
            raise
        if not result.count:
            self._say_once("fit has had no examples: this peer only passes the others' model on")
        return result

    def evaluate(self, arrays: Named, round: int) -> Result:
        """See `Client`."""
        with _missing_keys_explained():
            return self._client.evaluate(arrays, _of_round(self._evaluate_config, round), round)

    def figures(self, metrics: Mapping[str, Any]) -> dict[str, float]:
        """The metrics that are numbers. The only one with a name such as `eval_loss` is the loss,
        and likewise the accuracy."""
        numbers: dict[str, float] = {}
        for name, value in metrics.items():
            if hasattr(value, "__float__") and not isinstance(value, str | bytes):
                with contextlib.suppress(TypeError, ValueError, RuntimeError):  # several values
                    numbers[str(name)] = float(value.item() if hasattr(value, "item") else value)
            if str(name) not in numbers:
                self._say_once(f"the metric {name!r} is no number, and is not shown")
        for usual, pattern in (("loss", "loss$"), ("accuracy", r"(^|[\W_])acc(uracy)?$")):
            similar = [name for name in numbers if re.search(pattern, name, re.IGNORECASE)]
            if len(similar) == 1:
                numbers[usual] = numbers.pop(similar[0])
        return numbers

    def _say_once(self, text: str) -> None:
        if text not in self._printed:
            self._printed.add(text)
            say(text)


def _of_round(configs: Configs, round: int) -> Config:
    return configs(round) if callable(configs) else configs


@contextlib.contextmanager
def _missing_keys_explained() -> Iterator[None]:
    try:
        yield
    except KeyError as error:
        error.add_note(
            f"gossipd: there is no server that sends {error}. If the client reads it from its"
            f" config, write gossipd.flower.run(client, config={{{error}: …}}); for a Context,"
            " node_config= or run_config="
        )
        raise
