"""`gossipd data check`: what a model will see of data, and whether they fit a job."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from pathlib import Path

import numpy

from gossipd.inputs.columns import text_columns
from gossipd.inputs.preparation import UNNAMED
from learner.data.disk import array_headers
from learner.drafts import pictures_report
from learner.job.columns import OwnTable, read
from learner.job.settings import Job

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

        table, name = opened(path, own), Path(path).name
        if job is None:
            return True, table_report.describe(table, name, own)
        columns, texts = dict(read(job.data.columns)), text_columns(job.data.columns)
        if job.base is not None:
            columns |= {text: replace(columns[text], buckets=job.base.width) for text in texts}
        fits, lines = table_report.compare(table, name, columns, own)
        if fits and job.base is not None:
            lines.append(f"  {', '.join(texts)}: {_by_base(job)}")
        return fits, lines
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
    preparation = job.data.preparation or UNNAMED
    if damaged := pictures_report.damaged(path, preparation, job.data.image_white):
        return False, [f"{path.name}:", *damaged]
    lines = _loaded(source, job, own)
    return True, [*lines, "  fits the job"] if job.data.classes else lines
