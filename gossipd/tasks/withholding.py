"""Decide which figures are computed from too few records to leave an owner's machine
(`share.least_records`).

Rules kept here:
- records of one group, such as a patient, count as one;
- a figure that treats the classes apart (AUROC, sensitivity) rests on the records of the rarest
  class. This holds for every figure that is not known to be a mean over all records;
- all figures of a time to an event rest on the records with an event;
- a number of records that is not known counts as too small;
- a limit of 0 or 1 withholds nothing.
"""

from __future__ import annotations

from collections.abc import Sequence

from gossipd.messages import NO_MESSAGE, Message, Remedy

MIN_RECORDS = 10  # the default
SETTING = "share.least_records"
TRAINING_LOSS = "training loss"
MEANS_OVER_ALL = frozenset({"accuracy", "loss", "log_loss", "brier"})


def why_withheld(figure: str, least: int, groups: int, of_classes: Sequence[int] = ()) -> Message:
    """Why a figure must stay with its owner, empty if it may leave. It was computed from `groups`
    groups (0: not known), of which `of_classes` have each class; a single number is that of the
    groups with an event. The reason has these counts, so it is for the owner only."""
    if least <= 1:
        return NO_MESSAGE
    if not groups:
        how = "let your script's `evaluate` return its outputs and targets"
        how = "give `attach` your script's `samples`" if figure == TRAINING_LOSS else how
        return Message(
            f"the number of its records is not known to be {least} or more ({SETTING})",
            Remedy(f"if it is, {how}, or set {SETTING} to 0", page=""),
        )
    if groups < least:
        return Message(f"it rests on {groups} records or groups, and {SETTING} is {least}")
    if len(of_classes) == 1 and of_classes[0] < least:
        events = of_classes[0]
        return Message(
            f"it rests on {events} records or groups with an event, and {SETTING} is {least}"
        )
    # Of more than two classes, those that no record has are not part of a figure.
    rarest = min(of_classes if len(of_classes) == 2 else filter(None, of_classes), default=groups)
    if figure not in MEANS_OVER_ALL and rarest < least:
        return Message(
            f"it rests on {rarest} records or groups of one class, and {SETTING} is {least}"
        )
    return NO_MESSAGE
