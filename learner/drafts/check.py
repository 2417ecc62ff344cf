"""`gossipd data check`: what a model will see of data, and whether they fit a job."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import numpy

from gossipd.inputs.columns import base_columns
from learner.data.account import Account
from learner.data.disk import array_headers, folders
from learner.drafts import picture_settings, pictures_report, unread
from learner.job.columns import OwnTable, read
from learner.job.settings import Job

if TYPE_CHECKING:
    from learner.data.tables.files.reading import Table

SHOWN_FILES = 20


def check(source: str, job: Job | None, own: OwnTable) -> tuple[bool, list[str]]:
    """Whether the data can be used, and lines for their owner. Raises LearnerError."""
    kind, _, path = source.partition(":")
    if job is not None and (base := job.base) is not None and not job.trains_script:
        from learner.data.features.bases import check_kind

        check_kind(base, job, source)
    if kind == "csv" and (job is None or job.data.columns):
        from learner.data.tables.source import opened
        from learner.drafts import table_report

        name = Path(path).name
        if job is None:
            return True, table_report.describe(opened(path, own), name, own)
        table = opened(path, own, preparation=job.data.preparation)
        if job.base is None:
            return table_report.compare(table, name, read(job.data.columns), own)
        return _table_with_base(job, table, name, own)
    if kind == "folder" and job is None:
        return pictures_report.describe(Path(path).expanduser())
    if kind == "folder" and job is not None:
        return _folder_for(job, source, own)
    if kind == "npz":
        array_headers.checked(Path(path).expanduser())  # refuses before PyTorch is imported
    return True, _loaded(source, job or Job(), own)


def _loaded(source: str, job: Job, own: OwnTable) -> list[str]:
    """Read the data as training does, and describe the samples."""
    from learner.data.dataset import load_for_run, privacy_notes
    from learner.data.features.frozen import Unseen

    encoding = None if job.base is None else Unseen()
    found, _ = load_for_run(job.data, source, "", job.seed, own, None, encoding)
    shape = " x ".join(map(str, found.input_shape))
    lines = [
        f"{source}: {len(found.y_train)} samples for training, {len(found.y_test)} held out",
        f"  each has {shape} numbers" if encoding is None else f"  {_by_base(job)}",
    ]
    if found.has_classes:
        counts = Counter(found.y_train.tolist())
        names = found.class_names or [str(label) for label in range(found.classes)]
        shown = [f"{name} ({counts[label]})" for label, name in enumerate(names[:SHOWN_FILES])]
        lines.append(f"  classes: {', '.join(shown)}")
    if found.grouped_by and found.train_groups is not None:
        count = len(numpy.unique(found.train_groups.numpy()))
        lines.append(f"  groups: {count} for training, {found.held_out_groups} held out")
    return lines + [f"  {note}" for note in (*found.notes, *privacy_notes(job, found))]


def _by_base(job: Job) -> str:
    assert job.base is not None
    return f"{job.base.name} makes {job.base.width:,} features of each"


def _folder_for(job: Job, source: str, own: OwnTable) -> tuple[bool, list[str]]:
    """Whether the classes of a folder are the job's, and all its images can be read."""
    path = Path(source.partition(":")[2]).expanduser()
    look, account = folders.Look.of(job.data), Account()
    found = folders.contents(path, look.preparation, look.white)
    pictures_report.add_skipped(account, found, path)
    fits, remarks = _pictures(job, found.paths, path, own, account)
    if fits:
        counted = {f"  {note}" for note in found.left_out.notes()}
        lines = [line for line in _loaded(source, job, own) if line not in counted]
        lines += [*remarks, *["  fits the job"] * bool(job.data.classes)]
    else:
        lines = [f"{path.name}:", *remarks]
    return fits, [*lines, *(f"  {line}" for line in account.lines())]


def _table_with_base(job: Job, table: Table, name: str, own: OwnTable) -> tuple[bool, list[str]]:
    """As `table_report.compare`, with the texts or pictures that the job's base reads."""
    from learner.data.tables.matching import fit
    from learner.data.tables.picture_inputs import columns_of, files_of
    from learner.drafts import table_report

    assert job.base is not None
    columns, by_base = dict(read(job.data.columns)), base_columns(job.data.columns)
    columns |= {one: replace(columns[one], buckets=job.base.width) for one in by_base}
    # A copy, because `fit` takes the cells out of its table.
    found = fit(replace(table, columns=dict(table.columns)), columns, own)
    if found.problems:
        return table_report.compare(table, name, columns, own)
    account, remarks = Account(), list[str]()
    if columns_of(found):
        pictures_report.add_unnamed(account, files := files_of(found))
        fits, remarks = _pictures(job, files, table.folder, own, account)
        if not fits:
            return False, [f"{name}:", *remarks]
    else:
        version, is_tuned = job.data.preparation, job.model.tunes_base
        unread.of_texts(account, found.texts, job.base, preparation=version, is_tuned=is_tuned)
    fits, (head, *lines) = table_report.compare(table, name, columns, own, account=account)
    return fits, [head, f"  {', '.join(by_base)}: {_by_base(job)}", *remarks, *lines]


def _pictures(
    job: Job, files: Sequence[Path], folder: Path, own: OwnTable, account: Account
) -> tuple[bool, list[str]]:
    """Whether all pictures can be read and are like the job's, and what to say."""
    if damaged := pictures_report.damaged(files, folder, folders.Look.of(job.data)):
        return False, damaged
    if job.base is not None:
        unread.of_pictures(account, files, job.base, job.data.preparation)
    return picture_settings.compared(files, job.data, own, account)
