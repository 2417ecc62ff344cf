"""Parses and checks the attack that a simulated Byzantine peer runs, to test robust rules.

An attack is written as NAME or NAME:key=value,key=value. The attacks from the library ByzFL have
ByzFL's names, parameters and defaults. NAME may also be a code reference
(`learner.attacks.outside`).
"""

from __future__ import annotations

import math
from typing import Any

from learner.job.byzantine.aggregators import AGGREGATORS, PRE_AGGREGATORS, check_info

LABEL_FLIPPING = "LabelFlipping"
# The parameters of ByzFL's "Optimal" attacks, which search for the most harmful strength. These
# attacks also take the aggregator that they attack, as `aggregator_info` and `pre_agg_list`.
_SEARCH: dict[str, type[Any]] = {
    "f": int, "evals": int, "start": float, "delta": float, "ratio": float,
}  # fmt: skip
# The type of each attack's parameters.
ATTACKS: dict[str, dict[str, type[Any]]] = {
    "SignFlipping": {"scale": float},
    "InnerProductManipulation": {"tau": float},
    "ALittleIsEnough": {"tau": float},
    "Optimal_InnerProductManipulation": _SEARCH,
    "Optimal_ALittleIsEnough": _SEARCH,
    "Mimic": {"epsilon": int},
    "LabelFlipping": {},
    "Gaussian": {"mu": float, "sigma": float},
    "Inf": {},
    "Dissensus": {"epsilon": float},
    "Spectral": {"scale": float},
    "Equivocation": {"tau": float},
}
Parsed = tuple[str, dict[str, Any]]


def parse_attack(text: str) -> Parsed:
    """The name and the parameters in `text`. Raises ValueError."""
    name, _, rest = text.partition(":")
    # The name of a user's attack has a colon itself, so its parameters follow the second colon.
    attribute, _, after_reference = rest.partition(":")
    is_reference = all(word.isidentifier() for word in (*name.split("."), attribute))
    if is_reference and name not in ATTACKS:
        name = f"{name}:{attribute}"
        rest = after_reference
    parameters: dict[str, Any] = {}
    for pair in filter(None, rest.split(",")):
        key, _, value = pair.partition("=")
        mistake = f"{pair!r} is no parameter; write NAME:key=number,key=number"
        try:
            parameters[key.strip()] = int(value) if value.strip().isdecimal() else float(value)
        except ValueError:  # also for a pair without "=", whose value is empty
            raise ValueError(mistake) from None
    check_attack(name.strip(), parameters)
    return name.strip(), parameters


def is_from_outside(name: str) -> bool:
    """Whether an attack's name is `package.module:name`."""
    return ":" in name


def why_cannot_act(text: str, *, trains_script: bool) -> str:
    """Say why the attack in `text` cannot have any effect in a job, or return ''."""
    if trains_script and text.partition(":")[0].strip() == LABEL_FLIPPING:
        return (
            f"{LABEL_FLIPPING} cannot reach a script's labels. Take another attack, or let the"
            " script flip them for some values of gossipd.part()"
        )
    return ""


def check_attack(name: str, parameters: dict[str, Any]) -> None:
    """Raises ValueError for an unknown attack or invalid parameters."""
    if is_from_outside(name):  # the user's code checks its own parameters
        return
    tables = {}  # the parameters that describe the attacked aggregator; all others are numbers
    if ATTACKS.get(name) is _SEARCH:
        tables = {k: parameters[k] for k in ("aggregator_info", "pre_agg_list") if k in parameters}
    rest = {key: value for key, value in parameters.items() if key not in tables}
    mistakes = check_info({"name": name, "parameters": rest}, ATTACKS, "attack")
    if "aggregator_info" in tables:
        mistakes += check_info(tables["aggregator_info"], AGGREGATORS, "attack: aggregator_info")
    pre_aggregators = tables.get("pre_agg_list", [])
    if not isinstance(pre_aggregators, (list, tuple)):
        mistakes.append(f"attack: pre_agg_list must be a list of tables, not {pre_aggregators!r}")
        pre_aggregators = []
    for info in pre_aggregators:
        mistakes += check_info(info, PRE_AGGREGATORS, "attack: pre_agg_list")
    mistakes += [
        f"{name}'s {key} must be a finite number{' ≥ 0' if key == 'sigma' else ''}, not {value}"
        for key, value in rest.items()
        if isinstance(value, (int, float))
        and (not math.isfinite(value) or (key == "sigma" and value < 0))
    ]
    if mistakes:
        raise ValueError("; ".join(text.removeprefix("attack: ") for text in mistakes))
