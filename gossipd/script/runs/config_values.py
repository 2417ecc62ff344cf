"""Checks and formats a run's config. Scripts, daemons and the checks of a job share these rules.

The config travels inside the job, from the leader to the script of every other peer. So it holds
only numbers, truth values, short texts, short lists of these and None, and never anything that
could be executed.
"""

from __future__ import annotations

import json
import math
from collections.abc import Mapping

from gossipd.script.runs.credentials import without_credentials

Scalar = bool | int | float | str
Value = Scalar | list[Scalar] | None
Config = dict[str, Value]

# The variables by which `gossipd run` passes its flags to the script.
SET = "GOSSIPD_SET"  # --set, as a JSON object of texts: {"lr": "0.03"}
FRESH = "GOSSIPD_FRESH"  # --fresh, as the job's version at the start; 0 without a job
START = "GOSSIPD_START"  # --from, --offer and the like, as the result of script.prepare
QUEUED = "GOSSIPD_QUEUED"  # --queue

# With these limits, a config without lists takes at most 7 kB of ASCII, and a job may have 16 kB.
MAX_KEYS = 48
MAX_KEY = 40  # characters
MAX_TEXT = 100  # characters, also of a run's name
MAX_LIST = 300  # characters of its JSON
MAX_INTEGER = 2**53  # JavaScript reads larger ones inexactly


def why_no_config(config: Mapping[str, object]) -> str:
    """Say why a run cannot have this config; '' if it can."""
    if len(config) > MAX_KEYS:
        return f"it has {len(config)} keys, and at most {MAX_KEYS} are possible"
    for key, value in config.items():
        if not key.isidentifier() or len(key) > MAX_KEY:
            return f"the key {key[:MAX_KEY]!r} is no Python name of at most {MAX_KEY} characters"
        if reason := _why_no_value(value):
            return f"{key} {reason}"
    return ""


def config_key(name: str) -> str:
    """Return the config key for a setting with a dotted TOML name: "model.learning-rate" gives
    "model_learning_rate". If the name is too long, its first components are dropped.
    """
    while len(name) > MAX_KEY and "." in name:
        name = name.partition(".")[2]
    return name.replace("-", "_").replace(".", "_")


def _why_no_value(value: object) -> str:
    if not isinstance(value, list):
        return "" if value is None else _why_no_scalar(value)
    if reason := next(filter(None, map(_why_no_scalar, value)), ""):
        return f"has an item that {reason}"
    return f"has more than {MAX_LIST} characters" if len(json.dumps(value)) > MAX_LIST else ""


def _why_no_scalar(value: object) -> str:
    if isinstance(value, str):
        return why_no_text(value)
    if isinstance(value, int):
        return "" if abs(value) <= MAX_INTEGER else "is beyond 2**53"
    if isinstance(value, float):
        return "" if math.isfinite(value) else "is not finite"
    return f"is a {type(value).__name__}, but must be a number, a truth value or a short text"


def why_no_text(text: str) -> str:
    """Say why a config or a run's name cannot have this text; '' if it can."""
    if len(text) > MAX_TEXT:
        return f"has more than {MAX_TEXT} characters"
    return "" if text.isprintable() else "has a line break or a control character"


def are_equal(config: Mapping[str, Value], other: Mapping[str, Value]) -> bool:
    """Compare two configs with their types. To Python, 1, 1.0 and True are equal."""
    return json.dumps(config, sort_keys=True) == json.dumps(other, sort_keys=True)


def config_in_words(config: Mapping[str, Value]) -> str:
    """Return a text such as "epochs=3, lr=0.03, optimizer='adam'", without credentials."""
    shown = without_credentials(config, is_config=True)
    return ", ".join(f"{key}={shown[key]!r}" for key in sorted(shown))


def run_in_words(name: str, config: Mapping[str, Value]) -> str:
    """Name a run in a sentence: "the run 'fold0' (lr=0.03)"."""
    text = f"the run {name!r}" if name else "the run"
    return f"{text} ({config_in_words(config)})" if config else text
