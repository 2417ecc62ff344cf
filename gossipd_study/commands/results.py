"""`gossipctl results`: show a study's answer."""

from __future__ import annotations

import textwrap
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from cli.control.command import Commands, shows, takes_run, watchable
from cli.tables import table
from cli.without_daemon import also_without_daemon
from gossipd_study.report.document import Block, Details, Items, Paragraph, Section, Table

if TYPE_CHECKING:
    from gossipd.api.study import StudyResults

WIDTH = 100  # of a paragraph
# An answer does not say which version has computed it.
SOFTWARE = "gossipd {} wrote this text; the report names the version that ran the study."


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


def shown(answer: StudyResults) -> str:
    """Format the answer of `gossipctl results`. Plots are only in the report."""
    # Imported here: few commands need it.
    from daemon.version import VERSION
    from gossipd_study.report.limits import limits_of_answer
    from gossipd_study.report.signatures import who_signed
    from gossipd_study.report.sources import recodings
    from gossipd_study.report.study import findings, methods, no_results, whose_records

    texts = [" ".join(answer.get("in_short", {}).get("sentences", ()))]
    texts.append(no_results(answer) if answer["records"] is None else whose_records(answer))
    texts.append(who_signed(answer))
    texts.append(answer.get("other_trainers", ""))
    about = [Paragraph(text) for text in (*texts, *answer.get("notes", ())) if text]
    sections = (
        Section("The study", about),
        *findings(answer),
        Section("Recodings", recodings(answer)),
        Section("Limits", limits_of_answer(answer)),
        Section("Methods", methods(answer, SOFTWARE.format(VERSION))),
    )
    return sections_text(sections)


def sections_text(sections: Sequence[Section]) -> str:
    """Write the sections of a report for the terminal, without their plots."""
    parts = []
    for section in sections:
        if section.blocks:
            parts += [f"{section.title}\n{'-' * len(section.title)}", *_texts(section.blocks)]
    return "\n\n".join(filter(None, parts))


def _texts(blocks: Sequence[Block]) -> Iterator[str]:
    for block in blocks:
        if isinstance(block, Paragraph):
            yield textwrap.fill(block.text, WIDTH, break_on_hyphens=False)
        elif isinstance(block, Items):
            yield from _texts([Paragraph(" ".join(block.texts))])
        elif isinstance(block, Table):
            yield table(block.head, block.rows)
            yield textwrap.fill(block.note, WIDTH, break_on_hyphens=False)
        elif isinstance(block, Details):
            yield from _texts(block.blocks)
