"""Warns that a deletion also deletes what protects the same records in a later study."""

from __future__ import annotations

from pathlib import Path

from gossipd.api.privacy import PrivacyStatus
from gossipd_study.totals.record_states import RecordStates
from learner import programs
from learner.questions import SpentEpsilon

COUNTS_ANEW = (
    "Deleting forgets that: a later study counts from 0, also against your limit, although what"
    " both reveal of the same people adds up. Allow later studies that much less."
)
UNKNOWN_BUDGET = f"A privacy budget (ε) may have been spent here; see your reports. {COUNTS_ANEW}"
CHANGED_RECORDS = (
    "gossipd forgets which records you have approved. It can then no longer warn you that a later"
    " study differs by only a few people, whom a comparison of both answers could reveal."
    " If you will use these records again, withdraw instead of deleting."
)


def of_budget(privacy: PrivacyStatus) -> list[str]:
    """Return a warning with the ε that all jobs have spent, if any. May take seconds."""
    steps = [(taken["noise"], taken["rate"], taken["steps"]) for taken in privacy["taken"]]
    spent = privacy["declared"]
    if steps:
        try:
            spent += programs.ask(SpentEpsilon([(steps, privacy["owner"]["delta"])]))[0]
        except (programs.ProgramFailed, OSError):
            return [UNKNOWN_BUDGET]
    if not spent:
        return [UNKNOWN_BUDGET] if privacy["restored"] else []
    amount = f"ε = {spent:.3g} or more" if privacy["restored"] else f"ε = {spent:.3g}"
    return [f"A privacy budget of {amount} has been spent on your records. {COUNTS_ANEW}"]


def of_records(data_dir: Path) -> list[str]:
    """Return a warning if the hashes of approved records are stored. Raises OSError."""
    return [CHANGED_RECORDS] if RecordStates(data_dir, "").newest_first() else []
