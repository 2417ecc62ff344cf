"""Wraps Flower's NumPyClient, Client, ClientApp and client_fn in one interface, `Client`.

`Direct` calls a NumPyClient, so Flower need not be installed. The other kinds become a ClientApp,
to which `App` sends the messages that Flower's FedAvg would send. Only then is Flower imported.
"""

from __future__ import annotations

import inspect
import numbers
import time
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Protocol

from gossipd.flower.parameters import Named, named
from gossipd.script.protocol import Refused

Config = Mapping[str, Any]
COUNT = "num-examples"  # the metric by which Flower's strategies weigh a message
MESSAGE_TTL_S = 365 * 24 * 3600.0  # one year, so that a message never expires


@dataclass(frozen=True)
class Result:
    """The result of a client's `fit` or `evaluate`.

    - `arrays`: the parameters after `fit`, as numpy arrays by name; empty after `evaluate`;
    - `count`: the number of examples that were used;
    - `metrics`: the client's metrics. After `evaluate`, they include the loss.
    """

    arrays: Named
    count: int
    metrics: Mapping[str, Any]


class Client(Protocol):
    """The interface of all kinds of Flower clients.

    The methods raise what the client raises, and Refused for a result of another form."""

    def first(self) -> Named:
        """Return the client's initial parameters; an empty dictionary if it provides none."""

    def fit(self, arrays: Named, config: Config, round: int) -> Result:
        """Train from `arrays`."""

    def evaluate(self, arrays: Named, config: Config, round: int) -> Result:
        """Evaluate `arrays`. The count is 0 if the client does not evaluate."""


def client_of(client: Any, *, node_config: Config, run_config: Config) -> Client:
    """Wrap any kind of Flower client. Raises Refused for other objects."""
    client = getattr(client, "numpy_client", client)  # the result of to_client()
    kinds = {kind.__name__ for kind in type(client).__mro__ if kind.__module__.startswith("flwr.")}
    if "ClientApp" in kinds:
        return App(client, node_config, run_config)
    if "Client" in kinds or inspect.isfunction(client):
        from flwr.client import ClientApp

        client_fn = client if inspect.isfunction(client) else lambda context: client
        return App(ClientApp(client_fn=client_fn), node_config, run_config)
    if isinstance(client, type) or not callable(getattr(client, "fit", None)):
        description = (
            f"the class {client.__name__}" if isinstance(client, type) else type(client).__name__
        )
        raise Refused(f"run takes an object of a NumPyClient, or a ClientApp, not {description}")
    return Direct(client)


class Direct:
    """A `Client` that directly calls an object with the methods of a NumPyClient."""

    def __init__(self, client: Any) -> None:
        self._client = client

    def first(self) -> Named:
        if (method := getattr(self._client, "get_parameters", None)) is None:
            return {}
        return named(method({}) if inspect.signature(method).parameters else method())

    def fit(self, arrays: Named, config: Config, round: int) -> Result:
        returned = self._client.fit(list(arrays.values()), dict(config))
        new, count, metrics = _checked_triple(returned, "fit", "parameters")
        return Result(named(new), count, metrics)

    def evaluate(self, arrays: Named, config: Config, round: int) -> Result:
        if not hasattr(self._client, "evaluate"):
            return Result({}, 0, {})
        returned = self._client.evaluate(list(arrays.values()), dict(config))
        loss, count, metrics = _checked_triple(returned, "evaluate", "loss")
        return Result({}, count, {**metrics, "loss": loss})


@dataclass(frozen=True)
class Request:
    """A message for a ClientApp: its type, such as "train", and its RecordDict."""

    message_type: str
    content: Any


class App:
    """A `Client` that sends messages to a ClientApp. An app of the older style has a `client_fn`,
    and a newer one has functions that handle messages. The two name a message's *records*
    differently, which are Flower's containers for arrays, configs and metrics.
    """

    def __init__(self, app: Any, node_config: Config, run_config: Config) -> None:
        from flwr.app import Context, RecordDict

        self._app = app
        self._has_client_fn = _has_client_fn(app)
        # The arguments are the run's id, the node's id, the node config, the state, the run config.
        self._context = Context(0, 1, dict(node_config), RecordDict(), dict(run_config))

    def first(self) -> Named:
        from flwr.app import ConfigRecord, RecordDict

        if not self._has_client_fn:  # only the older style has a message that asks for parameters
            return {}
        content = RecordDict({"getparametersins.config": ConfigRecord()})
        return _arrays(self._ask(Request("get_parameters", content), round=0))

    def fit(self, arrays: Named, config: Config, round: int) -> Result:
        request = self.request("train", arrays, config, round)
        return self.answer_fit(request, arrays, round)

    def evaluate(self, arrays: Named, config: Config, round: int) -> Result:
        return self.answer_evaluate(self.request("evaluate", arrays, config, round), round)

    def request(self, message_type: str, arrays: Named, config: Config, round: int) -> Request:
        """Return the message that Flower's FedAvg would send to "train" or to "evaluate"."""
        from flwr.app import ConfigRecord, RecordDict

        records: dict[str, Any]
        if self._has_client_fn:  # Flower does not document the names of these records
            prefix = "fitins" if message_type == "train" else "evaluateins"
            records = {
                f"{prefix}.parameters": array_record(arrays),
                f"{prefix}.config": ConfigRecord(dict(config)),
            }
        else:
            records = {
                "arrays": array_record(arrays),
                "config": ConfigRecord({**config, "server-round": round}),
            }
        return Request(message_type, RecordDict(records))

    def answer_fit(
        self, request: Request, arrays: Named, round: int, *, count_key: str = COUNT
    ) -> Result:
        """Let the app train on a `request`, which a strategy may have written. The result's arrays
        are ordered like `arrays`.
        """
        reply = self._ask(request, round)
        new = _arrays(reply)
        if new.keys() == arrays.keys():  # a reply may list them in any order
            new = {name: new[name] for name in arrays}
        return Result(new, *self._count_and_metrics(reply, "fitres", count_key))

    def answer_evaluate(self, request: Request, round: int, *, count_key: str = COUNT) -> Result:
        """Let the app evaluate. The count is 0 if it has no function for that."""
        try:
            reply = self._ask(request, round)
        except ValueError as error:
            if not str(error).startswith("No evaluate function registered"):
                raise
            return Result({}, 0, {})
        return Result({}, *self._count_and_metrics(reply, "evaluateres", count_key))

    def clear_state(self) -> None:
        """Forget what the app has kept in its Context."""
        self._context.state.clear()

    def _ask(self, request: Request, round: int) -> Any:
        from flwr.app import Message, Metadata

        message_type = request.message_type
        metadata = Metadata(
            run_id=self._context.run_id,
            message_id=f"{message_type}-{round}",
            src_node_id=0,
            dst_node_id=self._context.node_id,
            reply_to_message_id="",
            group_id=str(round),
            created_at=time.time(),
            ttl=MESSAGE_TTL_S,
            message_type=message_type,
        )
        reply = self._app(Message(content=request.content, metadata=metadata), self._context)
        if reply.has_error():
            reason = reply.error.reason
            raise Refused(f"the ClientApp answers {message_type} with an error: {reason}")
        return reply.content

    def _count_and_metrics(
        self, reply: Any, kind: str, count_key: str
    ) -> tuple[int, dict[str, Any]]:
        """Return a reply's number of examples, and its other metrics.

        An app with a `client_fn` names its records by the `kind` of the reply, "fitres" or
        "evaluateres". Any other app has the number in its metric `count_key`.
        """
        metrics = {k: v for record in reply.metric_records.values() for k, v in record.items()}
        if self._has_client_fn:
            return _count(metrics.pop("num_examples")), {**reply[f"{kind}.metrics"], **metrics}
        if count_key not in metrics:
            raise Refused(f'the ClientApp\'s reply needs a MetricRecord with "{count_key}"')
        return _count(metrics.pop(count_key)), metrics


def array_record(arrays: Named) -> Any:
    """Convert arrays to Flower's ArrayRecord."""
    from flwr.app import Array, ArrayRecord

    return ArrayRecord({name: Array(array) for name, array in arrays.items()})


def _has_client_fn(app: Any) -> bool:
    """Check whether a ClientApp was made from a `client_fn`. Such an app raises ValueError when
    asked for the decorator `train()`. Any other app returns the decorator, which has no effect
    unless it is used.
    """
    try:
        app.train()
    except ValueError:
        return True
    return False


def _arrays(reply: Any) -> Named:
    records = list(reply.array_records.values())
    if len(records) != 1:
        raise Refused(f"the ClientApp's reply needs one ArrayRecord, and has {len(records)}")
    return named({name: array for name, array in records[0].items() if array.data})


def _checked_triple(returned: Any, method: str, first: str) -> tuple[Any, int, Mapping[str, Any]]:
    """Check that the client's `method` has returned (value, number of examples, metrics). `first`
    names the value in the error message.
    """
    is_triple = isinstance(returned, tuple | list) and len(returned) == 3
    if not is_triple or not isinstance(returned[2], Mapping):
        raise Refused(
            f"{method} has to return ({first}, number of examples, dictionary of metrics)"
        )
    return returned[0], _count(returned[1]), returned[2]


def _count(count: Any) -> int:
    if not isinstance(count, numbers.Real) or not float(count).is_integer() or count < 0:
        raise Refused(f"the number of examples must be a whole number from 0, not {count!r:.40}")
    return int(float(count))
