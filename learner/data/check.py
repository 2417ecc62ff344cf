"""`gossipd data check`: what a model will see of data, and whether they fit a job."""

from __future__ import annotations

from collections import Counter
from pathlib import Path
from typing import Any

import numpy

from gossipd.inputs.pictures import WHITE, PictureDamaged, pixels
from learner.data.disk import array_headers
from learner.errors import LearnerError
from learner.job.settings import Job
from learner.job.tables.columns import Own, read

SHOWN_FILES = 20
DAMAGED = "  NOT READABLE: "


def check(source: str, job: Job | None, own: Own) -> tuple[bool, list[str]]:
    """Whether the data can be used, and lines for their owner. Raises LearnerError."""
    kind, _, path = source.partition(":")
    if kind == "csv" and (job is None or job.data.columns):
        from learner.data.tables import report
        from learner.data.tables.source import opened

        table, name = opened(path, own), Path(path).name
        if job is None:
            return True, report.describe(table, name, own)
        return report.compare(table, name, read(job.data.columns), own)
    if kind == "folder" and job is None:
        return _folder(Path(path).expanduser())
    if kind == "folder" and job is not None:
        return _folder_for(job, source, own)
    if kind == "npz":
        array_headers.checked(Path(path).expanduser())  # refuses before PyTorch is imported
    return True, _loaded(source, job or Job(), own)


def _loaded(source: str, job: Job, own: Own) -> list[str]:
    """Read the data as training does, and describe the samples."""
    from learner.data.dataset import load, privacy_notes

    found = load(job.data, source, "", job.seed, own)
    shape = " x ".join(map(str, found.input_shape))
    lines = [
        f"{source}: {len(found.y_train)} samples for training, {len(found.y_test)} held out",
        f"  each has {shape} numbers",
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


def _folder_for(job: Job, source: str, own: Own) -> tuple[bool, list[str]]:
    """Whether the classes of a folder are the job's, and all its images can be read."""
    lines = _loaded(source, job, own)
    is_readable, described = _folder(Path(source.partition(":")[2]).expanduser())
    if not is_readable:
        return False, lines + [line for line in described if line.startswith(DAMAGED)]
    return True, [*lines, "  fits the job"] if job.data.classes else lines


def _folder(path: Path) -> tuple[bool, list[str]]:
    """The images of a folder: forms, classes and damaged files."""
    from PIL import Image

    from learner.data.disk import folders
    from learner.data.disk.picture_groups import proposal

    if not path.is_dir():
        raise LearnerError("data", f"{path}: there is no such folder; check the path")
    classes, forms, damaged = Counter[str](), Counter[str](), []
    brightest: dict[str, float] = {}
    for held_out, name, files in folders.found_images(path):
        for file in files:
            try:
                pixels(file, size=8)
                with Image.open(file) as image:
                    form = f"{image.width} x {image.height}, {image.mode}"
                    if image.mode in WHITE:
                        top: Any = image.getextrema()
                        brightest[image.mode] = max(brightest.get(image.mode, 0.0), float(top[1]))
            except (PictureDamaged, OSError) as error:
                damaged.append(f"{DAMAGED}{file.relative_to(path)}: {error}")
                continue
            forms[form] += 1
            classes[f"{name} (held out)" if held_out else name] += 1
    if not forms and not damaged:
        raise LearnerError(
            "data", f"{path}: there are no folders with images; put the images of each class into a"
            " folder with its name",
        )  # fmt: skip
    shown = "; ".join(f"{count} of {form}" for form, count in forms.most_common(SHOWN_FILES))
    lines = [f"{path.name}: images: {shown}"]
    lines.append("  classes: " + ", ".join(f"{name} {count}" for name, count in classes.items()))
    if groups := proposal(folders.training_files(path).by_class()):
        lines.append(f"  {groups}: data.{groups.setting} in the job holds out each as a whole")
    for mode, value in brightest.items():
        likely = 2 ** int(numpy.ceil(numpy.log2(value + 1))) - 1 if mode != "F" else value
        if WHITE[mode] > 1.5 * value:
            lines.append(
                f"  white is {WHITE[mode]:g}, and the brightest pixel {value:g}: if white is"
                f" {likely:g}, write data.image_white = {likely:g} in the job"
            )
    return not damaged, [*lines, *damaged[:SHOWN_FILES]]
