"""Lists the names and parameters of ByzFL's aggregators, to check a job without importing torch.

ByzFL is a library of robust rules. `learner.aggregation` explains its aggregators and
pre-aggregators. A job selects one with a table {"name": …, "parameters": {…}}, here called `info`.

The names are from byzfl 0.0.11. gossipd adds the parameter `seed` where ByzFL uses torch's global
generator. `learner.aggregation.byzfl` asserts that these tables match its classes.
"""

from __future__ import annotations

import difflib
import math
from collections.abc import Iterable, Mapping
from typing import Any

from learner.errors import LearnerError

Parameters = Mapping[str, type]

# The type of each parameter. A `float` may be written as an integer. A `list` is a vector with one
# number for each value of the model.
AGGREGATORS: dict[str, Parameters] = {
    "Average": {},
    "Median": {},
    "TrMean": {"f": int},
    "GeometricMedian": {"nu": float, "T": int},
    "Krum": {"f": int},
    "MultiKrum": {"f": int},
    "CenteredClipping": {"m": list, "L": int, "tau": float},
    "MDA": {"f": int},
    "MoNNA": {"f": int, "idx": int},
    "Meamed": {"f": int},
    "CAF": {"f": int, "seed": int},
    "SMEA": {"f": int},
}
PRE_AGGREGATORS: dict[str, Parameters] = {
    "NNM": {"f": int},
    "Bucketing": {"s": int, "seed": int},
    "Clipping": {"c": float},
    "ARC": {"f": int},
}
_WORDS = {int: "a whole number", float: "a number", list: "a list of numbers"}


def check_info(info: object, known: Mapping[str, Parameters], where: str) -> list[str]:
    """List the mistakes in `info`, each as a text that begins with the setting's name `where`.

    `known` has the allowed names with their parameters, as AGGREGATORS does.
    """
    if not isinstance(info, Mapping):
        return [f'{where}: must be a table like {{"name": "{next(iter(known))}"}}, not {info!r}']
    problems = [
        f"{where}: unknown key {key!r}{_suggestion(key, ('name', 'parameters'))}"
        for key in info
        if key not in ("name", "parameters")
    ]
    name = info.get("name")
    if not isinstance(name, str) or name not in known:
        finding = "has no name" if name is None else f"there is no {name!r}"
        return [*problems, f"{where}: {finding}{_suggestion(name, known, 'known:')}"]
    parameters = info.get("parameters", {})
    if not isinstance(parameters, Mapping):
        return [*problems, f"{where}: the parameters of {name} must be a table, not {parameters!r}"]
    return problems + _parameter_problems(name, parameters, known[name], where)


def _parameter_problems(
    name: str, parameters: Mapping[Any, object], known: Parameters, where: str
) -> list[str]:
    problems = []
    for key, value in parameters.items():
        if key not in known:
            problems.append(f"{where}: {name} has no parameter {key!r}{_suggestion(key, known)}")
        elif not _fits(value, known[key]):
            problems.append(f"{where}: {name}'s {key} must be {_WORDS[known[key]]}, not {value!r}")
        elif isinstance(value, int) and known[key] is int and value < 0:
            problems.append(f"{where}: {name}'s {key} must not be negative, and {value} is")
    return problems


def _fits(value: object, wanted: type) -> bool:
    if isinstance(value, bool):  # Python counts it as an int
        return False
    if wanted is list:  # None stands for the default
        return value is None or (
            isinstance(value, list) and all(_fits(element, float) for element in value)
        )
    return isinstance(value, (int, float) if wanted is float else wanted)


def _suggestion(wrong: object, known: Iterable[str], lead: str = "it can have") -> str:
    """Return the end of a message: the most similar known name, or else `lead` and all of them."""
    names = list(known)
    close = difflib.get_close_matches(wrong, names, n=1) if isinstance(wrong, str) else []
    if not close and isinstance(wrong, str):
        close = [name for name in names if name.lower() == wrong.lower()]
    if close:
        return f"; did you mean {close[0]!r}?"
    return f"; {lead} {', '.join(names)}" if names else "; it has none"


def check_whole(rule: str, name: str, value: object, *, least: int = 0) -> None:
    """Raise LearnerError (job) unless the parameter `name` is a whole number ≥ `least`. A `rule`
    calls this or `check_number` when it is built, because programs can build one without a job.
    """
    if isinstance(value, bool) or not isinstance(value, int) or value < least:
        raise LearnerError("job", f"{rule}: {name} must be a whole number ≥ {least}, not {value!r}")


def check_number(rule: str, name: str, value: object) -> None:
    """Raise LearnerError (job) unless the parameter `name` is a finite number ≥ 0."""
    is_number = isinstance(value, (int, float)) and not isinstance(value, bool)
    if not is_number or not (math.isfinite(value) and value >= 0):  # type: ignore[arg-type, operator]
        raise LearnerError("job", f"{rule}: {name} must be a finite number ≥ 0, not {value!r}")
