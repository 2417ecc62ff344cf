"""Find inputs that give the outcome away, such as a date of death or the time of follow-up.

They are not known when a prediction is needed, so a model that reads them looks perfect on held-out
records and is useless on new ones (leakage: Kaufman et al., 2012). Only the owner can tell that for
sure, so these are warnings. They have no figure of the records, because they stand in the job.

Rules kept here:
- the bounds are beyond what the strongest honest inputs reach, such as a tumour's size;
- of each group one row counts: a patient's rows agree in everything;
- a time of follow-up need not differ between the outcomes, so its name has to tell.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping
from typing import Any

import numpy

from gossipd.inputs.columns import UNSEEN, days, number
from learner.data.tables.events import happened, time_and_event
from learner.data.tables.files.cells import Cells, Numbers, Places
from learner.data.tables.groups import ids_in
from learner.drafts.meanings import with_values, words_of
from learner.job.columns import Column

MOST_ROWS = 20_000  # that are looked at
FEWEST_ROWS, FEWEST_OF_CLASS = 20, 5
# Chatterjee's ξ. The best single input of the Wisconsin breast cancer data reaches 0.86; a copy of
# the outcome in which 2 % are wrong has 0.92.
DETERMINES = 0.9
# Of the rows with a value (or of those without), this share has one class, and they are so many of
# that class. Chance gives that less often than CHANCE.
PURE, COVERS, CHANCE = 0.98, 0.5, 1e-6
FEWEST_TIMES = 12  # different numbers; fewer are terms or visits that were planned
UNITS = r"(time|days?|weeks?|months?|mos?|years?|yrs?|duration)"
# Of names as lower-case words with spaces between them.
FOLLOW_UP = re.compile(
    rf"follow ?up|\bfu ?{UNITS}|{UNITS} ?fu\b|\blenfol\b|\btte\b|surv(ival)? ?{UNITS}"
    rf"|{UNITS} (of )?surviv|^(overall )?survival$|\b(os|pfs|dfs|rfs|efs|dss) ?{UNITS}"
    rf"|{UNITS} ?(to|until|till) ?(last|event|death|relapse|recurrence|progression|failure|censor)"
    r"|last (contact|seen)"
)
ANY_TIME = re.compile(rf"(t|time|days|weeks|months|years|duration)( (in )?{UNITS})?")
AN_EVENT = re.compile(
    r"died|dead|death|deceased|alive|surviv|mortal|event|status|cens|relaps|recur|progress|fail"
)
LATER = 'if it is not known when a prediction is needed, set kind = "left out"'


def giveaways(
    columns: Mapping[str, Column], cells: Mapping[str, Cells], targets: Mapping[str, Numbers]
) -> dict[str, str]:
    """A warning for each input that seems to give the outcome away. `cells` has the founder's
    cells of the inputs, and `targets` the values of the predicted `columns`, as in a `Fit`."""
    rows = _rows(columns, cells)
    outcomes = {name: column for name, column in columns.items() if column.predict}
    known = [(name, targets[name][rows]) for name in outcomes]
    # With several codes for the event or for censoring, a copy of the event tells none of them.
    known += [(n, happened(outcomes[n], values)) for n, values in known if outcomes[n].events]
    found = {}
    for name, column in columns.items():
        if column.predict or column.kind in (*UNSEEN, "picture"):
            continue
        values = _values(column, cells[name].only(rows))
        signs = [
            _sign(values, target, outcome, is_amount=outcomes[outcome].kind == "number")
            for outcome, target in known
        ]
        warning = _as_follow_up(name, column, values, outcomes) or next(filter(None, signs), "")
        if warning:
            found[name] = warning
    return found


def _rows(columns: Mapping[str, Column], cells: Mapping[str, Cells]) -> Places:
    """Some rows of different groups, in random order."""
    count = len(next(iter(cells.values())))
    rows = numpy.random.default_rng(0).choice(count, min(count, MOST_ROWS), replace=False)
    for name, column in columns.items():
        if column.kind == "group":
            ids, has_id = ids_in(cells[name].only(rows))
            is_first = ~has_id
            is_first[numpy.unique(ids, return_index=True)[1]] = True
            rows = rows[is_first]
    return rows


def _values(column: Column, cells: Cells) -> Numbers:
    """A number for each cell, NaN if it is empty; those of texts are in no order."""
    if cells.numbers is not None:
        return cells.numbers
    assert cells.places is not None
    used, places = numpy.unique(cells.places, return_inverse=True)
    texts = [cells.texts[place] for place in used.tolist()]
    read: list[float | None]
    if column.kind in ("number", "date"):
        read = [
            days(text) if column.kind == "date" else number(text, column.unit) for text in texts
        ]
    else:
        known = with_values(dict.fromkeys(texts, 1))
        read = [place if text in known else None for place, text in enumerate(texts)]
    return numpy.array(read, numpy.float64)[places]


def _sign(values: Numbers, outcome: Numbers, name: str, *, is_amount: bool) -> str:
    """How an input gives an outcome away, or ''."""
    values, outcome = values[~numpy.isnan(outcome)], outcome[~numpy.isnan(outcome)]
    _, classes, counts = numpy.unique(outcome, return_inverse=True, return_counts=True)
    if len(outcome) < FEWEST_ROWS or len(outcome) - counts.max() < FEWEST_OF_CLASS:
        return ""
    is_empty = numpy.isnan(values)
    if not is_amount and any(_marks(classes[rows], counts) for rows in (is_empty, ~is_empty)):
        return f"whether it is empty nearly tells {name}; {LATER}"
    ordered = classes[values.argsort(kind="stable")]
    is_copy = not is_amount and _is_recoded(values, classes, counts)
    if is_copy or _determined(ordered, counts, is_amount=is_amount) >= DETERMINES:
        return f"it alone nearly tells {name}; {LATER}"
    return ""


def _marks(some: Places, counts: Any) -> bool:
    """Whether these rows are nearly all of one class, and much of it, although it is not the most
    frequent class (in which a value that is rarely measured is often missing)."""
    if not len(some):
        return False
    found = numpy.bincount(some, minlength=len(counts))
    most = int(found.argmax())
    share, count = counts[most] / counts.sum(), int(found[most])
    covers = COVERS if share <= 0.5 else PURE
    is_pure = count >= PURE * len(some) and count >= covers * counts[most]
    return bool(is_pure and share < PURE and share**count < CHANCE)


def _is_recoded(values: Numbers, classes: Places, counts: Any) -> bool:
    """Whether each of an input's few values has one class, beyond chance. ξ misses that if the
    classes alternate in the order of the values."""
    _, first, places = numpy.unique(values, return_index=True, return_inverse=True)
    if len(first) * FEWEST_OF_CLASS > len(values) or (classes != classes[first][places]).any():
        return False
    chances = numpy.log(counts[classes] / len(classes))
    return bool(chances.sum() - chances[first].sum() < numpy.log(CHANCE) - len(first))


def _determined(ordered: Places, counts: Any, *, is_amount: bool) -> float:
    """How much more alike the outcomes of neighbours in an input's order are than those of any two
    rows: 0 by chance, 1 if the input decides (ξ of Chatterjee, JASA 116, 2021)."""
    total, kinds = len(ordered), len(counts)
    if is_amount:
        ranks = counts.cumsum()
        steps = abs(numpy.diff(ranks[ordered])).sum()
        by_chance = 2 * (counts * (below := ranks - counts) * (total - below)).sum() / total
        least = total - counts[0]
    else:
        steps, least = (numpy.diff(ordered) != 0).sum(), kinds - 1
        by_chance = total - (counts**2).sum() / total
    return float((by_chance - steps) / (by_chance - least)) if by_chance > 2 * least else 0.0


def _as_follow_up(
    name: str, column: Column, values: Numbers, outcomes: Mapping[str, Column]
) -> str:
    """The warning for a column that seems to be how long a record was followed, or ''."""
    words = words_of(name)
    if time_and_event(outcomes):
        is_one = column.kind in ("number", "date") and FOLLOW_UP.search(words)
        return f"it looks like another time of follow-up; {LATER}" if is_one else ""
    (outcome, predicted), *others = outcomes.items()
    if others or not 2 <= len(predicted.classes) <= 3 or column.kind not in ("number", "date"):
        return ""
    if column.kind == "date":
        return f"it looks like the end of follow-up; {LATER}" if FOLLOW_UP.search(words) else ""
    known = values[~numpy.isnan(values)]
    is_event = AN_EVENT.search(" ".join([outcome, *predicted.values]).lower())
    is_time = is_event and ANY_TIME.fullmatch(words) and len(numpy.unique(known)) >= FEWEST_TIMES
    if not (is_time or FOLLOW_UP.search(words)) or (known < 0).sum() > len(known) / 10:
        return ""
    return (
        f"it looks like the time of follow-up, which gives {outcome} away. To predict the time to"
        f' the event, draft again with --time {shlex.quote(name)}; or set kind = "left out"'
    )
