"""Whether a model beats the constant answer, and if not, the likely cause and what to change.

A model is ahead if its outputs follow the targets more closely than chance explains, and its
answers are better too: a network that is nearly dead can rank records and still give all the
same answer. Daemon and laboratory use the same rule. No torch.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from gossipd.tasks.metrics import is_larger_better, shown, title_of

if TYPE_CHECKING:
    from learner.job.settings import Job
    from learner.protocol.messages import Scores

# Standard errors. A model that knows nothing gets this far in one of 1,000 evaluations: a run has
# many, and none of them should say that coin tosses go well.
LEAD = 3.09
LIKELY = 1.96  # from here on, the 95 % interval of one comparison may show that it is better
# A loss counts as lower or higher than the constant answer's from this share on.
LOWER, FAR = 0.01, 0.1
DEAD = 0.9  # of a layer's units; in healthy networks up to half are never active
# With fewer held-out records, even an AUROC of 0.8 mostly stays below LEAD.
FEW = 35
FEW_EVENTS = 15  # the same for a C-index of 0.75
STEP = 4  # by which a change of optimizer.penalty or privacy.clip shows
MOSTLY_ONE_CLASS = 0.8  # the constant answer's accuracy, if the other classes are rare


def is_ahead(scores: Scores) -> bool:
    """Whether the model is better than the constant answer, beyond chance."""
    is_more_right = scores.all.get("accuracy", 0.0) > scores.constant.get("accuracy", 0.0)
    # Cox's loss grows with the number of records, and what a model takes off it does not.
    lower = LOWER / math.log(2 + scores.groups) if "c_index" in scores.all else LOWER
    return scores.lead >= LEAD and (_over(scores.all.get("loss"), scores) < -lower or is_more_right)


def shortfall(
    scores: Scores, training_loss: float | None, job: Job, *, mixing_cost: float = 0.0
) -> str:
    """'what was found; the likely cause: what to change' for a model that is not ahead.
    `mixing_cost`: how much accuracy it has lately lost in each mixing."""
    name = "loss" if scores.lead >= LEAD else scores.main
    found = "the model is no better than the constant answer"
    is_likely = LIKELY <= scores.lead < LEAD
    if is_unclear(scores) or is_likely:
        found = "the model is not shown to be better than the constant answer"
    if name in scores.all and name in scores.constant:
        model, constant = (
            shown(name, of[name], scores.unit) for of in (scores.all, scores.constant)
        )
        is_higher = is_larger_better(name) and scores.all[name] > scores.constant[name]
        chance = ", which may be chance" * (is_higher and scores.lead < LEAD)
        found += f" ({title_of(name)} {model} against {constant}{chance})"
    if mixing_cost > FAR and scores.groups >= FEW:
        remedy = "see who harms it with gossipctl train status, or set robust.liars = 1"
        if job.privacy.secure_aggregation:
            remedy = "secure aggregation hides who harms it, so ask the owners to check their data"
        return (
            f"{found}; each mixing with the neighbours costs it {100 * mixing_cost:.0f} points of"
            f" accuracy: {remedy}"
        )
    return f"{found}; {_cause(scores, training_loss, job)}"


def is_unclear(scores: Scores) -> bool:
    """Whether more held-out records could well show that the model is ahead."""
    is_lower = _over(scores.all.get("loss"), scores) < -LOWER
    if "c_index" in scores.all and scores.counts["all"][-1] < FEW_EVENTS:
        return scores.dead < DEAD
    return scores.dead < DEAD and "loss" in scores.all and (scores.groups < FEW or is_lower)


def _cause(scores: Scores, training_loss: float | None, job: Job) -> str:
    held_out, training = _over(scores.all.get("loss"), scores), _over(training_loss, scores)
    rate, decay, more = _lines(job)
    if job.study.evaluation != "none":
        more = "the study's answer, after training, rests on the records of all sites"
    if not job.data.task.has_own_losses:  # the loss of a batch is not that of all records
        training = math.nan
    if job.data.task.has_events and (events := scores.counts["all"][-1]) < FEW_EVENTS:
        return f"{events} held-out records or groups with an event are too few to tell: {more}"
    if not job.trains_script and not job.optimizer.lr:
        return "its learning rate is 0: set optimizer.lr"
    if scores.dead >= DEAD:
        return (
            f"{100 * scores.dead:.0f} % of a layer's units are dead, which mostly comes from a"
            f" learning rate that is too high: {rate}"
        )
    is_rare = scores.constant.get("accuracy", 0.0) >= MOSTLY_ONE_CLASS
    if job.privacy.active and is_rare and "loss" in scores.all and not is_unclear(scores):
        # Records of a rare class have the largest gradients, so clipping weakens them alone.
        return (
            f"clipping weakens the records of a rare class: set privacy.clip ="
            f" {STEP * job.privacy.clip:g}. If that does not help, the noise outweighs the records:"
            " raise privacy.epsilon"
        )
    if "loss" not in scores.all or (training > FAR and held_out > FAR and scores.groups >= FEW):
        if job.privacy.active:
            return f"the noise of privacy outweighs the records: {rate}, or raise privacy.epsilon"
        if not job.trains_script or "loss" not in scores.all:  # its training loss may be any other
            return f"its training loss is higher too, so the learning rate is too high: {rate}"
    if is_unclear(scores):
        kind = "records" if scores.groups == scores.all.get("records") else "groups"
        return f"{scores.groups} held-out {kind} are too few to tell: {more}"
    if scores.main == "loss" and job.data.task.main_figure(2) != "loss":
        return f"all held-out records have the same target: {more}"
    if (training < -FAR or not job.data.task.has_own_losses) and held_out > 0:
        return (
            f"it learns its training records by heart (overfitting): {decay}, or take a smaller"
            " model. If that does not help, the inputs may say nothing about the target"
        )
    if job.privacy.active:
        return "it learns too little under the noise of privacy: raise privacy.epsilon"
    other = "try ten times the rate"
    if job.optimizer.penalty and not job.trains_script:
        other = f"set optimizer.penalty = {job.optimizer.penalty / STEP:g}"
    return (
        f"it has learnt hardly anything: {rate}, or {other}. If neither helps, the"
        " inputs may say nothing about the target"
    )


def _lines(job: Job) -> tuple[str, str, str]:
    """How the owner lowers the rate, adds weight decay, and holds out more records."""
    if job.trains_script:
        return (
            "divide the script's rate by 10",
            "give the script's optimizer more weight decay",
            "let the script's evaluate use more records",
        )
    decay = f"weight_decay = {max(0.01, 10 * job.optimizer.weight_decay):.3g}"
    if job.optimizer.penalty:
        decay = f"penalty = {STEP * job.optimizer.penalty:g}"
    return (
        f"set optimizer.lr = {job.optimizer.lr / 10:.3g} and submit the job with --fresh",
        f"set optimizer.{decay}",
        "add records, or raise data.holdout",
    )


def _over(loss: float | None, scores: Scores) -> float:
    """By which share a loss is above that of the constant answer; NaN if one is not known."""
    constant = scores.constant.get("loss")
    return (loss - constant) / abs(constant) if loss is not None and constant else math.nan
