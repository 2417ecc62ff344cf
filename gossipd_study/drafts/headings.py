"""Find the columns that a founder names, and choose the names that they get in the job.

A heading may be wrapped over lines, or end in a unit.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from gossipd.inputs.columns import UNIT, matched, one_line
from gossipd.inputs.units import unit_in
from gossipd.messages import Message
from gossipd_study.choices import Choices
from gossipd_study.drafts.column_draft import Draft, left_out
from learner.data.tables.files.notation import Unclear, named
from learner.data.tables.files.reading import NO_NAME, Table

MAX_LISTED_HEADINGS = 30


def list_headings(table: Table) -> str:
    """Return 'there are age, sex, …', for a message about a wrong name."""
    headings = [" ".join(heading.split()) for heading in table.named_columns()]
    return f"there are {named(headings, MAX_LISTED_HEADINGS)}"


def find_heading(table: Table, typed: str) -> str:
    """Return the heading that is meant, also if capitals or the unit differ. Raises Unclear."""
    wanted = one_line(typed)
    matches = [heading for heading in table.columns if one_line(heading) == wanted]
    if not matches:
        matches = [
            heading
            for heading in table.columns
            if one_line(heading).casefold() == wanted.casefold()
        ]
        if len(matches) > 1:
            raise Unclear(
                Message(f"{typed} may be {' or '.join(matches)}", "write it with the same capitals")
            )
    if not matches:
        matches = list(matched([typed], table.columns).values())
    if not matches:
        raise Unclear(Message(f"there is no column {typed or repr(typed)}", list_headings(table)))
    heading = typed if typed in matches else matches[0]
    if table.unclear.get(heading) == NO_NAME:
        raise Unclear(Message(f"{heading} has no name in the file", "give it one"))
    return heading


def with_exact_headings(table: Table, choices: Choices) -> Choices:
    """Replace the typed names in the founder's choices by the table's headings. Raises Unclear."""
    kinds = {find_heading(table, typed): kind for typed, kind in choices.kinds.items()}
    for heading, kind in kinds.items():
        if heading in table.unclear and kind != "left out":
            raise Unclear(table.unclear[heading].prefixed(f"{heading}: "))
    choices = replace(choices, kinds=kinds)
    if choices.censored_at:
        choices = replace(choices, censored_at=find_heading(table, choices.censored_at))
    if choices.since:
        choices = replace(choices, since=find_heading(table, choices.since))
    return choices


def by_job_names(drafts: Sequence[Draft]) -> dict[str, Draft]:
    """Give each column its name in the job, and sort them by it.

    The name is the heading on one line. 'weight (kg)' becomes 'weight', unless that could mean
    another column. Inputs with equal names are left out. Raises Unclear if the outcome shares
    its name with another column."""
    names = [one_line(drafted.heading) or "column" for drafted in drafts]
    name_counts = Counter(names)
    short_name_counts = Counter(UNIT.sub("", name) for name in names)
    proposed = {}
    for position, (name, drafted) in enumerate(zip(names, drafts, strict=True), 1):
        if name_counts[name] > 1:
            why = Message(f"{name_counts[name]} columns are called {name}", "rename them")
            if drafted.column.predict:
                raise Unclear(why)
            proposed[f"{name} ({position})"] = left_out(why, drafted.heading)
            continue
        short_name = UNIT.sub("", name)
        is_unique = short_name_counts[short_name] == 1 and short_name not in name_counts
        if drafted.column.kind == "number" and unit_in(name) and short_name and is_unique:
            proposed[short_name] = drafted
        else:
            proposed[name] = drafted

    # Training looks up each name with `matched`. If that would find another column or none, use
    # the whole heading as the name.
    headings = matched(proposed, [drafted.heading for drafted in drafts])
    final = {}
    for name, drafted in proposed.items():
        if headings.get(name) == drafted.heading or drafted.column.kind == "left out":
            final[name] = drafted
        else:
            final[one_line(drafted.heading)] = drafted
    return dict(sorted(final.items()))
