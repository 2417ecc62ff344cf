"""Describes, for the report, which sites have trained a run's model.

The daemon sums up the sites' statements as the `contributions` of job.record
(docs/studies/results.md), with these keys:
- "sites": a `ModelPart` for each site that trained in this run, with its name, records and rounds;
- "continues" and "inherited": the earlier runs whose model this one started from, and their sites;
- "is_complete" and "gaps": whether all sites are known, and why some may be missing;
- "model_sha256": the hash of this site's final model, '' before the end;
- "own": how this site and its present data relate to the model.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, cast

from gossipd_study.report.document import Block, Paragraph, Table

if TYPE_CHECKING:
    from gossipd.api.record import Contributions, InheritedPart, ModelPart, SeenMember


NOT_IN_MODEL = "This site's records are not in the model: none of its steps is part of it."
OTHER_DATA = (
    "This site's data are no longer those that trained the model. The figures on held-out records"
    " are of today's data."
)
REPLACED = (
    "This site's owner has imported another model since. The figures on held-out records are of"
    " that one."
)
ROUNDED_COUNTS = "In this job, sites tell their number of records rounded to a power of two."
WHY_NOT = "did not train, because"
OTHER_MEMBERS = (
    "These other members were seen during the run. Whether they took steps was not recorded. Their"
    " numbers of records are rounded to a power of two here."
)


def site_count(contributions: Contributions) -> int:
    """Return how many sites trained the model, or 0 if that is not known."""
    if not contributions.get("is_complete"):
        return 0
    return len(contributions["sites"] or contributions["inherited"])


def who_trained(contributions: Contributions) -> str:
    """Return the subject of the sentence "… trained the model"."""
    count = site_count(contributions)
    if count == 0:
        return "The sites of a network"
    return "One site" if count == 1 else f"{count} sites"


def origin(contributions: Contributions) -> str:
    """Say which earlier runs the model started from; '' if it started fresh."""
    if not contributions.get("continues"):
        return ""
    source = f"run {' and '.join(contributions['continues'])}"
    names = [part["name"] for part in contributions["inherited"]]
    if names:
        source += f", which has the records of {', '.join(names)}"
    if contributions["sites"] or not contributions["is_complete"]:
        return f"Training went on from the model of {source}."
    return f"No site took a step in this run: its model is that of {source}."


def warnings(contributions: Contributions) -> list[Block]:
    """Warn if this site's data or model are not those of the run."""
    own = contributions.get("own", {})
    texts = []
    if own.get("is_in_model") is False and contributions["model_sha256"]:
        texts.append(NOT_IN_MODEL)
    if own.get("has_same_data") is False:
        texts.append(OTHER_DATA)
    if own.get("is_replaced"):
        texts.append(REPLACED)
    return [Paragraph(text, is_warning=True) for text in texts]


def took_part(contributions: Contributions, members: list[SeenMember]) -> list[Block]:
    """List the sites in the model, and then the other `members` that were seen during the run."""
    sites = contributions.get("sites", [])
    inherited = contributions.get("inherited", [])
    any_certified = any(part["is_certified"] for part in sites + inherited)
    blocks: list[Block] = []
    if sites:
        blocks.append(_parts_table("site", sites, any_certified))
    if inherited:
        blocks.append(_parts_table("inherited from", inherited, any_certified))

    notes = []
    if any(part["records"] and not part["is_exact"] for part in sites + inherited):
        notes.append(ROUNDED_COUNTS)
    if contributions.get("model_sha256"):
        notes += _notes_on_final_models(contributions)
    for gap in contributions.get("gaps", ()):
        notes.append(f"This provenance may omit sites or data, because {gap}.")
    if notes:
        blocks.append(Paragraph(" ".join(notes)))
    return blocks + _other_members(contributions, members)


def _other_members(contributions: Contributions, members: list[SeenMember]) -> list[Block]:
    """List the members that are not among the "sites".

    If all sites are known, list only the members that said why they did not train ("left_out")."""
    site_names = {part["name"] for part in contributions.get("sites", [])}
    others = [member for member in members if member["name"] not in site_names]
    others.sort(key=lambda member: member["name"])
    if others and not contributions.get("is_complete"):
        rows = []
        for member in others:
            # 1 stands for a training script that does not report its records.
            records = f"about {member['records']}" if member["records"] > 1 else None
            rows.append((member["name"], records, member["left_out"]))
        return [Paragraph(OTHER_MEMBERS), Table(("member", "records", WHY_NOT), rows)]
    reasons = [(member["name"], member["left_out"]) for member in others if member["left_out"]]
    return [Table(("member", WHY_NOT), reasons)] if reasons else []


def _parts_table(title: str, parts: Sequence[ModelPart], any_certified: bool) -> Table:
    """Build a table with each site's records and rounds."""
    has_held_out = any(part.get("held_out") is not None for part in parts)
    head = [title, "training records", "rounds with steps"]
    if has_held_out:
        head.append("held-out records")
    rows = []
    for part in parts:
        row = [_name_with_caveats(part, any_certified), records_of(part), rounds_of(part)]
        if has_held_out:
            row.append(records_of(part, "held_out"))
        rows.append(row)
    return Table(head, rows)


def _name_with_caveats(part: ModelPart, any_certified: bool) -> str:
    """Return a site's name, and say so if no certificate or second site confirms it."""
    caveats = []
    if any_certified and not part["is_certified"]:
        caveats.append("named by itself")
    caveats += one_source(part)
    return f"{part['name']} ({'; '.join(caveats)})" if caveats else str(part["name"])


def one_source(part: ModelPart) -> list[str]:
    """Return a caveat if only one site vouches for an inherited contribution."""
    sources = cast("InheritedPart", part).get("told_by", ())
    return [f"according to {sources[0]} alone"] if len(sources) == 1 else []


def _notes_on_final_models(contributions: Contributions) -> list[str]:
    """Name the sites that sent no final statement, and those that ended with another model."""
    unfinished = []
    differing = []
    for part in contributions["sites"]:
        name = part["name"]
        final_hash = part["model_sha256"]
        if not part["has_ended"]:
            # With a final hash, the site's present member did end, so it has replaced another.
            unfinished.append(f"an earlier member of {name}" if final_hash else name)
        if final_hash and final_hash != contributions["model_sha256"]:
            differing.append(name)
    notes = []
    if unfinished:
        notes.append(f"The last statement is missing of {', '.join(unfinished)}.")
    if differing:
        notes.append(f"The final weights of {', '.join(differing)} differ from this site's.")
    return notes


def records_of(part: ModelPart, key: str = "records") -> str | None:
    """Format a site's count of "records" (training) or "held_out"; None if it is not revealed."""
    count = part.get(key)
    if count is None:
        return None
    return str(count) if part["is_exact"] else f"about {count}"


def rounds_of(part: ModelPart) -> str:
    """Format a site's rounds. Without a final statement, it may have trained more."""
    return str(part["rounds"]) if part["has_ended"] else f"at least {part['rounds']}"
