"""Says whether a higher or a lower value is better, for the metric that chooses a best model.

A script's `best` and a job's `training.best_by` are written as "+NAME" if higher is better, and as
"-NAME" if lower is. Only a name that gossipd knows may go without a sign.
"""

from __future__ import annotations

import re

from gossipd.tasks.metrics import METRICS, is_larger_better

SIGNS = ("+", "-")
# The usual scores of scripts. The whole name must match, because "dice_loss" is no score. A
# plain "score" is better if it is higher, as scikit-learn defines it.
SCORES = re.compile(
    r"((val|valid|eval|test)[_/])?"
    r"(acc|accuracy|auc|auroc|bleu|dice|f1|iou|miou|precision|recall|score)",
    re.IGNORECASE,
)


def without_sign(by: str) -> str:
    """Return the metric's name."""
    return by[1:] if by.startswith(SIGNS) else by


def why_unclear(by: str, option: str) -> str:
    """Ask for a sign if the direction of `by` is not known; otherwise return ''. `option` is the
    text before the value, such as "best=".
    """
    if by.startswith(SIGNS) or by in (*METRICS, "loss") or SCORES.fullmatch(by):
        return ""
    return f'write {option}"-{by}" if a lower {by} is better, or {option}"+{by}" if a higher one'


def is_higher_better(by: str) -> bool:
    """An unknown name without a sign comes from a stored job, where it means that higher is."""
    if by.startswith(SIGNS):
        return by.startswith("+")
    return is_larger_better(by)
