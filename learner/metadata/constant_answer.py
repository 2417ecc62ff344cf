"""Decides whether a model beats the constant answer, and if not, names the likely cause and fix.

A model's *lead* is its advantage on the held-out records, in standard errors. It is *ahead* if the
lead is more than chance explains, and its loss or accuracy is better too. The second condition is
needed because a nearly dead network can rank the records correctly and still give them all the same
answer. Real peers and simulations use the same rule.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from gossipd.messages import Message, Remedy
from gossipd.tasks.metrics import is_larger_better, shown, title_of

if TYPE_CHECKING:
    from learner.job.settings import Job
    from learner.protocol.messages import Scores

# The lead from which a model is ahead. A useless model reaches it in one of 1,000 evaluations. The
# limit is so strict because a run has many evaluations.
LEAD = 3.09
LIKELY_LEAD = 1.96  # from this lead on, a single 95 % interval may show that the model is better
# Relative differences from the constant answer's loss: a small one, and a large one.
NOTICEABLE = 0.01
FAR = 0.1  # also a large loss of accuracy by mixing
DEAD = 0.9  # a layer is dead if this fraction of its units is inactive; up to half is healthy
# With fewer held-out groups of records (`Scores.groups`), even an AUROC of 0.8 mostly stays below
# LEAD. A record without a group counts as one.
FEW = 35
FEW_EVENTS = 15  # the same limit for the number of events, with a C-index of 0.75
ADVICE_FACTOR = 4  # the factor by which the advice changes optimizer.penalty or privacy.clip
MOSTLY_ONE_CLASS = 0.8  # from this accuracy of the constant answer on, other classes are rare
NO_SIGNAL = "the inputs may say nothing about the target"
LESS_NOISE = "the study needs more records, or a larger ε"


def is_ahead(scores: Scores) -> bool:
    """Whether the model is ahead. `scores.all` has its metrics on all held-out records, and
    `scores.constant` those of the constant answer."""
    is_more_accurate = scores.all.get("accuracy", 0.0) > scores.constant.get("accuracy", 0.0)
    min_gain = NOTICEABLE
    if "c_index" in scores.all:  # a survival model
        # Cox's loss grows with the logarithm of the number of records, but a model's improvement of
        # it does not. So the relative gain shrinks by that factor.
        min_gain /= math.log(2 + scores.groups)
    return scores.lead >= LEAD and (
        _excess_loss(scores.all.get("loss"), scores) < -min_gain or is_more_accurate
    )


def shortfall(
    scores: Scores, training_loss: float | None, job: Job, *, mixing_cost: float = 0.0
) -> Message:
    """Build the warning that a model is not ahead, with the likely cause and what to change.
    `mixing_cost` is the accuracy that the model has recently lost in each averaging with the
    neighbours.
    """
    verdict = "the model is no better than"
    if is_unclear(scores) or LIKELY_LEAD <= scores.lead < LEAD:
        verdict = "the model is not shown to be better than"
    figures = _compared_figures(scores)
    if mixing_cost > FAR and scores.groups >= FEW:
        remedy = _harmful_neighbour(job, mixing_cost)
    else:
        remedy = _cause(scores, training_loss, job)
    return Message(
        f"{verdict} the constant answer{figures}",
        remedy,
        page=f"{verdict} a guess that is the same for all{figures}",
    )


def _compared_figures(scores: Scores) -> str:
    """Format one metric of the model and of the constant answer, in parentheses; '' if unknown."""
    # If the lead is sufficient, then it is the loss that keeps the model from being ahead.
    name = "loss" if scores.lead >= LEAD else scores.main
    if name not in scores.all or name not in scores.constant:
        return ""
    model = shown(name, scores.all[name], scores.unit)
    constant = shown(name, scores.constant[name], scores.unit)
    is_higher = is_larger_better(name) and scores.all[name] > scores.constant[name]
    chance = ", which may be chance" if is_higher and scores.lead < LEAD else ""
    return f" ({title_of(name)} {model} against {constant}{chance})"


def _harmful_neighbour(job: Job, mixing_cost: float) -> Remedy:
    """Advise an owner whose model loses much accuracy whenever it is averaged with others."""
    change = "see who harms it with gossipctl train status, or set robust.liars = 1"
    if job.privacy.secure_aggregation:
        change = "secure aggregation hides who harms it, so ask the owners to check their data"
    cause = f"each mixing with the neighbours costs it {100 * mixing_cost:.0f} points of accuracy"
    return _because(cause, change, page="ask the sites to check their data")


def _because(cause: str, change: str, *, page: str = "tell the study's founder") -> Remedy:
    """Join a cause and what to change. `page` replaces the change on the study's page, whose users
    cannot change the settings of training.
    """
    return Remedy(f"{cause}: {change}", page=f"{cause}: {page}")


def is_unclear(scores: Scores) -> bool:
    """Whether more held-out records could well show that the model is ahead."""
    # That is so with few records or events, or with a lower loss, but never for a dead network.
    is_lower = _excess_loss(scores.all.get("loss"), scores) < -NOTICEABLE
    if "c_index" in scores.all and _events(scores) < FEW_EVENTS:
        return scores.dead < DEAD
    return scores.dead < DEAD and "loss" in scores.all and (scores.groups < FEW or is_lower)


def _events(scores: Scores) -> int:
    """For survival data, return the number of held-out groups of records that have an event."""
    return scores.counts["all"][-1]


def _cause(scores: Scores, training_loss: float | None, job: Job) -> Remedy:
    """Find the most likely reason why the model is not ahead. The first that applies is taken."""
    has_finite_loss = "loss" in scores.all
    has_cox_loss = not job.data.task.has_own_losses
    held_out_excess = _excess_loss(scores.all.get("loss"), scores)
    training_excess = _excess_loss(training_loss, scores)
    lower_rate, more_decay, more_records = _advice(job)
    more_on_page = "add records"
    if job.study.evaluation != "none":  # a study evaluates on more records later anyway
        more_records = more_on_page = (
            "the study's answer, after training, rests on the records of all sites"
        )
    # Cox's loss on a batch cannot be compared with the loss on all records.
    if has_cox_loss:
        training_excess = math.nan
    if job.data.task.has_events and (events := _events(scores)) < FEW_EVENTS:
        cause = f"{events} held-out records or groups with an event are too few to tell"
        return _because(cause, more_records, page=more_on_page)
    if not job.trains_script and not job.optimizer.lr:
        return _because("its learning rate is 0", "set optimizer.lr")
    if scores.dead >= DEAD:
        return _because(
            f"{100 * scores.dead:.0f} % of a layer's units are dead, which mostly comes from a"
            " learning rate that is too high",
            lower_rate,
        )
    has_rare_class = scores.constant.get("accuracy", 0.0) >= MOSTLY_ONE_CLASS
    if job.privacy.active and has_rare_class and has_finite_loss and not is_unclear(scores):
        # Records of a rare class have the largest gradients, so clipping weakens them alone.
        return _because(
            "clipping weakens the records of a rare class",
            f"set privacy.clip = {ADVICE_FACTOR * job.privacy.clip:g}. If that does not help,"
            " the noise outweighs the records: raise privacy.epsilon",
            page=LESS_NOISE,
        )
    is_far_worse = training_excess > FAR and held_out_excess > FAR and scores.groups >= FEW
    if not has_finite_loss or is_far_worse:
        if job.privacy.active:
            cause = "the noise of privacy outweighs the records"
            return _because(cause, f"{lower_rate}, or raise privacy.epsilon", page=LESS_NOISE)
        # A script may use another loss function. So its training loss is no evidence of a rate that
        # is too high.
        if not job.trains_script or not has_finite_loss:
            return _because(
                "its training loss is higher too, so the learning rate is too high", lower_rate
            )
    if is_unclear(scores):
        noun = "records" if scores.groups == scores.all.get("records") else "groups"
        cause = f"{scores.groups} held-out {noun} are too few to tell"
        return _because(cause, more_records, page=more_on_page)
    # `scores.main` names the task's main metric, or the loss if that metric is undefined, like an
    # AUROC for records of only one class. `main_figure(2)` is that metric for two outputs.
    if scores.main == "loss" and job.data.task.main_figure(2) != "loss":
        return _because(
            "all held-out records have the same target", more_records, page=more_on_page
        )
    if (training_excess < -FAR or has_cox_loss) and held_out_excess > 0:
        return _because(
            "it learns its training records by heart (overfitting)",
            f"{more_decay}, or take a smaller model. If that does not help, {NO_SIGNAL}",
            page=f"add records. If that does not help, {NO_SIGNAL}",
        )
    if job.privacy.active:
        cause = "it learns too little under the noise of privacy"
        return _because(cause, "raise privacy.epsilon", page=LESS_NOISE)
    second_change = "try ten times the rate"
    if job.optimizer.penalty and not job.trains_script:
        second_change = f"set optimizer.penalty = {job.optimizer.penalty / ADVICE_FACTOR:g}"
    change = f"{lower_rate}, or {second_change}. If neither helps, {NO_SIGNAL}"
    return _because("it has learnt hardly anything", change, page=NO_SIGNAL)


def _advice(job: Job) -> tuple[str, str, str]:
    """Return three pieces of advice: lower the rate, add weight decay, hold out more records."""
    if job.trains_script:
        return (
            "divide the script's rate by 10",
            "give the script's optimizer more weight decay",
            "let the script's evaluate use more records",
        )
    more_decay = f"weight_decay = {max(0.01, 10 * job.optimizer.weight_decay):.3g}"
    if job.optimizer.penalty:
        more_decay = f"penalty = {ADVICE_FACTOR * job.optimizer.penalty:g}"
    return (
        f"set optimizer.lr = {job.optimizer.lr / 10:.3g} and submit the job with --fresh",
        f"set optimizer.{more_decay}",
        "add records, or raise data.holdout",
    )


def _excess_loss(loss: float | None, scores: Scores) -> float:
    """Return the relative excess of a loss over the constant answer's; NaN if one is unknown."""
    constant = scores.constant.get("loss")
    return (loss - constant) / abs(constant) if loss is not None and constant else math.nan
