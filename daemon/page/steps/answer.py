"""What the page says beside a study's answer."""

from __future__ import annotations

from daemon.job.local_job import LocalJob
from daemon.page.steps.state import View
from daemon.page.steps.wording import for_page
from daemon.study.extension import study_run
from learner.metadata.in_short import cautions, on_within
from learner.metadata.study_evaluation import ALONE, NEW_SITE

MEANINGS = {
    "auroc": "AUROC is how often the model ranks a record with the outcome above one without it:"
    " 0.5 is guessing, and 1 is perfect.",
    "c_index": "The C-index is how often the model tells which of two records has the event first:"
    " 0.5 is guessing, and 1 is perfect.",
    "r2": "R² is the share of the outcome's variance that the model explains: 0 is as good as the"
    " mean, and 1 is perfect.",
}
GAIN = (
    "“Joint minus own model” is what a site gains over training on its own records alone. If the"
    " interval includes 0, the difference may be chance."
)
ELSEWHERE = "“At a new site” is how a model does within a site whose records it has never seen."
ALL_DONE = "All sites have the answer. You can stop gossipd and switch this computer off."


def beside_answer(job: LocalJob) -> View:
    """Its `warnings`, the `meanings` of its figures, and whether this peer is still `needed`."""
    study = study_run(job)
    answer = study.answer if study else {}
    warnings, evaluation = cautions(answer), answer.get("evaluation") or {}
    if evaluation and (fit := answer.get("regression_fit")) and fit["failure"]:
        warnings.append(f"There is no regression: {fit['failure']}.")
    main = (evaluation or job.local.progress.results.last or {}).get("main", "")
    meanings = [
        MEANINGS.get(main),
        on_within(evaluation),
        GAIN * (ALONE in evaluation.get("joint_minus", ())),
        ELSEWHERE * (NEW_SITE in evaluation.get("within_sites", ())),
    ]
    needed = "Leave this computer on until the other sites tell you that they have their answer."
    if study and answer:
        others = ", ".join(s for s in study.stage().waits_for if s != study.group.own)
        needed = f"Leave this computer on: {others} may still need it." if others else ALL_DONE
    return {
        "warnings": [*map(for_page, warnings)],
        "meanings": [*filter(None, meanings)],
        "needed": needed,
    }
