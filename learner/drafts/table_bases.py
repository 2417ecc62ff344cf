"""Choose the base for a drafted table: for its pictures, or else for its texts.

A table that names files is not drafted without them, unless the owner says `--base none`.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from gossipd.bases.pin import PICTURES, TEXTS, Base
from gossipd.bases.storage import Say
from gossipd.inputs.columns import UNSEEN
from learner.data.account import Account, Lost
from learner.data.disk.left_out import FOR_SCRIPTS
from learner.data.tables import picture_paths
from learner.data.tables.files.notation import Unclear
from learner.data.tables.files.reading import Table
from learner.drafts import bases, picture_settings, pictures_report, unread
from learner.drafts.drafting import HASHED, Draft
from learner.job.columns import Column

WITHOUT = "to train on the other columns alone, add --base none"


@dataclass(frozen=True, slots=True)
class Choice:
    """The `base`, whether it `reads_all` inputs, and its `settings` as lines of [data]."""

    base: Base | None = None
    reads_all: bool = False
    settings: str = ""


def choose(
    table: Table, drafted: dict[str, Draft], wish: str, *, least: int, say: Say, account: Account
) -> Choice:
    """`wish` is that of --base. Changes the columns of `drafted` that the base reads. Raises
    Unclear, LearnerError."""
    inputs = [
        n for n, one in drafted.items() if not (one.column.predict or one.column.kind in UNSEEN)
    ]
    pictures = [name for name in inputs if drafted[name].column.kind == "picture"]
    if wish == bases.NO_BASE:
        if pictures == inputs:
            raise Unclear(f"the pictures in {pictures[0]} need a base; leave out --base none")
        for name in pictures:
            why = "pictures, which need a base; leave out --base none"
            drafted[name] = replace(drafted[name], column=Column("left out"), why=why)
            account.add(Lost.COLUMNS, why, name=name)
        return Choice()
    for name, one in drafted.items():
        if not pictures and one.why in map(str, (*FOR_SCRIPTS, picture_paths.NOT_FOUND)):
            raise Unclear(f"{name}: {one.why}; {WITHOUT}")
    read = pictures or [name for name in inputs if drafted[name].column.kind == "text"]
    cells, settings = {name: table.columns[drafted[name].heading] for name in read}, ""
    if pictures:
        paths = [picture_paths.located(table, one)[0] for one in cells.values()]
        files = sorted({file for one in paths for file in picture_paths.files_in(one)})
        if refusal := pictures_report.refusal(files):
            raise Unclear(f"{pictures[0]}: {refusal}; {WITHOUT}")
        groups = [table.columns[d.heading] for d in drafted.values() if d.column.kind == "group"]
        are_few = any(len(ids.counts) < least for ids in groups)
        settings = picture_settings.drafted(files, len(files) + 1 if are_few else least, account)
        pictures_report.add_unnamed(account, files)
        base = bases.chosen(wish or bases.FOR_PICTURES.name, PICTURES, None, say)
    elif not read and wish != bases.DEFAULT:
        raise Unclear(
            "no column has free text for a base to read, or paths of pictures; leave out --base."
            ' For texts of one or two words, then write kind = "text" and model.base into the job'
        )
    elif base := bases.chosen(wish, TEXTS, bases.default_for_texts(cells), say):
        unread.of_texts(account, cells, base)
    if base is None:
        return Choice()
    for name in read:
        one = drafted[name]
        why = one.why.replace(HASHED, "the base's features take the place of the buckets")
        drafted[name] = replace(one, column=replace(one.column, buckets=base.width), why=why)
    return Choice(base, read == inputs, settings)
