"""The result types of `job.results` and `job.total`: what all sites of a study compute together.

*Pooled* means over the records of all sites.
"""

from typing import Annotated, NotRequired, TypedDict

from gossipd.api.descriptions import SurvivalCurves, TableOne
from gossipd.api.metrics import Interval
from gossipd.api.regression import RegressionFit, RegressionTerm


class PooledCalibration(TypedDict):
    """Similar predictions: probabilities, numbers in their unit, or expected events."""

    predicted: Annotated[float, "their mean"]
    observed: Annotated[float, "the mean of what was observed for them"]
    predictions: Annotated[int, "how many they are"]


class PooledEvaluation(TypedDict):
    """The joint model on all sites' records, with the metrics of its task."""

    method: Annotated[str, "cross-validation or held-out"]
    records: Annotated[int, "how many records were predicted"]
    groups: Annotated[int, "how many of them are independent"]
    main: Annotated[str, "the metric that matters most"]
    event: Annotated[str, "the class that sensitivity is about, or ''"]
    unit: Annotated[str, "of the predicted column, or ''"]
    within_sites: Annotated[
        dict[str, dict[str, Interval]],
        "by model (joint, constant, alone, new_site) and metric, comparing records only within"
        " their site",
    ]
    joint_minus: Annotated[
        dict[str, dict[str, Interval]],
        "the joint model's figures within sites, minus each other model's",
    ]
    roc: Annotated[list[list[float]], "points of 1 − specificity and sensitivity"]
    calibration: Annotated[list[PooledCalibration], "predicted beside observed"]
    notes: Annotated[list[str], "what else the reader has to know"]
    loss: NotRequired[Annotated[Interval, "the mean loss"]]
    accuracy: NotRequired[Annotated[Interval, "the share of right answers, 0 to 1"]]
    auroc: NotRequired[Annotated[Interval, "the area under the ROC curve"]]
    average_precision: NotRequired[Annotated[Interval, "the area under the precision-recall curve"]]
    sensitivity: NotRequired[Annotated[Interval, "the share of events that are predicted"]]
    specificity: NotRequired[Annotated[Interval, "the same of records without the event"]]
    balanced_accuracy: NotRequired[Annotated[Interval, "the mean of the classes' accuracies"]]
    macro_f1: NotRequired[Annotated[Interval, "the mean of the classes' F1 scores"]]
    log_loss: NotRequired[Annotated[Interval, "the cross-entropy in nats"]]
    brier: NotRequired[Annotated[Interval, "the mean squared error of the probabilities"]]
    calibration_error: NotRequired[Annotated[Interval, "the expected calibration error, 0 to 1"]]
    r2: NotRequired[Annotated[Interval, "the share of the variance that is explained"]]
    mean_absolute_error: NotRequired[Annotated[Interval, "in the column's unit"]]
    c_index: NotRequired[Annotated[Interval, "Harrell's concordance, 0 to 1"]]


class SiteNote(TypedDict):
    """A site's recoding of a column, or a warning about it."""

    site: Annotated[str, "the site's name"]
    column: Annotated[str, "the column's name"]
    text: Annotated[str, "the note"]
    is_doubt: Annotated[bool, "whether it is a warning"]


class StudyAnswer(TypedDict, total=False):
    """What all sites have computed. It has the parts that the job asks for."""

    records: Annotated[int | None, "how many records have an outcome; null until it is done"]
    sites: Annotated[list[str], "the sites in the totals"]
    totals: Annotated[int, "how many totals were computed"]
    masked: Annotated[bool, "whether each site's part of them was masked"]
    totals_sha256: Annotated[str, "of a script's totals"]
    without_outcome: Annotated[int, "how many records lack the outcome"]
    least_records: Annotated[int, "the threshold for small numbers: the highest of all sites"]
    asked_least_records: Annotated[int, "the job's statistics.least_records"]
    are_parts_checked: Annotated[
        bool, "whether figures got coarser where a site could subtract its own part"
    ]
    table_one: Annotated[TableOne | None, "the records, described by group"]
    regression: Annotated[list[RegressionTerm], "the coefficients"]
    regression_fit: Annotated[RegressionFit | None, "how they were fitted"]
    curves: Annotated[SurvivalCurves | None, "the survival curves"]
    evaluation: Annotated[PooledEvaluation | None, "the model on all sites' records"]
    standing: Annotated[str, "the model against the constant answer: ahead, unclear or behind"]
    notes: Annotated[list[str], "what else the reader has to know"]
    site_notes: Annotated[list[SiteNote], "the sites' recodings and warnings"]


class SignedNotice(TypedDict):
    """What a site has signed."""

    peer: Annotated[str, "its member's id"]
    text: Annotated[str, "the hashes of its answer, as JSON"]
    at: Annotated[int, "when it signed, Unix time in seconds"]
    chain: Annotated[list[str], "its certificates, in base64"]
    signature: Annotated[str, "in base64"]


class AnswerProof(TypedDict):
    """What `gossipctl verify` checks."""

    authority: Annotated[str, "the network's certificate, in base64"]
    signed: Annotated[dict[str, SignedNotice], "by site"]


class AnswerSignatures(TypedDict):
    """The sites' names, by what they have signed."""

    same: Annotated[list[str], "the same answer as this site"]
    different: Annotated[list[str], "another answer"]
    missing: Annotated[list[str], "their signature has not arrived"]
    proof: Annotated[AnswerProof, "the signatures"]


class ShortFigure(TypedDict):
    """A figure that is shown in large type."""

    title: Annotated[str, "what it is"]
    value: Annotated[str, "the figure as text"]
    note: Annotated[str, "what stands below it, or ''"]


class ShortAnswer(TypedDict):
    """The answer for people. Without an evaluation over all sites, figures are this site's."""

    question: Annotated[str, "what the study asks, or ''"]
    sentences: Annotated[list[str], "up to three; none without an answer"]
    figures: Annotated[list[ShortFigure], "the main figures"]
    tone: Annotated[str, "good, quiet or attention"]


class StudyResults(StudyAnswer):
    """A study's answer, and how far it is."""

    run: Annotated[str, "the run's name"]
    state: Annotated[str, "none, 'not yet', computing, waiting, failed or done"]
    reason: Annotated[str, "the state in words, or ''"]
    waits_for: Annotated[
        list[str], "the sites that the next total needs; when done, those that have not ended"
    ]
    other_trainers: Annotated[str, "names those that trained the model and are in no total, or ''"]
    in_short: Annotated[ShortAnswer, "the answer for people"]
    signatures: Annotated[AnswerSignatures | None, "null until it is done"]


class ScriptTotal(TypedDict):
    """The sum of all sites' terms."""

    total: Annotated[str, "little-endian int64, in base64"]
    run: Annotated[str, "the run's name"]
    sites: Annotated[list[str], "the sites in it"]


class PendingTotal(TypedDict):
    """The sum is not there yet: call again."""

    total: Annotated[None, "always null"]
    reason: Annotated[str, "what it waits for"]


class EndedTotals(TypedDict):
    """This site's script needs no more totals."""

    waits_for: Annotated[list[str], "the sites that may still need this daemon for their last one"]
