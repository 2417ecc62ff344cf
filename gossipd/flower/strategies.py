"""Wraps Flower's two kinds of strategies in one interface, and lists what gossipd leaves out.

A strategy still writes each round's messages for the client, and runs the server's evaluation. Its
aggregation is never called, because the peers mix their models.
"""

from __future__ import annotations

import contextlib
import copy
import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Protocol

import flwr.server.strategy
import flwr.serverapp.strategy
from flwr.app import ConfigRecord
from flwr.common import ndarrays_to_parameters, parameters_to_ndarrays

from gossipd.flower.clients import COUNT, App, Request, array_record
from gossipd.flower.parameters import Named, named
from gossipd.parts import part

# The prefixes of the names of Flower's strategy classes for differential privacy, and for robust
# aggregation.
PRIVATE_STRATEGIES = ("DifferentialPrivacy", "DPFedAvg")
ROBUST_STRATEGIES = ("Bulyan", "FedMedian", "FedTrimmedAvg", "Krum", "MultiKrum")


class Strategy(Protocol):
    """A strategy with the arguments with which its ServerApp has started it."""

    flower_strategy: Any
    rounds: int
    count_key: str
    """The name of the metric by which the strategy weights a client's reply."""

    def first(self) -> Named:
        """Return the initial parameters; an empty dictionary if the client has to provide them."""

    def train_request(self, app: App, arrays: Named, round: int) -> Request | None:
        """Return the training message for this peer's client, if the strategy sends one."""

    def evaluate_request(self, app: App, arrays: Named, round: int) -> Request | None:
        """Return the evaluation message for this peer's client, if the strategy sends one."""

    def evaluate(self, arrays: Named, round: int) -> Mapping[str, Any] | None:
        """Return the metrics of the server's own evaluation, if the app has one."""


class MessageStrategy:
    """A strategy of the current kind (`flwr.serverapp.strategy`), which has a method `start`."""

    def __init__(self, strategy: Any, grid: Any, arguments: Mapping[str, Any]) -> None:
        """`arguments` are the arguments with which the app has called the strategy's `start`."""
        self.flower_strategy = strategy
        self.rounds = int(arguments["num_rounds"])
        self.count_key: str = getattr(with_wrapped(strategy)[-1], "weighted_by_key", COUNT)
        self._grid = grid  # it has the fake clients from which the strategy samples
        self._first = arguments["initial_arrays"]
        self._evaluate_fn: Callable[[int, Any], Any] | None = arguments.get("evaluate_fn")
        self._evaluate_config = copy.deepcopy(arguments.get("evaluate_config") or ConfigRecord())
        # Entry i is the training config before round i + 1. Strategies change the config in place,
        # for example for a learning rate schedule.
        self._train_configs = [copy.deepcopy(arguments.get("train_config") or ConfigRecord())]

    def first(self) -> Named:
        return named(dict(self._first))

    def train_request(self, app: App, arrays: Named, round: int) -> Request | None:
        configure = self.flower_strategy.configure_train
        # A peer may repeat a round, or join in a later round. So start from the config before this
        # round, or from the last known one, and let the strategy configure each round up to this.
        for number in range(min(round, len(self._train_configs)), round + 1):
            config = copy.deepcopy(self._train_configs[number - 1])
            request = self._request(configure, arrays, config, number)
            self._train_configs[number:] = [copy.deepcopy(config)]
        return request

    def evaluate_request(self, app: App, arrays: Named, round: int) -> Request | None:
        config = copy.deepcopy(self._evaluate_config)
        return self._request(self.flower_strategy.configure_evaluate, arrays, config, round)

    def evaluate(self, arrays: Named, round: int) -> Mapping[str, Any] | None:
        return None if self._evaluate_fn is None else self._evaluate_fn(round, array_record(arrays))

    def _request(
        self, configure: Callable[..., Any], arrays: Named, config: Any, round: int
    ) -> Request | None:
        with without_flower_s_log():
            messages = list(configure(round, array_record(arrays), config, self._grid))
        if not messages:
            return None
        message = _own_entry(messages)
        return Request(message.metadata.message_type, copy.deepcopy(message.content))


class LegacyStrategy:
    """A strategy of the older kind (`flwr.server.strategy`), which a `Server` runs."""

    def __init__(self, strategy: Any, client_manager: Any, rounds: int) -> None:
        self.flower_strategy = strategy
        self.rounds = rounds
        self.count_key = COUNT
        self._client_manager = client_manager

    def first(self) -> Named:
        parameters = self.flower_strategy.initialize_parameters(self._client_manager)
        return {} if parameters is None else named(parameters_to_ndarrays(parameters))

    def train_request(self, app: App, arrays: Named, round: int) -> Request | None:
        return self._request(app, "train", self.flower_strategy.configure_fit, arrays, round)

    def evaluate_request(self, app: App, arrays: Named, round: int) -> Request | None:
        configure = self.flower_strategy.configure_evaluate
        return self._request(app, "evaluate", configure, arrays, round)

    def evaluate(self, arrays: Named, round: int) -> Mapping[str, Any] | None:
        evaluation = self.flower_strategy.evaluate(round, legacy_parameters(arrays))
        if evaluation is None:
            return None
        loss, metrics = evaluation
        return {**metrics, "loss": loss}

    def _request(
        self, app: App, message_type: str, configure: Callable[..., Any], arrays: Named, round: int
    ) -> Request | None:
        with without_flower_s_log():
            pairs = configure(round, legacy_parameters(arrays), self._client_manager)
        if not pairs:
            return None
        # There is a pair (client, instruction) for each sampled client.
        _, instruction = _own_entry(pairs)
        sent = named(parameters_to_ndarrays(instruction.parameters))
        return app.request(message_type, sent, instruction.config, round)


def _own_entry(entries: Sequence[Any]) -> Any:
    """Choose this peer's entry from those that a strategy has written for its sampled clients.

    Peers that are simulated on one machine have different parts of the data, so the index of that
    part gives each its own entry. Elsewhere the index is 0.
    """
    index, _ = part()
    return entries[index % len(entries)]


def legacy_parameters(arrays: Named) -> Any:
    """Convert arrays to Flower's Parameters."""
    return ndarrays_to_parameters(list(arrays.values()))


@contextlib.contextmanager
def without_flower_s_log() -> Iterator[None]:
    """Hide Flower's log lines below WARNING. They would say how many clients were sampled, but
    these clients are fakes (`gossipd.flower.server`).
    """
    logger = logging.getLogger("flwr")
    level = logger.level
    logger.setLevel(logging.WARNING)
    try:
        yield
    finally:
        logger.setLevel(level)


def with_wrapped(strategy: Any) -> list[Any]:
    """List a strategy and the strategies that it wraps, the innermost last."""
    kinds = (flwr.serverapp.strategy.Strategy, flwr.server.strategy.Strategy)
    strategies = [strategy]
    while isinstance(inner := getattr(strategies[-1], "strategy", None), kinds):
        strategies.append(inner)
    return strategies


def private_wrapper(strategy: Any) -> str:
    """Name the class with which the server adds noise for differential privacy, or return ''."""
    private = (layer for layer in with_wrapped(strategy) if _is_one_of(layer, PRIVATE_STRATEGIES))
    return next((type(layer).__name__ for layer in private), "")


def left_out(strategy: Any) -> list[str]:
    """Return a warning for each thing that the strategy does under Flower but not under gossipd.
    `gossipd.flower.protections` deals with privacy.
    """
    findings = []
    for layer in with_wrapped(strategy):
        name = type(layer).__name__
        if isinstance(layer, flwr.serverapp.strategy.Strategy):
            method = "aggregate_train"
            fed_avg: type = flwr.serverapp.strategy.FedAvg
            fraction = getattr(layer, "fraction_train", 1.0)
        else:
            method = "aggregate_fit"
            fed_avg = flwr.server.strategy.FedAvg
            fraction = getattr(layer, "fraction_fit", 1.0)
        # If the class has not overridden FedAvg's aggregation, it averages, as gossipd does.
        is_average = getattr(type(layer), method) is getattr(fed_avg, method)
        if _is_one_of(layer, ROBUST_STRATEGIES):
            findings.append(
                f"gossipd does not run the strategy {name}. Unless the job has a robust rule, it"
                " averages all owners, also Byzantine ones: gossipd manual robustness"
            )
        elif not is_average and not _is_one_of(layer, PRIVATE_STRATEGIES):
            findings.append(
                f"gossipd does not run the strategy {name}: it averages the owners' models in place"
                f" of {name}.{method}. If that saves the model, use: gossipctl model export FILE"
            )
        if fraction < 1:
            findings.append(
                f"all owners train in each round, not the fraction {fraction:g} that {name} samples"
            )
    return findings


def _is_one_of(strategy: Any, names: tuple[str, ...]) -> bool:
    """Whether the strategy is of a Flower class whose name begins with one of `names`."""
    return any(
        kind.__module__.startswith("flwr.") and kind.__name__.startswith(names)
        for kind in type(strategy).__mro__
    )
