"""Calls a Flower client in place of Flower's server, with each round's config."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from gossipd.flower.clients import Client, Config, Result
from gossipd.flower.parameters import Named
from gossipd.script.terminal import say

# A config, or a function that returns the config for a round.
Configs = Config | Callable[[int], Config]
NO_PARAMETERS = (
    "the client has no parameters before its first fit. Pass the initial parameters to run():"
    " parameters=model.state_dict(), or a list of arrays"
)


class Calls:
    """Calls a client, adds hints to its errors, and converts its metrics to numbers."""

    def __init__(
        self, client: Client, config: Configs, evaluate_config: Configs, *, key_remedy: str
    ) -> None:
        """`config` is for `fit`, and `evaluate_config` for `evaluate`. `key_remedy` is added to a
        KeyError of the client, and tells the user how to supply the missing `{key}`.
        """
        self._key_remedy = key_remedy
        self._client = client
        self._config = config
        self._evaluate_config = evaluate_config
        self._printed: set[str] = set()

    def first(self) -> Named:
        """Return the client's initial parameters; {} if it has none before its first `fit`."""
        try:
            with self._missing_keys_explained():
                return self._client.first()
        except AttributeError as error:  # scikit-learn's NotFittedError is an AttributeError too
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
        """Return the client's metrics that are single numbers, as floats.

        If exactly one metric has a name that ends in "loss", such as `eval_loss`, it is renamed to
        "loss". Likewise, a single name that ends in "acc" or "accuracy" becomes "accuracy".
        """
        numbers: dict[str, float] = {}
        for name, value in metrics.items():
            if hasattr(value, "__float__") and not isinstance(value, str | bytes):
                # The conversion fails for an array with several values.
                with contextlib.suppress(TypeError, ValueError, RuntimeError):
                    numbers[str(name)] = float(value.item() if hasattr(value, "item") else value)
            if str(name) not in numbers:
                self._say_once(f"the metric {name!r} is no number, and is not shown")
        for standard_name, pattern in (("loss", "loss$"), ("accuracy", r"(^|[\W_])acc(uracy)?$")):
            matching_names = [name for name in numbers if re.search(pattern, name, re.IGNORECASE)]
            if len(matching_names) == 1:
                numbers[standard_name] = numbers.pop(matching_names[0])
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
