"""Call a Flower client with its config, read its metrics, and explain its errors."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from gossipd.flower.clients import Client, Config, Result
from gossipd.flower.parameters import Named
from gossipd.script.terminal import say

Configs = Config | Callable[[int], Config]
NO_PARAMETERS = (
    "the client has no parameters before its first fit. Give run those that Flower's server starts"
    " from: parameters=model.state_dict(), or a list of arrays"
)


class Calls:
    """Calls a client with its config, and explains what Flower's server would have provided."""

    def __init__(
        self, client: Client, config: Configs, evaluate_config: Configs, *, key_remedy: str
    ) -> None:
        """`key_remedy` says how to give the client a missing `{key}`."""
        self._key_remedy = key_remedy
        self._client = client
        self._config = config
        self._evaluate_config = evaluate_config
        self._printed: set[str] = set()

    def first(self) -> Named:
        """Return the client's own parameters; none if it has none yet."""
        try:
            with self._missing_keys_explained():
                return self._client.first()
        except AttributeError as error:  # also scikit-learn's NotFittedError
            say(f"get_parameters fails before the first fit ({error}); fit gets no parameters")
            return {}

    def fit(self, arrays: Named, round: int) -> Result:
        """Let the client train from `arrays`."""
        try:
            with self._missing_keys_explained():
                result = self._client.fit(arrays, _config_of_round(self._config, round), round)
        except Exception as error:
            if not arrays:
                error.add_note(f"gossipd: {NO_PARAMETERS}")
            raise
        if not result.count:
            self._say_once("fit has had no examples: this peer only passes the others' model on")
        return result

    def evaluate(self, arrays: Named, round: int) -> Result:
        """Let the client evaluate `arrays`."""
        with self._missing_keys_explained():
            return self._client.evaluate(
                arrays, _config_of_round(self._evaluate_config, round), round
            )

    def figures(self, metrics: Mapping[str, Any]) -> dict[str, float]:
        """Return the metrics that are numbers. If exactly one has a name such as `eval_loss`, it is
        renamed to "loss". The same holds for "accuracy"."""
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

    @contextlib.contextmanager
    def _missing_keys_explained(self) -> Iterator[None]:
        try:
            yield
        except KeyError as error:
            error.add_note(f"gossipd: {self._key_remedy.format(key=error)}")
            raise

    def _say_once(self, text: str) -> None:
        if text not in self._printed:
            self._printed.add(text)
            say(text)


def _config_of_round(configs: Configs, round: int) -> Config:
    return configs(round) if callable(configs) else configs
