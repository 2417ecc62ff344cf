"""Handles columns that the job lists but an owner's table lacks.

The peer trains without them, or the owner is told how to match them to other headings.
"""

from __future__ import annotations

import difflib
from collections.abc import Mapping

import numpy

from gossipd.inputs import columns as rules
from gossipd.messages import Message, Remedy
from gossipd.system import shell
from learner.data.account import Lost
from learner.data.messages import OwnSetting, terminal_only
from learner.data.tables.converting import Problem
from learner.data.tables.files.cells import Cells
from learner.data.tables.files.notation import named
from learner.data.tables.files.reading import Table
from learner.data.tables.table_fit import MatchedTable
from learner.job import reasons
from learner.schema import toml_value

ABSENT = Message("there is no such column")
WITHOUT = "the model does without it"
UNMEASURED = Message("is in data.unmeasured", page="is marked as not measured")
MAX_STATES = 6  # a column with at most this many distinct values may be the event's column


def absence_problem(name: str, chosen: str, table: Table, pairs: Mapping[str, str]) -> Problem:
    """Build the problem that the table lacks the job's column `name`, with advice. `chosen` is the
    heading that the owner has set for it in `data.names`, or ''.
    """
    code = reasons.NO_COLUMN  # what the other peers are told
    if chosen:
        finding = f"there is no column {chosen!r}"
        message = Message(
            f"{finding}, which data.names says",
            Remedy("", page="choose another column"),  # the terminal's remedies follow
            page=f"{finding}, which your matching names",
        )
        # The table may have the chosen column with another unit in its heading.
        if renamed := rules.matched([chosen], table.columns).get(chosen):
            argument = shell.quote(f"{name}={renamed}")
            advice = f"if it is {renamed!r} now: data check --match {argument}"
            message = message.with_remedies(terminal_only(advice))
        # Do not fall back silently to the column with the job's name: the owner's unit conversions
        # and words may be meant for the chosen column.
        if name in table.columns:
            advice = "if this table is written as the job says, use --config with an empty file"
            message = message.with_remedies(terminal_only(advice))
        return Problem(name, message, code)
    used = set(pairs.values())
    unused_headings = [other for other in table.columns if other not in used]
    if not unused_headings:
        return Problem(name, ABSENT, code)
    near = difflib.get_close_matches(name, unused_headings, n=1)
    which = (
        near[0]
        if near
        else unused_headings[0]
        if len(unused_headings) == 1
        else f"one of {named(unused_headings)}"
    )
    # The owner may paste the remedy without checking it, so it has a heading only if that is
    # similar to the name.
    example = near[0] if near else "…"
    # `plain` drops what stands in brackets. Headings that differ only there are similar, but may
    # mean different things, as "Death (5 years)" and "Death (30 days)" do.
    if near and rules.plain(near[0]) == rules.plain(name):
        which = f"the same as {which}"
        example = "…"
    remedy = OwnSetting(  # a remedy that asks for a setting in the owner's gossipd.toml
        f'if it is {which}, write under [data.names]: "{name}" = "{example}"',
        page=f"if it is {which}, choose that column",
    )
    return Problem(name, ABSENT.with_remedies(remedy), code)


def check_absent_event(
    fitted: MatchedTable, table: Table, name: str, pairs: Mapping[str, str]
) -> None:
    """Report that a survival table lacks the event's column `name`, so that every row counts as an
    event. This is a problem if an unused column could be the event's column, and otherwise a note.
    """
    others = sorted(table.columns.keys() - pairs.values())
    likely = [other for other in others if 1 < len(table.columns[other].counts) <= MAX_STATES]
    finding = f"{ABSENT}, so every row counts as an event"
    if not likely:
        fitted.note(name, finding)
        return
    condition = f"If one of {named(likely)} tells censored rows"
    message = Message(
        f"{finding}.",
        OwnSetting(
            f"{condition}, name it under [data.names]", page=f"{condition}, choose that column"
        ),
        OwnSetting(
            f"if not, write under [data]: unmeasured = {toml_value([name])}",
            page="if not, mark it as not measured",
        ),
    )
    fitted.problems.append(Problem(name, message, reasons.NO_COLUMN))


def treat_as_missing(fitted: MatchedTable, table: Table, name: str, why: Message) -> None:
    """Let the peer train without a column: mark it as missing in every row, and say `why`."""
    fitted.values[name] = numpy.full(len(table), numpy.nan)
    fitted.missing[name] = len(table)
    fitted.account.add(Lost.COLUMNS, why, name=name)
    if fitted.columns[name].kind in rules.WRITTEN:  # texts and pictures need cells too, all empty
        fitted.texts[name] = Cells(None, ("",), numpy.zeros(len(table), numpy.int64))
    fitted.note(name, why.with_remedies(WITHOUT))
