"""Who made a run's model, in words: from `contributions` of job.record, and from nothing else."""

from __future__ import annotations

from typing import Any

from cli.report.document import Block, Paragraph, Table

Contributions = dict[str, Any]

NOT_IN_MODEL = "This site's records are not in the model: none of its steps is part of it."
OTHER_DATA = (
    "This site's data are no longer those that trained the model. The figures on held-out records"
    " are of today's data."
)
REPLACED = (
    "This site's owner has imported another model since. The figures on held-out records are of"
    " that one."
)
ROUGH = "In this job, sites tell their number of records rounded to a power of two."
WHY_NOT = "did not train, because"
SEEN = (
    "These other members were seen during the run. Whether they took steps was not recorded. Their"
    " numbers of records are rounded to a power of two here."
)


def who_trained(found: Contributions) -> str:
    """The subject of "… trained the model"."""
    count = len(found["sites"] or found["inherited"]) if found.get("is_complete") else 0
    if count < 2:
        return "One site" if count else "The sites of a network"
    return f"{count} sites"


def origin(found: Contributions) -> str:
    """What the model has from earlier runs."""
    if not found.get("continues"):
        return ""
    runs, names = " and ".join(found["continues"]), [part["name"] for part in found["inherited"]]
    by = f", which has the records of {', '.join(names)}" if names else ""
    if found["sites"] or not found["is_complete"]:
        return f"Training went on from the model of run {runs}{by}."
    return f"No site took a step in this run: its model is that of run {runs}{by}."


def warnings(found: Contributions) -> list[Block]:
    """What a reader must know before the results."""
    own = found.get("own", {})
    texts = [
        NOT_IN_MODEL * (own.get("is_in_model") is False and bool(found["model_sha256"])),
        OTHER_DATA * (own.get("has_same_data") is False),
        REPLACED * bool(own.get("is_replaced")),
    ]
    return [Paragraph(text, is_warning=True) for text in texts if text]


def took_part(found: Contributions, seen: list[dict[str, Any]]) -> list[Block]:
    """The sites in the model. `seen` are the `members` of job.record, for a run whose record has
    gaps."""
    blocks: list[Block] = []
    sites, inherited = found.get("sites", []), found.get("inherited", [])
    has_sites = any(part["is_certified"] for part in sites + inherited)
    for title, parts in (("site", sites), ("inherited from", inherited)):
        if parts:
            blocks.append(_table(title, parts, has_sites))
    notes = [ROUGH * any(part["records"] and not part["is_exact"] for part in sites + inherited)]
    if found.get("model_sha256"):
        notes += _about_the_end(found)
    notes += [
        f"This record may omit sites or data, because {gap}." for gap in found.get("gaps", ())
    ]
    if text := " ".join(filter(None, notes)):
        blocks.append(Paragraph(text))
    named = {part["name"] for part in sites}
    others = sorted((one for one in seen if one["name"] not in named), key=lambda one: one["name"])
    if not found.get("is_complete") and others:
        told = [(one["name"], _about(one["records"]), one["left_out"]) for one in others]
        blocks += [Paragraph(SEEN), Table(("member", "records", WHY_NOT), told)]
    elif reasons := [(one["name"], one["left_out"]) for one in others if one["left_out"]]:
        blocks.append(Table(("member", WHY_NOT), reasons))
    return blocks


def _table(title: str, parts: list[dict[str, Any]], has_sites: bool) -> Table:
    head = [title, "training records", "rounds with steps", "held-out records"]
    rows = [
        [_name(part, has_sites), records_of(part), rounds_of(part), records_of(part, "held_out")]
        for part in parts
    ]
    end = None if any(row[-1] for row in rows) else -1
    return Table(head[:end], [row[:end] for row in rows])


def _name(part: dict[str, Any], has_sites: bool) -> str:
    notes = ["named by itself"] * (has_sites and not part["is_certified"]) + one_source(part)
    return str(part["name"]) + (f" ({'; '.join(notes)})" if notes else "")


def one_source(part: dict[str, Any]) -> list[str]:
    """A note on an inherited part that no second site confirms."""
    told_by = part.get("told_by", ())
    return [f"according to {told_by[0]} alone"] if len(told_by) == 1 else []


def _about(records: int) -> str | None:
    return f"about {records}" if records > 1 else None  # 1 stands for a script that does not tell


def _about_the_end(found: Contributions) -> list[str]:
    mine, sites = found["model_sha256"], found["sites"]
    notes = []
    if missing := [_not_ended(part) for part in sites if not part["has_ended"]]:
        notes.append(f"The last statement is missing of {', '.join(missing)}.")
    if apart := [part["name"] for part in sites if part["model_sha256"] not in ("", mine)]:
        notes.append(f"The final weights of {', '.join(apart)} differ from this site's.")
    return notes


def _not_ended(part: dict[str, Any]) -> str:
    return "an earlier member of " * bool(part["model_sha256"]) + str(part["name"])


def records_of(part: dict[str, Any], which: str = "records") -> str | None:
    """None if the site does not tell."""
    if part.get(which) is None:
        return None
    return f"{'' if part['is_exact'] else 'about '}{part[which]}"


def rounds_of(part: dict[str, Any]) -> str:
    """A site may have gone on after its last statement."""
    return f"{'' if part['has_ended'] else 'at least '}{part['rounds']}"
