"""Give a drafted table the base that reads its pictures or its texts."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from gossipd.bases.pin import PICTURES, TEXTS, Base
from gossipd.messages import Message
from gossipd_study.drafts import bases, picture_settings, pictures_report, unread
from gossipd_study.drafts.column_draft import Draft
from gossipd_study.drafts.drafting import UNUSABLE_FILES
from gossipd_study.drafts.options import DEFAULT_BASE, DraftOptions, Notify
from gossipd_study.drafts.personal_columns import FREE_TEXT
from learner.data.account import Account
from learner.data.messages import terminal_only
from learner.data.tables import picture_paths
from learner.data.tables.files.notation import Unclear
from learner.data.tables.files.reading import Table

FEATURES_FOR_WORDS = Message(
    "the base's features take the place of the buckets",
    page="free text, which the pretrained model reads",
)
NOTHING_FOR_A_BASE = Message(
    "no column has free text for a base to read, or paths of pictures",
    terminal_only(
        'leave out --base. For texts of one or two words, then write kind = "text" and model.base'
        " into the job"
    ),
)


@dataclass(frozen=True, slots=True)
class TableInputs:
    """The drafted columns of a table, the data that they omit, and their base if they have one."""

    drafts: dict[str, Draft]
    account: Account
    base: Base | None = None
    base_reads_all: bool = False  # there is no input beside the base's features
    picture_settings: str = ""  # lines of [data]

    def names_of_kind(self, kind: str) -> list[str]:
        """Return the names of the inputs of one kind."""
        return [
            name
            for name, drafted in self.drafts.items()
            if drafted.is_input and drafted.column.kind == kind
        ]


def with_picture_base(
    table: Table, inputs: TableInputs, options: DraftOptions, notify: Notify
) -> TableInputs:
    """Add a base for the columns of pictures.

    Raises Unclear or LearnerError if the pictures cannot be read, or no base for them is
    available."""
    names = inputs.names_of_kind("picture")
    named_files: set[Path] = set()
    for name in names:
        paths, _, _ = picture_paths.located(table, table.columns[inputs.drafts[name].heading])
        named_files.update(picture_paths.files_in(paths))
    files = sorted(named_files)
    if problem := pictures_report.first_unreadable(files):
        raise Unclear(problem.prefixed(f"{names[0]}: "))

    # `draft_settings` knows patients only from DICOM headers, so check the table's ids here.
    min_pictures = options.least
    if _has_few_patients(table, inputs.drafts, options.least):
        min_pictures = len(files) + 1  # unreachable, so the job gets no figure of the pictures
    settings = picture_settings.draft_settings(files, min_pictures, inputs.account)
    pictures_report.add_unnamed(inputs.account, files)  # pictures that no row refers to
    base = bases.pin_named_base(options.base or bases.FOR_PICTURES.name, PICTURES, notify)
    return replace(_read_by_base(inputs, names, base), picture_settings=settings)


def with_text_base(
    table: Table, inputs: TableInputs, options: DraftOptions, notify: Notify
) -> TableInputs:
    """Add a base for the columns of free text, if there are any and a base suits them.

    The caller has ruled out --base none. Raises Unclear or LearnerError if the founder has named a
    base that cannot be used."""
    names = inputs.names_of_kind("text")
    if not names and options.base != DEFAULT_BASE:
        for name, drafted in inputs.drafts.items():
            if drafted.why in (*UNUSABLE_FILES, FREE_TEXT):  # the base was probably meant for these
                raise Unclear(drafted.why.prefixed(f"{name}: "))
        raise Unclear(NOTHING_FOR_A_BASE)
    texts = {name: table.columns[inputs.drafts[name].heading] for name in names}
    base = bases.choose_base(options.base, TEXTS, bases.default_for_texts(texts), notify)
    if base is None:
        return inputs
    unread.add_cut_texts(inputs.account, texts, base)
    return _read_by_base(inputs, names, base)


def _has_few_patients(table: Table, drafts: Mapping[str, Draft], least: int) -> bool:
    """Return whether a column of patient ids has fewer than `least` different ones."""
    id_columns = [
        table.columns[drafted.heading]
        for drafted in drafts.values()
        if drafted.column.kind == "group"
    ]
    return any(len(ids.counts) < least for ids in id_columns)


def _read_by_base(inputs: TableInputs, names: Sequence[str], base: Base) -> TableInputs:
    """Give each of the named columns as many inputs as the base has features.

    `buckets` is a column's number of inputs. Without a base, words are hashed into them."""
    drafts = dict(inputs.drafts)
    for name in names:
        column = replace(drafts[name].column, buckets=base.width)
        why = FEATURES_FOR_WORDS if column.kind == "text" else drafts[name].why
        drafts[name] = replace(drafts[name], column=column, why=why)
    reads_all = all(name in names for name, drafted in drafts.items() if drafted.is_input)
    return replace(inputs, drafts=drafts, base=base, base_reads_all=reads_all)
