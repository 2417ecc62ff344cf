"""The section [statistics] of a job: tables for a study's paper (docs/studies/statistics.md)."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import Any

from learner.schema import setting

_setting = partial(setting, since=19)


@dataclass(frozen=True, slots=True)
class Statistics:
    """What the sites compute from totals over all their rows (gossipd manual statistics)."""

    only: bool = _setting(False, "train no model")
    outcome: str = _setting("", "which of several predicted columns; default: the first by name")
    table_one: bool = _setting(False, "describe the input columns by outcome, with tests")
    regression: str = _setting(
        "none",
        "logistic (two classes), linear (a number), poisson (a count) or cox (a time to an event,"
        " stratified by site)",
        choices=("none", "logistic", "linear", "poisson", "cox"),
    )
    terms: tuple[str, ...] = _setting(
        (), "the columns of the regression; default: all inputs but texts and pictures"
    )
    references: dict[str, Any] = setting(
        {},
        'the value with which a category\'s others are compared, as in {ward = "north"}; default:'
        " its first",
        since=19,
    )
    site_effects: bool = _setting(
        True, "an intercept for each site; cox is stratified by site in any case"
    )
    robust_errors: bool = _setting(
        False, "sandwich standard errors; rows that share a group's id get them in any case"
    )
    curves: bool = _setting(False, "Kaplan-Meier curves of a time to an event")
    curves_by: str = _setting("", "a column with a curve for each value, and the log-rank test")
    time_step: float = _setting(
        0.0,
        "the curves round times up to multiples of this, and a longer step reveals less; 0: a power"
        " of ten near a thousandth of the time's spread. With the threshold 1, only a longer step"
        " than that is used",
        minimum=0,
        maximum=1e15,
    )
    script: bool = _setting(
        False,
        "the owners' script computes totals of its own with gossipd.total (gossipd manual totals)",
    )
    compare: str = setting(
        "",
        "the input whose values (arms) are compared: Table 1 and curves are by arm, and the crude"
        " estimate stands beside the adjusted one",
        since=20,
    )
    exposure: str = setting(
        "",
        "for poisson, the numeric input with each row's time at risk or expected count; it is an"
        " offset, and no term",
        since=20,
    )
    entry: str = setting(
        "",
        "for cox, the numeric input with the time from which a row is at risk (late entry, or the"
        " start of start/stop rows); it is no term",
        since=20,
    )
    least_records: int = setting(
        0,
        "ask the sites for a lower threshold than their share.least_records, 1 for exact figures;"
        " it holds only if each owner expressly approves it. 0: do not ask",
        minimum=0,
        maximum=1_000_000,
        since=20,
    )
