"""What the page says beside a study's answer."""

from __future__ import annotations

from daemon.advice.result_headlines import beyond_totals
from daemon.job.local_job import LocalJob
from gossipd.api.steps import AnswerWording
from gossipd_study.answer.in_short import cautions, of_study, on_within, regression_failure
from gossipd_study.answer.study_evaluation import ALONE, NEW_SITE
from gossipd_study.extension import study_run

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


def beside_answer(job: LocalJob) -> AnswerWording:
    """Word a study's answer for the page."""
    study = study_run(job)
    answer = study.answer if study else {}
    evaluation = answer.get("evaluation") or {}
    warnings = cautions(answer)
    failure = regression_failure(answer)
    if evaluation and failure:  # without an evaluation, the sentences have it
        warnings.append(failure)
    if answer and (beyond := beyond_totals(job)):
        warnings.append(beyond)

    main = (evaluation or job.local.progress.results.last or {}).get("main", "")
    meanings = [MEANINGS.get(main), on_within(evaluation)]
    if ALONE in evaluation.get("joint_minus", ()):
        meanings.append(GAIN)
    if NEW_SITE in evaluation.get("within_sites", ()):
        meanings.append(ELSEWHERE)

    needed = "Leave this computer on until the other sites tell you that they have their answer."
    if study and answer:
        excused = {study.group.own, *map(study.group.site_of, job.local.progress.withdrawals)}
        others = ", ".join(site for site in study.stage().waits_for if site not in excused)
        needed = f"Leave this computer on: {others} may still need it." if others else ALL_DONE
    return {
        "sentences": of_study(answer, on_page=True).sentences,
        "warnings": [str(warning.for_page()) for warning in warnings],
        "meanings": [meaning for meaning in meanings if meaning],
        "needed": needed,
    }
