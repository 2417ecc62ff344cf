"""Runs a ServerApp, with gossipd's training in place of its loop over the rounds.

Theory of operation. A Flower ServerApp builds the first weights and a strategy, starts the rounds,
and then saves the result. Flower has three public methods that run the rounds: `Strategy.start`,
`Server.fit` for a `server_fn`, and the call of a `DefaultWorkflow`. While the app runs, these
methods are replaced. Each replacement calls the function `train` of `ServerRun`, which trains with
the other gossipd peers, and returns the outcome in Flower's form. So the app's own code before and
after the rounds runs unchanged.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import math
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any, NoReturn

from flwr.app import Context, MetricRecord, RecordDict
from flwr.common import parameters_to_ndarrays
from flwr.server import History, Server, ServerAppComponents, SimpleClientManager
from flwr.server.workflow import DefaultWorkflow, SecAggPlusWorkflow
from flwr.serverapp import Grid, ServerApp
from flwr.serverapp.strategy import Result
from flwr.serverapp.strategy import Strategy as FlowerStrategy

from gossipd.flower.clients import Config, array_record
from gossipd.flower.parameters import Named, named
from gossipd.flower.strategies import (
    LegacyStrategy,
    MessageStrategy,
    Strategy,
    legacy_parameters,
    with_wrapped,
    without_flower_s_log,
)
from gossipd.script.protocol import Refused
from gossipd.script.terminal import say

MIN_NODES = 100  # in `_Grid`; enough for an app that waits until some clients are connected
USE_A_STRATEGY = (
    "gossipd runs apps that train one model with a strategy, such as FedAvg().start(…). For"
    " another client, call gossipd.flower.run in a script (gossipd manual flower)"
)

MetricsByRound = dict[int, Mapping[str, Any]]


@dataclass
class Outcome:
    """The result of the training. The metrics are by round.

    - `arrays`: the final parameters, which all peers share;
    - `train_metrics`, `evaluate_metrics`: the metrics from this peer's client;
    - `server_metrics`: the metrics from the ServerApp's own evaluation.
    """

    arrays: Named = field(default_factory=dict)
    train_metrics: MetricsByRound = field(default_factory=dict)
    evaluate_metrics: MetricsByRound = field(default_factory=dict)
    server_metrics: MetricsByRound = field(default_factory=dict)


class _SendsMessages(BaseException):
    """The app has tried to send messages, so it has its own loop over the rounds. This is no
    Exception, so that the app's `except Exception` cannot hide it.
    """


class _Grid(Grid):  # type: ignore[misc]
    """A fake of Flower's Grid, through which a ServerApp reaches its clients, the *nodes*. It has
    node ids for strategies to sample, and sends no messages.
    """

    def __init__(self) -> None:
        self._nodes = MIN_NODES

    def provide_for(self, strategy: Any) -> None:
        """Raise the number of fake nodes to the number that the strategy waits for."""
        # Look for settings such as `min_available_nodes`, also in wrapped strategies.
        for layer in with_wrapped(strategy):
            for name, value in vars(layer).items():
                if name.startswith("min_") and name.endswith(("_nodes", "_clients")):
                    self._nodes = max(self._nodes, value or 0)

    @property
    def run(self) -> Any:
        return SimpleNamespace(run_id=0)

    def set_run(self, run: Any) -> None:
        """There is only one run."""

    def get_node_ids(self) -> list[int]:
        return list(range(2, self._nodes + 2))  # the id 1 belongs to the server

    def _refuse(self, *arguments: Any, **options: Any) -> NoReturn:
        raise _SendsMessages

    create_message = _refuse
    push_messages = _refuse
    pull_messages = _refuse
    send_and_receive = _refuse


class ServerRun:
    """One run of a ServerApp."""

    def __init__(
        self, train: Callable[[Strategy], Outcome], on_secure_aggregation: Callable[[], None]
    ) -> None:
        """`train` trains with gossipd for the app's strategy. `on_secure_aggregation` is called
        before it if the app's workflow asks for Flower's secure aggregation.
        """
        self._train = train
        self._on_secure_aggregation = on_secure_aggregation
        self._grid = _Grid()
        self._has_trained = False
        self._history = History()  # the metrics from `_fit`, which `_run_workflow` needs too

    def run(self, app: Any, run_config: Config) -> None:
        """Run the ServerApp. Raises Refused for an app without a strategy, and whatever the app or
        `train` raises.
        """
        # The first arguments are the run's id, the server's node id, the node config and the state.
        context = Context(0, 1, {}, RecordDict(), dict(run_config))
        self._enable_messages(context)
        with contextlib.ExitStack() as stack:
            for kind in _with_subclasses(FlowerStrategy):
                if "start" in vars(kind):
                    stack.enter_context(_replaced(kind, "start", self._start_replacement(kind)))
            stack.enter_context(_replaced(Server, "fit", self._fit))
            stack.enter_context(_replaced(DefaultWorkflow, "__call__", self._run_workflow))
            try:
                app(self._grid, context)
            except _SendsMessages:
                raise Refused(f"the ServerApp sends its own messages. {USE_A_STRATEGY}") from None
        if not self._has_trained:
            raise Refused(f"the ServerApp has ended without training. {USE_A_STRATEGY}")

    def _enable_messages(self, context: Context) -> None:
        """Let strategies create messages. Newer releases of Flower refuse that until their runtime
        knows the sender. The public way to set the sender is to run a ServerApp with a `server_fn`,
        so this runs an empty one.
        """
        server = Server(client_manager=SimpleClientManager())
        with without_flower_s_log(), _replaced(Server, "fit", lambda *_, **__: (History(), 0.0)):
            ServerApp(server_fn=lambda _: ServerAppComponents(server=server))(self._grid, context)

    def _train_once(self, strategy: Strategy) -> Outcome:
        if self._has_trained:
            raise Refused(f"the ServerApp starts a second strategy. {USE_A_STRATEGY}")
        self._has_trained = True
        return self._train(strategy)

    def _start_replacement(self, kind: type[FlowerStrategy]) -> Callable[..., Any]:
        start = kind.start

        def replacement(strategy: Any, *arguments: Any, **options: Any) -> Any:
            self._grid.provide_for(strategy)
            # A subclass's `start` without the usual parameters runs unchanged. It may still call
            # the base class's `start`.
            call = inspect.signature(start).bind(strategy, *arguments, **options)
            call.apply_defaults()
            if not {"initial_arrays", "num_rounds"} <= call.arguments.keys():
                return start(strategy, *arguments, **options)
            adapted_strategy = MessageStrategy(strategy, self._grid, call.arguments)
            # A subclass's own `start` may prepare the strategy, so it runs first. If it calls the
            # base class's `start`, the replacement of that method trains. If it tries to send
            # messages, it has its own loop over the rounds, and the training below replaces that.
            if kind is not FlowerStrategy:
                with contextlib.suppress(_SendsMessages):
                    return start(strategy, *arguments, **options)
                say(
                    f"gossipd runs the rounds in place of the loop in {kind.__name__}.start. What"
                    " that loop logs or saves is left out; see: gossipctl metrics"
                )
            outcome = self._train_once(adapted_strategy)
            return Result(
                arrays=array_record(outcome.arrays),
                train_metrics_clientapp=_records(outcome.train_metrics),
                evaluate_metrics_clientapp=_records(outcome.evaluate_metrics),
                evaluate_metrics_serverapp=_records(outcome.server_metrics),
            )

        return replacement

    def _fit(self, server: Any, num_rounds: int, timeout: float | None) -> tuple[History, float]:
        """Replace `Server.fit`, which runs Flower's older (*legacy*) kind of strategy. Returns the
        History and the elapsed seconds.
        """
        if type(server).fit_round is not Server.fit_round:
            say(f"gossipd runs the rounds, and does not call {type(server).__name__}.fit_round")
        self._grid.provide_for(server.strategy)
        began = time.monotonic()
        strategy = LegacyStrategy(server.strategy, server.client_manager(), num_rounds)
        outcome = self._train_once(strategy)
        server.parameters = legacy_parameters(outcome.arrays)
        self._history = _history(outcome)
        return self._history, time.monotonic() - began

    def _run_workflow(self, workflow: Any, grid: Any, context: Any) -> None:
        """Replace the call of a `DefaultWorkflow`: train with the strategy in the LegacyContext,
        and store the results in that context.
        """
        fit_workflow = workflow.fit_workflow
        if isinstance(fit_workflow, SecAggPlusWorkflow):
            self._on_secure_aggregation()
        elif fit_workflow is not DefaultWorkflow().fit_workflow:
            name = getattr(fit_workflow, "__name__", type(fit_workflow).__name__)
            say(f"gossipd does not run the workflow {name}: it averages the owners' models")
        # Run the strategy through a plain Server. That calls `Server.fit`, and so `_fit`.
        server = Server(client_manager=context.client_manager, strategy=context.strategy)
        components = ServerAppComponents(server=server, config=context.config)
        ServerApp(server_fn=lambda _: components)(grid, context)
        context.history = self._history
        context.state["parameters"] = array_record(named(parameters_to_ndarrays(server.parameters)))


@contextlib.contextmanager
def _replaced(kind: type, name: str, function: Callable[..., Any]) -> Iterator[None]:
    """Replace a method within this block. `function` gets the object as its first argument."""
    original = vars(kind)[name]
    setattr(kind, name, functools.wraps(original)(lambda *args, **kw: function(*args, **kw)))
    try:
        yield
    finally:
        setattr(kind, name, original)


def _with_subclasses(kind: type) -> set[type]:
    return {kind}.union(*map(_with_subclasses, kind.__subclasses__()))


def _records(metrics: MetricsByRound) -> dict[int, MetricRecord]:
    return {round: MetricRecord(dict(values)) for round, values in metrics.items()}


def _history(outcome: Outcome) -> History:
    """Convert an outcome's metrics to the History that a legacy app expects. In Flower's words, the
    clients' metrics are "distributed", and the server's are "centralized".
    """
    history = History()
    for round, metrics in outcome.train_metrics.items():
        history.add_metrics_distributed_fit(round, dict(metrics))
    for round, metrics in outcome.evaluate_metrics.items():
        others = dict(metrics)
        history.add_loss_distributed(round, others.pop("loss", math.nan))
        history.add_metrics_distributed(round, others)
    for round, metrics in outcome.server_metrics.items():
        others = dict(metrics)
        history.add_loss_centralized(round, others.pop("loss"))
        history.add_metrics_centralized(round, others)
    return history
