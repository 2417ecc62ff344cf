"""Where a study's answer comes from: its inputs, each site's recodings, and the earlier runs."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from gossipd.inputs.columns import UNSEEN
from gossipd.quantities import counted
from gossipd_study.report.document import Block, Paragraph, Table

if TYPE_CHECKING:
    from gossipd.api.record import RunRecord
    from gossipd.api.study import StudyResults


MAX_INPUTS = 100  # in the sentence; the job at the report's end has all
NOT_EXCHANGED = (
    "A site ran gossipd 0.3.0, so the other sites' recodings and warnings are not known here."
)


def inputs(settings: dict[str, Any], *, has_table_one: bool) -> list[Block]:
    """Name the columns from which a job's model or statistics are computed."""
    columns = settings.get("data", {}).get("columns") or {}
    names = [
        name
        for name, column in columns.items()
        if not column.get("predict") and column.get("kind") not in UNSEEN
    ]
    text = f"The inputs are: {_named(names)}."
    statistics = settings.get("statistics", {})
    if statistics.get("terms") and statistics.get("regression") != "none":
        text += " The regression uses only the terms in its table."
        roles = [statistics.get(key) for key in ("compare", "exposure", "entry", "curves_by")]
        others = [name for name in names if name not in (*statistics["terms"], *roles)]
        if others and has_table_one:
            where = "Table 1" if statistics.get("only") else "Table 1 and the joint model"
            text += f" Only in {where}: {_named(others)}."
    return [Paragraph(text)] if names else []


def _named(names: list[str]) -> str:
    if len(names) > MAX_INPUTS:
        names = [*names[:MAX_INPUTS], f"and {len(names) - MAX_INPUTS:,} more"]
    return ", ".join(names)


def recodings(answer: StudyResults) -> list[Block]:
    """List what each site has renamed, recoded or converted. Its doubts are among the notes."""
    if "site_notes" not in answer:
        return [Paragraph(NOT_EXCHANGED)] if "least_records" in answer else []
    rows = [
        [note["site"], note["column"], note["text"]]
        for note in answer["site_notes"]
        if not note["is_doubt"]
    ]
    return [Table(["site", "column", "recoding"], rows)] if rows else []


def earlier_runs(record: RunRecord, version: int) -> list[Block]:
    """List the runs before this `version` of a study, whose results its founder may have seen."""
    if version == 1 or "earlier_runs" not in record:
        return []
    text = f"This is version {version} of the job."
    rows = [
        [
            run["run"],
            ", ".join(run["sites"]),
            f"on {run['records']:,} records" if run["records"] else "none",
            ", ".join(run["changed"]) if run["changed"] is not None else None,
        ]
        for run in record["earlier_runs"]
    ]
    if len(rows) < version - 1:
        others = counted(version - 1 - len(rows), "earlier version")
        text += f" {others} did not run at this site, or left nothing stored."
    if not rows:
        return [Paragraph(text)]
    note = "If an earlier answer has shaped this plan, p values and intervals are too optimistic."
    head = ["earlier run", "sites", "answer", "settings changed since"]
    return [Paragraph(text), Table(head, rows, note)]
