"""Words the warning for a regression that seems to need an exposure or a time of entry.

`init` asks the founder, but a job can be written by hand or by an earlier release. So the answer
has the warning too, and so has a stored one of 0.3.0 when it is shown.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any

from gossipd.messages import NO_MESSAGE, Message, Remedy

# By regression, for names as lower-case words with spaces between them.
LIKELY_NAMES = {
    "poisson": re.compile(
        r"follow|at ?risk|exposure|expected|offset|denominator|popul|inhabitants|holders|einwohner"
        r"|beobachtung|\b(pys?|pyar|pyrs|pop|fu)\b|(time|days|weeks|months|years|hours|jahre)\b"
    ),
    "cox": re.compile(r"start|entry|\benter\b|begin|trunc|eintritt|^(t|time) ?(0|1|in)$|\bfrom$"),
}
AGE = re.compile(r"\b(age|alter)")


def likely_follow_up(kind: str, names: Iterable[str], time: str = "") -> str:
    """Return the first name like the exposure or entry that this regression can take, or ''."""
    if kind not in LIKELY_NAMES:
        return ""
    for name in sorted(names):
        if AGE.search(_words(name)):
            if AGE.search(_words(time)):  # an age is a start only if the time is an age too
                return name
        elif LIKELY_NAMES[kind].search(_words(name)):
            return name
    return ""


def follow_up_doubt(fit: Mapping[str, Any]) -> Message:
    """Return why the estimates may be wrong, if they may. `fit` is JSON."""
    if fit["failure"] or fit.get("exposure") or fit.get("entry"):
        return NO_MESSAGE
    name = fit["likely_follow_up"]
    if fit["kind"] == "poisson" and name:
        return Message(
            f"These ratios compare counts, not rates, and mislead if {name} is a record's time at"
            " risk, population or expected count.",
            Remedy(
                "If it is, name it in statistics.exposure.",
                page="If it is, plan a study with it as the exposure.",
            ),
        )
    if fit["kind"] == "cox" and (name or fit["errors"] == "clustered"):
        case = f"records are at risk only from {name}" if name else "an id's rows follow each other"
        return Message(
            f"Every record counts from time 0, so the figures are wrong if {case} (late entry, or"
            " start/stop rows).",
            Remedy(
                "If so, name the start in statistics.entry.",
                page="If so, plan a study with the start as the entry.",
            ),
        )
    return NO_MESSAGE


def _words(name: str) -> str:
    spaced = re.sub(r"(?<=[a-z])(?=[A-Z])", " ", name)
    return " ".join(re.findall(r"[^\W_]+", spaced.casefold()))
