"""The one table of what can leave a peer: each kind of message, and what it discloses. No I/O.

A *kind* is the word under which `gossipctl privacy sent` lists a message. A *disclosure* is what
some kinds tell their recipient, such as the owner's model. That list, the report and the approval
take their words from this table, and `protection` compares two versions by it.

To add a kind, give it a line in the row whose disclosure it shares. If it tells something new, add
a row; a version that has this row, and follows one that has not, then waits for each owner. That
includes a job that is running at an upgrade, unless one of its rows `covers` the new one.

Tests fail if an exchange or a topic declares a kind that is not here, and if any peer logs a kind
that the table does not predict for its job.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

from learner.job import sizes
from learner.job.algorithms import sends_gradients
from learner.job.plans import may_have_plan
from learner.metadata.totals import has_totals

if TYPE_CHECKING:
    from learner.job.settings import Job

# A message with a mean gradient gets a second entry of this kind in the log. Its bytes are counted
# in the message's own entry.
GRADIENT = "gradient"
# The kinds that carry it, if the algorithm sends gradients.
GRADIENT_CARRIERS = ("round", "result", "share", "slow")


@dataclass(frozen=True, slots=True)
class Disclosure:
    """A row of the table.

    - `name`: identifies it in stored protections, so it never changes.
    - `text`: what an approval says, after "What can leave this machine:".
    - `applies`: whether a version of a job may send these kinds.
    - `kinds`: what each of its kinds contains.
    - `covers`: the names of the rows that tell no more than this one.
    - `needs_consent`: false if it tells nothing about the owner's data, or if only the owner's own
      command or setting sends it.
    """

    name: str
    text: str
    applies: Callable[[Job], bool]
    kinds: Mapping[str, str]
    covers: tuple[str, ...] = ()
    needs_consent: bool = True


def _is_masked(job: Job) -> bool:
    return job.trains and job.privacy.secure_aggregation


def _has_script(job: Job) -> bool:
    return job.trains and job.trains_script


def _has_gradients(job: Job) -> bool:
    return job.trains and sends_gradients(job.algorithm.name, job.algorithm.traits)


def _may_fix_statistics(job: Job) -> bool:
    may_have_layers = job.trains and job.model.may_have_batch_norm and not job.privacy.active
    return may_have_layers and job.training.earliest_fixed > 0


def _has_exact_count(job: Job) -> bool:
    # The leader's script may turn on the weighting by records when it fits a run.
    is_exact = sizes.are_recorded_exactly(job) or job.trains_script
    return job.trains and is_exact and not job.privacy.active


DISCLOSURES = (
    Disclosure(
        "model",
        "your model's weights, or their changes",
        lambda job: job.trains and not _is_masked(job),
        {
            "round": "the model or its changes after a round, or a slice of them",
            "changes": "the model's largest changes after a round",
            "slow": "the model, in an exchange over several rounds",
            "model": "the weights at the moment of a member's request, which may have the steps of"
            " a round that is not mixed yet",
            "merge": "the model, for the average at the end",
            "sketch": "a few sums of the weights, which tell whether two models are equal",
            "result": "the mean of all sites' changes of a slice of the model",
        },
        covers=("masked updates", "joint models", "batch norm"),
    ),
    Disclosure(
        "masked updates",
        "masked slices of your update, and their sums",
        _is_masked,
        {
            "share": "a masked slice of this site's update, for a sum",
            "slice": "the sum of all members' shares",
        },
        covers=("joint models",),
    ),
    Disclosure(
        "gradients",
        "the mean gradient of your records in each round",
        _has_gradients,
        {
            GRADIENT: "the mean gradient of a round's records, if this site computed one; it is a"
            f" part of these messages, whose sizes include it: {', '.join(GRADIENT_CARRIERS)}",
        },
    ),
    Disclosure(
        "joint models",
        "joint models, for a member that lacks one",
        lambda job: _is_masked(job) or _has_script(job) or (job.trains and may_have_plan(job)),
        {
            "joint": "the joint model of the last sum",
            "state": "the joint model, its momentum and any mean of all sites' gradients, for a"
            " partner that has lost them",
            "candidate": "a joint model that may be the best one, for a member that lacks it",
            "earlier": "the final model of a script's run, for a member that has missed that run",
        },
    ),
    Disclosure(
        "totals",
        "your part of the counts and sums",
        has_totals,
        {
            "terms": "this site's part of a study's totals, masked if there are three or more"
            " sites",
            "total": "a slice of the sum of all sites' terms",
        },
    ),
    Disclosure(
        "scores of candidates",
        "your validation scores and your number of validation records, if the script asks for the"
        " best model",
        _has_script,
        {"ballot": "this site's scores and number of validation records, by the script's `best`"},
    ),
    Disclosure(
        "record count",
        "your exact number of training records",
        _has_exact_count,
        {},  # the kinds of "account" have it
    ),
    Disclosure(
        "end of improvement",
        "when the model stops improving on your records",
        lambda job: job.trains and job.training.patience > 0,
        {"end": "the round in which training could end"},
    ),
    Disclosure(
        "batch norm",
        "whether your BatchNorm statistics differ from the joint ones, if the model has any",
        _may_fix_statistics,
        {"batch-norm": "the round in which this site found that its BatchNorm statistics differ"},
    ),
    Disclosure(
        "script",
        "how your optimizer's settings differ from the leader's, and whether your code and"
        " constants do",
        lambda job: job.trains_script,
        {
            "optimizer": "settings of the script's optimizer: all at the leader, else those that"
            " differ",
            "code": "keyed and blinded hashes of the script's files, and whether they equal the"
            " leader's",
            "untrained": "blinded hashes of the script's buffers, or the names of those that"
            " differ",
        },
    ),
    Disclosure(
        "account",
        "the model's layout, your rounded number of records, and each run's signed account",
        lambda job: job.trains,
        {
            "records": "how many records this site has, not the records themselves",
            "tensors": "the names and shapes of the model's tensors",
            "statement": "this site's signed account of a run: its rounds, its number of records,"
            " and hashes of its data and model",
        },
    ),
    Disclosure(
        "job",
        "the job itself, passed on to others",
        lambda job: True,
        {
            "job": "the job, with any figures of its columns",
            "columns": "the job's columns with their figures, or its code",
            "base": "the job's pretrained model, as the job pins it",
        },
        needs_consent=False,
    ),
    Disclosure(
        "probes",
        "zeros that measure the speed of your line",
        lambda job: job.trains and may_have_plan(job),
        {"probe": "zeros, with which a partner has measured the speed of the line"},
        needs_consent=False,
    ),
    Disclosure(
        "averages",
        "what a script here gives to gossipd.average, and the mean",
        lambda job: job.trains_script,
        {
            "tensor": "a part of what a program here gave to average",
            "masked tensor": "a masked part of what a program here gave to average",
            "mean": "the result of an average, or a part of it",
            "kept mean": "the last result of an average, for a member that has asked for it",
        },
        needs_consent=False,
    ),
    Disclosure(
        "shared by choice",
        "only if you share them: your metrics, results, figures of columns and errors",
        lambda job: True,
        {
            "metrics": "accuracy and training loss",
            "results": "figures of the joint and the own model",
            "scores": "what the final model of a script's run scores here",
            "figures": "rounded figures of the table's columns",
            "error": "why the script has failed, encrypted for the leader",
        },
        needs_consent=False,
    ),
)
MEANINGS = {kind: meaning for row in DISCLOSURES for kind, meaning in row.kinds.items()}
MEANINGS["lend"] = "the model, for a site with an earlier release"  # only in stored logs


def disclosures_of(job: Job) -> list[Disclosure]:
    """Return the rows whose kinds a version of a job may send."""
    return [row for row in DISCLOSURES if row.applies(job)]


def beyond(before: Collection[str], now: Collection[str]) -> list[Disclosure]:
    """Return the rows of `now` that need consent, and tell more than those of `before`. Both have
    the rows' names."""
    covered = {name for row in DISCLOSURES if row.name in before for name in row.covers}
    new = set(now) - set(before) - covered
    return [row for row in DISCLOSURES if row.name in new and row.needs_consent]
