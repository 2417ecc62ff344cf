"""The reason codes by which a peer tells the other peers why it does not train.

A reason is sent as `CODE`, or as `CODE:COLUMN` with a column of the job. Several reasons are
separated by `|`. The receiver looks up a fixed text for each code. So it never shows a text that
another machine has written, and the sender reveals nothing from its data. In the texts, "it" is the
peer that does not train.
"""

from __future__ import annotations

from collections.abc import Container, Iterable

APPROVAL = "approval"
STOPPED = "stopped"
PAUSED = "paused"
CODE = "code"
PRIVACY = "privacy"
FAILED = "failed"
NO_SCRIPT = "no-script"
NO_PART = "no-part"
ENDED = "ended"
TIME_SLICE = "turn"
NO_DATA = "no-data"
UNREADABLE = "unreadable"
MODEL = "model"
PREPARATION = "preparation"
NO_COLUMN = "no-column"
EMPTY = "empty"
UNIT = "unit"
VALUES = "values"
KIND = "kind"
UNCLEAR = "unclear"
TEXTS = {
    APPROVAL: "it waits for its owner's approval",
    STOPPED: "its owner has stopped training",
    PAUSED: "its owner has paused training",
    FAILED: "training fails there, and its owner sees why",
    NO_SCRIPT: "no training script is attached to it",
    ENDED: "its training script has ended, and its last model is mixed",
    CODE: "its owner has not allowed the code or files that the job uses",
    PRIVACY: "its owner takes part in private jobs only",
    TIME_SLICE: "it trains another job now, and this one in turn",
    NO_PART: "all parts of the shared data set are taken",
    NO_DATA: "it has no data for this job",
    UNREADABLE: "its data cannot be read",
    MODEL: "its model or its data have another form",
    PREPARATION: "its owner has to choose how its data are prepared",
    NO_COLUMN: "its table has no column {column}",
    EMPTY: "its column {column} is empty",
    UNIT: "its column {column} has another unit or a code for missing values",
    VALUES: "its column {column} has values that are not in the job",
    KIND: "its column {column} is of another kind",
    UNCLEAR: "its column {column} can be read in two ways",
}
SLOW_LINE = "slow-line"
SLOW_WORK = "slow-work"
TEXTS |= {
    SLOW_LINE: "its connection is too slow for a round (see gossipd manual guide/speed)",
    SLOW_WORK: "it computes longer than its neighbours (see gossipd manual guide/speed)",
}
NO_BASE = "no-base"
LARGE_BASE = "large-base"
TEXTS |= {
    NO_BASE: "it cannot get or run the job's pretrained model, and its owner sees why",
    LARGE_BASE: "the job's pretrained model is larger than its owner allows",
}
PREPARING = "preparing"
TEXTS[PREPARING] = "it prepares its records for the job's pretrained model, and joins afterwards"
UNMASKED = "unmasked"
TEXTS[UNMASKED] = "its owner takes part in jobs with secure aggregation only"
# Rounds first wait for a peer without progress (STALLED), and then go on without it (SKIPPED).
STALLED = "stalled"
SKIPPED = "skipped"
TEXTS[STALLED] = "it makes no progress"
TEXTS[SKIPPED] = "it makes no progress, and rejoins when it does"
# The two kinds of withdrawal, which have a notice of their own. As its reason code, such a peer
# sends STOPPED, which earlier releases can read.
DECLINED = "declined"
WITHDRAWN = "withdrawn"
TEXTS[DECLINED] = "its owner has declined"
TEXTS[WITHDRAWN] = "its owner has withdrawn"
ASKED_AGAIN = "asked-again"  # the reason code of a peer that has declined, if a new script waits
TEXTS[ASKED_AGAIN] = "its owner has not answered this script yet, and has declined before"
NO_OFFER = "no-offer"
TEXTS[NO_OFFER] = "it runs only a script that the leader offers, with gossipd run --offer"
NO_PACKAGE = "no-package"
TEXTS[NO_PACKAGE] = "its Python lacks a package that the script imports"
# A *refusal* says that the model cannot fit, as `CODE:LACK`. The others do not wait for this
# peer, whose owner has to make room first.
MEMORY = "memory"
DISK = "disk"
REFUSALS = {
    f"{NO_SCRIPT}:{MEMORY}": "its training script was refused there, for a lack of memory",
    f"{NO_SCRIPT}:{DISK}": "its training script was refused there, for a lack of disk space",
    f"{FAILED}:{MEMORY}": "the model was refused there, for a lack of memory",
    f"{FAILED}:{DISK}": "the model was refused there, for a lack of disk space",
}
# The receiver itself chooses this text, without a code, for a peer whose script is about to start.
SCRIPT_STARTS = "its script has not attached yet"
UNKNOWN = "for a reason that this version does not know"
ANOTHER = "(one of the job's)"  # shown in place of a column name that is not in the job
MAX_SHOWN = 3  # further reasons of a peer are only counted


def reason(code: str, column: str = "") -> str:
    """Write one reason for sending."""
    return f"{code}:{column}" if column else code


def joined(reasons: Iterable[str]) -> str:
    """Join reasons for sending, each only once."""
    return "|".join(dict.fromkeys(reasons))


def about(name: str, text: str) -> str:
    """Make a sentence of a member's name and its reason's text. A member that will soon join is
    only "not ready".
    """
    is_coming = text in (SCRIPT_STARTS, TEXTS[PREPARING])
    return f"{name} is not ready: {text}" if is_coming else f"{name} does not train: {text}"


def text_of(sent: str, columns: Container[str], *, is_summed: bool = False) -> str:
    """Turn the reasons that a peer has `sent` into a text for the owner of another peer. `columns`
    are the job's. `is_summed` says whether the job has secure aggregation."""
    if is_summed and sent == ENDED:
        return "its training script has ended, so it no longer counts for the smallest group"
    texts = []
    for entry in sent.split("|"):
        code, _, column = entry.partition(":")
        text = REFUSALS.get(entry) or TEXTS.get(code, UNKNOWN)
        texts.append(text.format(column=column if column in columns else ANOTHER))
    more = f" and {len(texts) - MAX_SHOWN} more" if len(texts) > MAX_SHOWN else ""
    return ", ".join(texts[:MAX_SHOWN]) + more
