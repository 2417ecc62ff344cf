"""`gossipd data check`: what a model will see of data, and whether they fit a job.

A `source` is KIND:PATH, such as csv:visits.csv.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import replace
from pathlib import Path

import numpy

from gossipd.bases.pin import Base
from gossipd.inputs.columns import base_columns
from gossipd.inputs.preparation import WHOLE
from gossipd.messages import Message
from gossipd_study.drafts import picture_settings, pictures_report, table_report, unread
from gossipd_study.drafts.report import Report, ReportLine
from learner.data.account import Account
from learner.data.disk import array_headers, folders
from learner.data.tables import picture_inputs
from learner.data.tables.matching import fit
from learner.data.tables.source import opened
from learner.job.columns import OwnTable, read
from learner.job.settings import Job

SHOWN_CLASSES = 20


def check(source: str, job: Job | None, own: OwnTable) -> tuple[bool, list[str]]:
    """Return whether the data can be used, and the lines for a terminal. Raises LearnerError."""
    report = report_on(source, job, own)
    return report.fits, report.lines()


def report_on(source: str, job: Job | None, own: OwnTable) -> Report:
    """Describe the data, or compare them with the job if there is one. Raises LearnerError."""
    kind, _, path = source.partition(":")
    if job is not None and job.base is not None and not job.trains_script:
        from learner.data.features.bases import check_kind

        # Raises if the base reads another kind of data.
        check_kind(job.base, job, source)
    if kind == "csv":
        if job is None:
            return table_report.describe(opened(path, own), Path(path).name, own)
        if job.data.columns:
            return _compare_table(path, job, own)
    if kind == "folder":
        if job is None:
            return pictures_report.describe(Path(path).expanduser())
        return _compare_folder(source, job, own)
    if kind == "npz":
        array_headers.checked(Path(path).expanduser())  # refuses before PyTorch is imported
    return _describe_samples(source, job or Job(), own)


def refuses_biased_tables(job: Job) -> bool:
    """Return whether peers refuse a table in which a class or the censored rows are unusable.

    Peers do so from the preparation version WHOLE on. Earlier jobs train on such a table, with a
    note. A job that names no version may get the newest."""
    return not job.data.preparation or job.data.preparation >= WHOLE


def _describe_samples(
    source: str, job: Job, own: OwnTable, *, known_notes: Collection[Message] = ()
) -> Report:
    """Read the data as training does, and describe the records. `known_notes` are not repeated."""
    # These import PyTorch, which takes seconds.
    from learner.data.dataset import load_for_run, privacy_notes
    from learner.data.features.frozen import Unseen

    encoding = None if job.base is None else Unseen()  # checks the records without running the base
    dataset, _ = load_for_run(
        job.data, source, data_dir="", seed=job.seed, own=own, past=None, encoding=encoding
    )
    report = Report(
        f"{source}: {len(dataset.y_train)} samples for training, {len(dataset.y_test)} held out"
    )
    if job.base is None:
        shape = " x ".join(map(str, dataset.input_shape))
        report.add_fact(f"each has {shape} numbers")
    else:
        report.add_fact(_features_text(job.base))
    if dataset.has_classes:
        counts = Counter(dataset.y_train.tolist())
        names = dataset.class_names or [str(label) for label in range(dataset.classes)]
        shown = [f"{name} ({counts[label]})" for label, name in enumerate(names[:SHOWN_CLASSES])]
        report.add_fact(f"classes: {', '.join(shown)}")
    if dataset.grouped_by and dataset.train_groups is not None:
        count = len(numpy.unique(dataset.train_groups.numpy()))
        report.add_findings(
            [Message(f"groups: {count} for training, {dataset.held_out_groups} held out")]
        )
    report.add_findings(note for note in dataset.messages if note not in known_notes)
    report.add_findings(map(Message.of, privacy_notes(job, dataset)))
    return report


def _features_text(base: Base) -> str:
    return f"{base.name} makes {base.width:,} features of each"


def _compare_folder(source: str, job: Job, own: OwnTable) -> Report:
    """Check that the classes of a folder are the job's, and that all its pictures can be read."""
    path = Path(source.partition(":")[2]).expanduser()
    picture_options = folders.Look.of(job.data)
    contents = folders.contents(path, picture_options.preparation, picture_options.white)
    account = Account()
    pictures_report.add_skipped(account, contents, path)
    fits, findings = _check_pictures(job, contents.paths, path, own, account)
    if fits:
        # The account lists the skipped files already, so do not repeat their notes.
        report = _describe_samples(source, job, own, known_notes=contents.left_out.notes())
    else:
        report = Report(f"{path.name}:", fits=False)
    report.add_findings(findings)
    if fits and job.data.classes:
        report.add_fact("fits the job")
    report.account = account
    return report


def _compare_table(path: str, job: Job, own: OwnTable) -> Report:
    """Compare a table with the job's columns, and check the texts or pictures that a base reads."""
    table = opened(path, own, preparation=job.data.preparation)
    file_name = Path(path).name
    columns = dict(read(job.data.columns))
    is_strict = refuses_biased_tables(job)
    if job.base is None:
        return table_report.compare(table, file_name, columns, own, is_strict=is_strict)

    read_by_base = base_columns(job.data.columns)
    for name in read_by_base:
        columns[name] = replace(columns[name], buckets=job.base.width)  # an input for each feature
    fitted = fit(table.copy(), columns, own)
    if fitted.problems:
        return table_report.compare(table, file_name, columns, own, is_strict=is_strict)

    account = Account()
    base_report = Report(f"{file_name}:")
    if picture_inputs.columns_of(fitted):
        files = picture_inputs.files_of(fitted)
        pictures_report.add_unnamed(account, files)
        base_report.fits, findings = _check_pictures(job, files, table.folder, own, account)
        base_report.add_findings(findings)
        if not base_report.fits:
            return base_report
    else:
        unread.add_cut_texts(
            account,
            fitted.texts,
            job.base,
            preparation=job.data.preparation,
            is_tuned=job.model.tunes_base,
        )
    report = table_report.compare(
        table, file_name, columns, own, is_strict=is_strict, other_losses=account
    )
    features = Message(f"{', '.join(read_by_base)}: {_features_text(job.base)}")
    report.body = [ReportLine(features, is_finding=False), *base_report.body, *report.body]
    return report


def _check_pictures(
    job: Job, files: Sequence[Path], folder: Path, own: OwnTable, account: Account
) -> tuple[bool, list[Message]]:
    """Return whether all pictures can be read and are like the job's, and the findings."""
    if damaged := pictures_report.find_damaged(files, folder, folders.Look.of(job.data)):
        return False, damaged
    if job.base is not None:
        unread.add_cropped_edges(account, files, job.base, job.data.preparation)
    return picture_settings.compare_with_job(files, job.data, own, account)
