"""The thresholds for small cells among which a founder chooses. No numpy.

The highest threshold of all sites holds. The founder knows only their `own`, so the others are
taken to have the default. A study can ask for a lower one.
"""

from __future__ import annotations

from dataclasses import dataclass

from gossipd.api.steps import OfferedThreshold, WithholdingEstimate
from gossipd.tasks.withholding import MIN_RECORDS
from learner.questions import Question, Table

USUAL_THRESHOLDS = (10, 5, 1)
MUST_AGREE = "Each owner must expressly agree; if one does not, that owner's threshold holds."


@dataclass(frozen=True)
class EstimateWithholding(Question[WithholdingEstimate]):
    """What the statistics of the `job` (TOML) would withhold at each of the `thresholds`.

    `source` and `own` are the founder's table. `rows` are those of all sites; 0 if not known."""

    answered_by = "gossipd_study.withholding.estimate:estimate"

    source: str
    own: Table
    job: str
    thresholds: list[Table]  # each is an `OfferedThreshold`
    rows: int = 0


def offered_thresholds(own: int, asked: int = 0) -> list[OfferedThreshold]:
    """Return the default, and then the usual lower thresholds and the one `asked` for."""
    default = max(own, MIN_RECORDS)
    reveals = "The highest threshold of all sites holds, and no owner is asked for a lower one."
    if own != MIN_RECORDS:
        reveals += f" Yours is {own}, and the others are taken to have {MIN_RECORDS}."
    offers: list[OfferedThreshold] = [
        {
            "least_records": 0,
            "threshold": default,
            "label": f"{default} patients, as the sites have set",
            "reveals": reveals,
        }
    ]
    lower = {threshold for threshold in USUAL_THRESHOLDS if threshold < default}
    if asked > 0:
        lower.add(asked)
    for request in sorted(lower, reverse=True):
        threshold = min(request, default)
        label = f"{request} patients"
        visible = f"the values and outcomes of as few as {threshold} patients"
        if request == 1:
            label = "1 patient: exact figures"
            visible = "a single patient's values, outcome and time of event"
        reveals = f"The other sites and all readers could see {visible}. {MUST_AGREE}"
        offers.append(
            {"least_records": request, "threshold": threshold, "label": label, "reveals": reveals}
        )
    return offers


def no_estimate(reason: str) -> WithholdingEstimate:
    """Return the result that says why nothing was estimated."""
    return {"basis": f"There is no estimate of what will be withheld: {reason}", "thresholds": []}
