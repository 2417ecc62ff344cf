"""Decides whether a figure may be sent to other peers, by the threshold for small cells.

A figure that was computed from only a few records could reveal them, so it is withheld.

Rules kept here:
- a group of records counts as one record;
- for a figure that treats the classes separately (AUROC, sensitivity), the rarest class must have
  enough records. This applies to every figure outside MEANS_OVER_ALL;
- for all figures of a survival task, there must be enough records with an event;
- an unknown number of records counts as too small.
"""

from __future__ import annotations

from collections.abc import Sequence

from gossipd.messages import NO_MESSAGE, Message, Remedy

MIN_RECORDS = 10  # the default of SETTING
SETTING = "share.least_records"
TRAINING_LOSS = "training loss"
MEANS_OVER_ALL = frozenset({"accuracy", "loss", "log_loss", "brier"})


def why_withheld(figure: str, least: int, groups: int, of_classes: Sequence[int] = ()) -> Message:
    """Return the reason why a figure must not be sent, or an empty message if it may be sent. The
    reason contains the counts, so it must be shown only to this peer's owner.

    - `groups`: the number of groups from which the figure was computed; 0 if it is unknown;
    - `of_classes`: the number of groups in each class. For a survival task it has a single number,
      the groups with an event.
    """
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
    # With more than two classes, a class without any record does not enter the figure, and is
    # ignored.
    rarest = min(of_classes if len(of_classes) == 2 else filter(None, of_classes), default=groups)
    if figure not in MEANS_OVER_ALL and rarest < least:
        return Message(
            f"it rests on {rarest} records or groups of one class, and {SETTING} is {least}"
        )
    return NO_MESSAGE
