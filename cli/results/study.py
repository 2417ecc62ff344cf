"""The answer of a whole study, which is the same at every site: gossipctl results."""

from __future__ import annotations

import textwrap
from typing import Any

from cli.control.command import Commands, shows, takes_run, watchable
from cli.report.document import Block, Paragraph, Section, Table
from cli.tables import table
from cli.without_daemon import also_without_daemon

WIDTH = 100  # of a paragraph


def add_commands(commands: Commands) -> None:
    """Declare the commands of this module."""
    command = commands.add(
        "results",
        "show a study's evaluation and statistics over all sites",
        also_without_daemon(shows("job.results", shown)),
        "gossipctl results",
        "gossipctl results --json",
    )
    takes_run(command)
    watchable(command)


def sections(answer: dict[str, Any]) -> list[Section]:
    """An answer of job.results, for the terminal and the report."""
    if answer["records"] is None:
        yet = "" if answer["state"] in ("none", "failed", "done") else " yet"
        said = f"There are no results{yet}: {answer['reason'].rstrip('.')}."
        return [Section("The study", [Paragraph(said, is_warning=True)])]
    from cli.results import statistics, study_evaluation  # imported here: few commands need them

    sites, masked = ", ".join(answer["sites"]), "masked" if answer["masked"] else "not masked"
    said = (
        f"{answer['records']:,} records at {sites}. The sites' parts of each total were {masked}."
    )
    about: list[Block] = [Paragraph(said)]
    about += [Paragraph(note, is_warning=True) for note in answer.get("notes", ())]
    found = [Section("The study", about)]
    if evaluation := answer.get("evaluation"):
        found.append(Section("The joint model", study_evaluation.blocks(evaluation)))
    return found + statistics.sections(answer)


def shown(answer: dict[str, Any]) -> str:
    """`gossipctl results`. Plots are only in the report."""
    parts = []
    for section in sections(answer):
        parts.append(f"{section.title}\n{'-' * len(section.title)}")
        for block in section.blocks:
            if isinstance(block, Paragraph):
                parts.append(textwrap.fill(block.text, WIDTH, break_on_hyphens=False))
            elif isinstance(block, Table):
                parts.append(table(block.head, block.rows))
    return "\n\n".join(parts)
