"""Propose each column of a job from the cells of the founder's table.

A column names files, identifies patients, is an outcome (`outcomes`) or is an input (`kinds`).
`rare_values` then removes what too few records have, because all members read the job.

The *founder* is the data owner who drafts the job. A *heading* is a column's name in the table, and
its *kind* is how it is read, such as number or category. A `Draft` is a proposed column with a
remark for the founder (`why`). A *group* is the rows with one id, such as a patient's visits.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace

import numpy

from gossipd.inputs.columns import one_line
from gossipd.messages import Message, Remedy
from gossipd.system import shell
from gossipd.tasks.withholding import MIN_RECORDS
from gossipd_study.drafts.column_draft import Draft, left_out
from gossipd_study.drafts.headings import by_job_names, list_headings
from gossipd_study.drafts.kinds import draft_input
from gossipd_study.drafts.measurements import read_numbers
from gossipd_study.drafts.outcomes import draft_outcome
from gossipd_study.drafts.rare_values import Threshold, without_rare_values
from learner.data.disk.left_out import FOR_SCRIPTS
from learner.data.held_out.digests import Digests
from learner.data.messages import AS_MISSING, chained
from learner.data.tables import picture_paths, suspicions
from learner.data.tables.files.cells import Cells, Mask, number_text
from learner.data.tables.files.notation import Unclear, named
from learner.data.tables.files.reading import Table
from learner.data.tables.forms import for_draft
from learner.data.tables.groups import ids_in, repeating
from learner.job.columns import Column

# The reasons for leaving out files that the founder may have wanted the model to read: only a
# training script reads their format (volumes, sound), or they are not found.
UNUSABLE_FILES = (*FOR_SCRIPTS, picture_paths.NOT_FOUND)


def draft(
    table: Table,
    predict: Sequence[str],
    kind: str = "",
    *,
    least: int = MIN_RECORDS,
    classes: Sequence[str] = (),
    chosen: Mapping[str, str] | None = None,
) -> dict[str, Draft]:
    """Draft all columns of a table, by their names in the job.

    `predict` has the outcomes' headings, and `kind` their kind ('' to infer it). `classes` are
    further classes that other owners may have. A figure in the job must rest on at least `least`
    records. `chosen` has the kinds that the founder has chosen, by heading.

    Raises Unclear if an outcome is missing or cannot be predicted."""
    if unknown := [heading for heading in predict if heading not in table.columns]:
        raise Unclear(Message(f"there is no column {named(unknown)}", list_headings(table)))
    chosen = chosen or {}
    outcome_kind = "category" if classes else kind
    file_columns = _draft_file_columns(table, predict, skipped=chosen)
    id_columns = _draft_id_columns(table, skipped={*predict, *chosen, *file_columns})
    threshold = Threshold(least, _patient_ids(table, list(id_columns), chosen))

    drafts = []
    for heading, cells in table.named_columns().items():
        if heading in table.unclear:
            # The file's reader has a question about it, such as whether 1.234 is a thousand.
            drafted = Draft(Column("left out"), table.unclear[heading], quotes_cell=True)
        elif not one_line(heading):
            drafted = left_out("its name is invisible")
        elif heading in file_columns:
            drafted = file_columns[heading]
        elif heading in id_columns:
            drafted = id_columns[heading]
        elif heading in predict:
            drafted = draft_outcome(heading, cells, chosen.get(heading, outcome_kind), classes)
        else:
            cells = for_draft(cells)  # keeps a code such as 000071 as text
            drafted = draft_input(heading, cells, chosen.get(heading, ""))
        drafted = without_rare_values(drafted, cells, threshold)
        drafted = with_missing_code_warning(heading, drafted, cells)
        if heading in predict and drafted.column.kind == "left out":
            raise Unclear(drafted.why.prefixed(f"{heading} cannot be predicted: "))
        drafts.append(replace(drafted, heading=heading))
    return by_job_names(drafts)


def with_missing_code_warning(heading: str, drafted: Draft, cells: Cells) -> Draft:
    """Tell the founder of numbers, such as 999, that look like codes for missing values."""
    column = drafted.column
    if column.kind != "number" or not column.spread:  # spread 0: too few values for a scale
        return drafted
    values = read_numbers(cells, column)
    codes = list(suspicions.missing_codes(suspicions.known_sample(values)))
    # `levels` omits a rare second number, so check the cells too.
    is_always_zero = list(column.levels) == [0] and not numpy.nan_to_num(values).any()
    if codes:
        finding = suspicions.about_codes({code: int((values == code).sum()) for code in codes})
        condition = "if so"
        drafted = replace(drafted, is_warning=True)
    elif is_always_zero:
        codes = [0.0]
        finding = "0 in every row"
        condition = "if that means not measured"
    else:
        return drafted
    argument = shell.quote(f"{heading}={','.join(map(number_text, codes))}")
    remedy = Remedy(
        f"{condition}, give --missing {argument}",
        page=f"{condition}, {AS_MISSING}",
        field="missing",
    )
    return replace(drafted, why=chained([Message(finding, remedy), drafted.why]))


def _draft_file_columns(
    table: Table, predict: Sequence[str], *, skipped: Collection[str]
) -> dict[str, Draft]:
    """Draft the columns whose cells name files. Only pictures that are found become inputs."""
    drafts = {}
    for heading in table.columns:
        if heading in skipped:
            continue
        recognised = picture_paths.recognised(table, heading, is_predicted=heading in predict)
        if recognised is not None:
            column, why = recognised
            drafts[heading] = Draft(
                column, why, is_warning=why in UNUSABLE_FILES, fallback_kind="category"
            )
    return drafts


def _draft_id_columns(table: Table, *, skipped: Collection[str]) -> dict[str, Draft]:
    """Draft the columns of ids that repeat. The first names the groups; the others are left out."""
    headings = [
        heading
        for heading in table.columns
        if heading not in skipped and heading not in table.unclear
    ]
    drafts: dict[str, Draft] = {}
    for id_column in repeating(table, headings):  # the likeliest first
        if drafts:
            drafts[id_column.name] = left_out(f"another id: {id_column}")
        else:
            drafts[id_column.name] = Draft(
                Column("group"), Message(f"{id_column}; the rows of an id are held out together")
            )
    return drafts


def _patient_ids(
    table: Table, id_headings: Sequence[str], chosen: Mapping[str, str]
) -> tuple[Digests, Mask] | None:
    """Return each row's patient id and whether it has one; None if the table has no such column."""
    if not id_headings:
        # An id that the founder leaves out still tells how many patients have a value.
        unused = [heading for heading in table.columns if chosen.get(heading) == "left out"]
        id_headings = [ids.name for ids in repeating(table, unused, by_name=True)]
    return ids_in(table.columns[id_headings[0]]) if id_headings else None
