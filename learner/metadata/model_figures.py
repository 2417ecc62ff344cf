"""A model's figures as the owner gets them, and what an exported file says of them. No torch.

A model that was chosen by its figures looks too good on the records that chose it. So the figures
of each model say on which records it was chosen (`chosen_on`):

- "": it was not chosen, and the figures are of all held-out records;
- OTHER: on one half of them, and the figures are of the other half;
- SAME: on the records of the figures. That is left for a script's own numbers, which gossipd cannot
  halve, and for best models of earlier releases.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from gossipd.tasks.metrics import shown, title_of
from gossipd.tasks.withholding import SETTING
from learner.metadata.checkpoint_metadata import read_metadata

if TYPE_CHECKING:
    from gossipd.api.models import ExportNotes

OTHER = "other records"
SAME = "same records"
LAST = "last"
BEST = "best"
EXPORTED = "gossipd.inputs"  # the key of an exported file's facts, as `gossipd.load` reads them
TOO_GOOD = "it was chosen on the records that report it, so its figures are too good"

# `round`; `figures`, and those of the `constant` answer, by name; the name of the `main` one; how
# many `records` and `groups` they are of (0: not known); `chosen_on`; `event` and `unit` for
# titles and values; and the main figure's `title` and a `text` for people.
Figures = dict[str, Any]


def model_figures(round: int, figures: Mapping[str, float | None], **more: Any) -> Figures:
    """Figures with all their keys. `more` has those that are known."""
    known = {name: value for name, value in figures.items() if value is not None}
    main = next((name for name in (more.pop("main", ""), "accuracy", "loss") if name in known), "")
    found = {
        "round": round,
        "figures": known,
        "constant": {},
        "main": main or next(iter(known), ""),
        "records": 0,
        "groups": 0,
        "chosen_on": "",
        "event": "",
        "unit": "",
        **more,
    }
    return found | {"title": title_of(found["main"], found["event"]), "text": _text(found)}


def _text(found: Figures) -> str:
    """'AUROC 0.871 (constant answer 0.500), accuracy 81.0 % (54.0 %) on 61 held-out records'."""
    figures = found["figures"]
    constant = found["constant"]
    unit = found["unit"]
    words: list[str] = []
    for name in dict.fromkeys(name for name in (found["main"], "accuracy") if name in figures):
        word = f"{title_of(name, found['event'])} {shown(name, figures[name], unit)}"
        if name in constant:
            word += f" ({'' if words else 'constant answer '}{shown(name, constant[name], unit)})"
        words.append(word)
    records = f"{found['records'] or 'the'} held-out record"
    if found["records"] != 1:
        records += "s"
    if found["groups"] < found["records"]:
        records += f" in {found['groups']} group"
        if found["groups"] != 1:
            records += "s"
    how = {OTHER: " that did not choose it", SAME: f"; {TOO_GOOD}"}.get(found["chosen_on"], "")
    return f"{', '.join(words)} on {records}{how}".lstrip()


def about_export(path: Path, *, wanted: str, not_chosen: str = "") -> ExportNotes:
    """`which` model an exported file has, and a `note` if its owner has to know more. `wanted` is
    LAST or BEST; `not_chosen` says why the run has no best model, if that is known."""
    try:
        if path.is_file():
            facts = {**json.loads(read_metadata(path)[EXPORTED])}
        else:  # a pipe cannot be read again
            facts = {"which": LAST if not_chosen else wanted, "chosen_on": ""}
    except (OSError, ValueError, KeyError, TypeError):  # of the first release
        facts = {}
    model = facts.get("which", wanted)
    notes = []
    if model != wanted:
        reason = not_chosen or "no best model was kept in this run"
        notes.append(f"this is the last model: {reason}")
    elif facts.get("chosen_on", SAME if model == BEST else "") == SAME:
        notes.append(TOO_GOOD)
    if withheld := facts.get("withheld"):
        names = ", ".join(title_of(str(name)) for name in withheld)
        notes.append(f"the file leaves out figures of fewer records than {SETTING}: {names}")
    about: ExportNotes = {"which": model}
    if notes:
        about["note"] = "; ".join(notes)
    return about
