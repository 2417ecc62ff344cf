"""Propose each column of a job from the cells of the founder's table.

A column names files, identifies patients, is an outcome (`outcomes`) or is an input (`kinds`).
`rare_values` then removes what too few records have, because all members read the job.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace

from gossipd.inputs.columns import one_line
from gossipd.inputs.negatives import with_minus
from gossipd.inputs.preparation import SIGNED
from gossipd.messages import Message
from gossipd.tasks.withholding import MIN_RECORDS
from gossipd_study.drafts.column_draft import Draft, left_out
from gossipd_study.drafts.headings import by_job_names, list_headings
from gossipd_study.drafts.id_columns import draft_id_columns, patient_ids
from gossipd_study.drafts.kinds import draft_input
from gossipd_study.drafts.outcomes import draft_outcome
from gossipd_study.drafts.rare_values import Threshold, without_rare_values
from learner.data.disk.left_out import FOR_SCRIPTS
from learner.data.tables import picture_paths
from learner.data.tables.files.notation import Unclear, named
from learner.data.tables.files.reading import Table
from learner.data.tables.forms import for_draft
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

    `predict` names the outcomes, and `kind` their kind ('' to infer it). `classes` are further
    classes that other owners may have. `chosen` has the founder's kinds, by heading.

    Raises Unclear if an outcome is missing or cannot be predicted."""
    if unknown := [heading for heading in predict if heading not in table.columns]:
        raise Unclear(Message(f"there is no column {named(unknown)}", list_headings(table)))
    chosen = chosen or {}
    outcome_kind = "category" if classes else kind
    file_columns = _draft_file_columns(table, predict, skipped=chosen)
    id_columns = draft_id_columns(table, chosen, skipped={*predict, *file_columns})
    threshold = Threshold(least, patient_ids(table, id_columns, chosen))

    drafts = []
    for heading, cells in table.named_columns().items():
        if chosen.get(heading) == "number" and cells.texts and table.preparation >= SIGNED:
            cells = cells.with_texts(with_minus)  # the reader leaves (3) if it may be a label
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
        if heading in predict and drafted.column.kind == "left out":
            raise Unclear(drafted.why.prefixed(f"{heading} cannot be predicted: "))
        drafts.append(replace(drafted, heading=heading))
    return by_job_names(drafts)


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
