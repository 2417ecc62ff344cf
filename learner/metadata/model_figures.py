"""Formats a model's figures for its owner, and for an exported file.

A model that was chosen by its figures looks too good on the records that chose it. So the figures
say on which records the model was chosen (`chosen_on`):
- "": it was not chosen, and the figures are of all held-out records;
- OTHER: it was chosen on one half of them, and the figures are of the other half;
- SAME: it was chosen on the records of the figures. This happens only with a script's own numbers,
  which gossipd cannot split in halves, and with best models of earlier releases.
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
EXPORTED = "gossipd.inputs"  # the key of an exported file's metadata, as `gossipd.load` reads it
TOO_GOOD = "it was chosen on the records that report it, so its figures are too good"

# A model's figures with their context, under these keys:
# - "round": the rounds that the model has completed;
# - "figures": the model's figures, by name, such as "auroc";
# - "constant": the constant answer's figures, by name;
# - "main": the name of the most important figure, and "title": that name for people;
# - "records", "groups": how many records, and groups of records, were measured; 0 if unknown;
# - "chosen_on": see above;
# - "event": the positive class, and "unit": the unit of the predicted column;
# - "text": a summary for people.
Figures = dict[str, Any]


def model_figures(round: int, figures: Mapping[str, float | None], **more: Any) -> Figures:
    """Build `Figures` with all keys. `more` sets some of them; the rest get empty values."""
    known = {name: value for name, value in figures.items() if value is not None}
    # The main figure is the first known one of: the caller's choice, accuracy, loss, any other.
    main = next((name for name in (more.pop("main", ""), "accuracy", "loss") if name in known), "")
    result = {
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
    return result | {"title": title_of(result["main"], result["event"]), "text": _text(result)}


def _text(model: Figures) -> str:
    """Write a summary, such as 'AUROC 0.871 (constant answer 0.500), accuracy 81.0 % (54.0 %) on 61
    held-out records'.
    """
    figures = model["figures"]
    constant = model["constant"]
    unit = model["unit"]
    phrases: list[str] = []
    for name in dict.fromkeys(name for name in (model["main"], "accuracy") if name in figures):
        phrase = f"{title_of(name, model['event'])} {shown(name, figures[name], unit)}"
        if name in constant:
            label = "" if phrases else "constant answer "  # only the first figure has the label
            phrase += f" ({label}{shown(name, constant[name], unit)})"
        phrases.append(phrase)
    records = f"{model['records'] or 'the'} held-out record"
    if model["records"] != 1:
        records += "s"
    if 0 < model["groups"] < model["records"]:
        records += f" in {model['groups']} group"
        if model["groups"] != 1:
            records += "s"
    how = {OTHER: " that did not choose it", SAME: f"; {TOO_GOOD}"}.get(model["chosen_on"], "")
    return f"{', '.join(phrases)} on {records}{how}".lstrip()


def about_export(path: Path, *, wanted: str, not_chosen: str = "") -> ExportNotes:
    """Report whether an exported file has the last or the best model, with notes for its owner.

    `wanted` is what the owner has asked for, LAST or BEST. `not_chosen` says why the run has no
    best model, if that is known.
    """
    try:
        if path.is_file():
            metadata = {**json.loads(read_metadata(path)[EXPORTED])}
        else:  # a pipe cannot be read again, so infer what was written
            metadata = {"which": LAST if not_chosen else wanted, "chosen_on": ""}
    except (OSError, ValueError, KeyError, TypeError):  # a file of the first release
        metadata = {}
    which = metadata.get("which", wanted)
    # If the file does not say how a best model was chosen, it is of an earlier release.
    chosen_on = metadata.get("chosen_on", SAME if which == BEST else "")
    notes = []
    if which != wanted:
        reason = not_chosen or "no best model was kept in this run"
        notes.append(f"this is the last model: {reason}")
    elif chosen_on == SAME:
        notes.append(TOO_GOOD)
    if withheld := metadata.get("withheld"):  # SETTING names the threshold for small cells
        names = ", ".join(title_of(str(name)) for name in withheld)
        notes.append(f"the file leaves out figures of fewer records than {SETTING}: {names}")
    about: ExportNotes = {"which": which}
    if notes:
        about["note"] = "; ".join(notes)
    return about


def comparable(score: float) -> float:
    """Round a score to the digits that float32 has, so that equal models tie."""
    return float(f"{score:.6g}")
