"""Headlines after the last round: how good the model is, and what a study has found."""

from __future__ import annotations

from daemon.advice.finding import Headline, as_sentence, as_sentences
from daemon.job.life import State
from daemon.job.local_job import LocalJob
from daemon.job.state.progress import Progress
from gossipd.messages import ASK_OPERATOR, Message, Remedy
from learner.job.merging import why_models_differ

# If the model's sensitivity is below this, the user is advised to lower the decision threshold.
FEW_FOUND = 0.5
BEST = "The best model is kept, too: gossipctl model export --best FILE."
BEST_IS_KEPT = Remedy(BEST, page=f"The best model is kept, too: {ASK_OPERATOR} for it.")
# These two remedies are not shown on the page, which has the metrics and a button for the model.
SAVE = Remedy("To save the model: gossipctl model export FILE.", page="")
ALL_FIGURES = Remedy("All figures: gossipctl results.", page="")


def study_headline(job: LocalJob) -> Headline | None:
    """Return the headline with a study's answer, or with how far its computation is. Returns None
    if the job has no such answer, or still trains.

    The study's answer is preferred to this site's own evaluation, because it rests on the records
    of all sites.
    """
    progress = job.local.progress
    if job.posted is None or progress.state not in (State.FINISHED, State.WAITING):
        return None
    # How far the totals are: 'not yet', 'waiting' (for other sites), 'computing', 'done', 'failed',
    # or 'none' if the job has no totals.
    stage = job.extension.stage()
    trains = job.posted.job.trains  # false for a study that computes only statistics
    # Only a job without training is WAITING for its totals. Any other is WAITING to train.
    if trains and (progress.state is State.WAITING or stage.state == "none"):
        return None
    # The *verdict* is the answer in a few sentences. Without one, or if a user's script computes
    # the statistics, only say how far the computation is.
    verdict = job.extension.verdict()
    if verdict is None or job.posted.job.statistics.script:
        message = as_sentences(stage.reason)
        if trains:
            message = message.prefixed("Training is finished. ")
        return Headline("attention" if stage.state in ("waiting", "failed") else "quiet", message)
    # The headline about the model replaces the verdict if that has no metrics of a model. It also
    # does if the final model has got worse, or training has ended early. The verdict could hide
    # that, because its metrics may come from the other models of a cross-validation.
    is_usual_end = not (progress.health.worse or _has_ended_early(progress))
    if trains and not (verdict.judges_model and is_usual_end):
        model_headline = finished(job)
        return Headline(model_headline.tone, model_headline.message.with_remedies(ALL_FIGURES))
    remedies = [ALL_FIGURES, SAVE] if trains else [ALL_FIGURES]
    uncounted_sites = str(beyond_totals(job))
    return Headline(verdict.tone, verdict.message.with_remedies(uncounted_sites, *remedies))


def beyond_totals(job: LocalJob) -> Message:
    """Name the sites that have trained the model, but are not counted in the study's totals."""
    counted_sites = job.posted.job.study.expected if job.posted else ()
    trained = job.provenance.current().sites
    # Any member can take any name. So in a network with certificates, a member stands for a counted
    # site only if it is certified for that site.
    has_no_certificates = not job.local.overlay.members.me.chain
    others = [
        site.name
        for site in trained
        if site.name not in counted_sites or not (site.is_certified or has_no_certificates)
    ]
    if not others:
        return Message()
    return Message(
        f"{len(trained)} sites have trained the model; the figures leave out {', '.join(others)}."
    )


def finished(job: LocalJob) -> Headline:
    """Return the headline for a finished model, judged by this site's held-out records."""
    progress = job.local.progress
    model_headline = _with_other_models(job, _model_headline(progress))
    if model_headline.tone != "good" or not (job.posted and job.posted.job.study.sites):
        return model_headline
    # In a study, good news gets further sentences with the metrics at this site.
    sentences = " ".join([model_headline.sentence, *job.extension.own_figure()])
    return Headline(model_headline.tone, Message(sentences, *model_headline.message.remedies))


def after_collapse(collapse: Message, progress: Progress) -> Message:
    """Word a collapse as a headline, and point to the best model if that was saved."""
    if progress.state is State.FINISHED:
        collapse = collapse.prefixed("Training is finished, but ")
    message = as_sentences(collapse)
    return message.with_remedies(BEST_IS_KEPT) if _has_best_model(progress) else message


def _has_best_model(progress: Progress) -> bool:
    """Whether this peer keeps a best model. `not_chosen` says why it chooses none, or is ''."""
    return progress.results.best is not None and not progress.results.not_chosen


def _has_ended_early(progress: Progress) -> bool:
    """Whether the peers have agreed on an early end, before the job's rounds were done."""
    return bool(progress.ending.last_round and progress.reason)


def other_models(job: LocalJob) -> Remedy:
    """Say in one sentence whether the other peers have ended with the same model as this peer."""
    return as_sentence(job.final_models.verdict(job.posted.job) if job.posted else Message())


def _with_other_models(job: LocalJob, usual: Headline) -> Headline:
    """Add the comparison of the peers' final models to a headline. The tone becomes "attention" if
    the merge has left different models.
    """
    if usual.tone != "good" or job.posted is None:
        return Headline(usual.tone, usual.message.with_remedies(other_models(job)))
    # After good news, the comparison comes before the remedies.
    news = usual.message
    message = Message(news.text, other_models(job), *news.remedies, page=news.page)
    settings = job.posted.job
    # With some settings, such as a robust rule, different models are expected and no failure.
    may_differ = why_models_differ(settings, is_merged=job.local.ends_with_merge(settings))
    comparison = job.final_models.compare()
    has_failed = comparison is not None and comparison.different and not may_differ
    return Headline("attention" if has_failed else "good", message)


def _model_headline(progress: Progress) -> Headline:
    """Judge the finished model: it has a flaw, its training has ended early, or all is well."""
    has_best = _has_best_model(progress)
    # `str` joins the warning's text and remedies into one text, so that the current and the earlier
    # metric are in the same sentence.
    if flaw := progress.shortfall or Message(str(progress.health.worse)):
        message = as_sentences(flaw.prefixed("Training is finished, but "))
        if progress.health.worse and has_best:
            message = message.with_remedies(BEST_IS_KEPT)
        is_unclear = progress.shortfall and progress.standing != "behind"
        return Headline("quiet" if is_unclear else "attention", message)
    if _has_ended_early(progress) and progress.results.best is not None and has_best:
        best = Remedy(f"{BEST} It is of round {progress.results.best['round']}.", page="")
        return Headline("good", Message(f"Training has ended early: {progress.reason}.", best))
    remedies = [SAVE]
    if missed := _missed_events(progress):
        remedies.append(missed)
    return Headline("good", Message("Training is finished.", *remedies))


def _missed_events(progress: Progress) -> Remedy | None:
    """Advise a lower decision threshold if a good model finds few of the events. Such a model
    seldom gives a rare event a probability above 50 %.
    """
    sensitivity = (progress.results.metrics.get("reported") or {}).get("sensitivity")
    if sensitivity is None or sensitivity >= FEW_FOUND or progress.standing != "ahead":
        return None
    finds = f"At the threshold of 50 % it finds only {100 * sensitivity:.0f} % of the events"
    return Remedy(
        f"{finds}; choose a lower one with gossipctl predict --threshold.",
        page=f"{finds}; go by the predicted risks.",
    )
