"""What `gossipd data check` says of a folder of pictures. It reads all, and loads no PyTorch."""

from __future__ import annotations

import math
import os
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from gossipd.inputs.picture_files.formats import has_deep_colour
from gossipd.inputs.pictures import WHITE, PictureDamaged, opened, pixels
from learner.data.account import Account, Lost
from learner.data.disk import folders, masks
from learner.data.disk.brightness import sample
from learner.data.disk.left_out import FILE, IN_PART
from learner.data.disk.listing import is_picture
from learner.data.disk.picture_groups import proposal
from learner.data.tables.files.notation import named
from learner.drafts.class_folders import REMEDY, of_patients

SHOWN = 20  # forms, and damaged files
DEEP_COLOUR = "16-bit colour"
DARK = 4095 // 256  # what is left of 12 bits in the upper byte of 16


def describe(path: Path) -> tuple[bool, list[str]]:
    """Whether all images can be read, and their forms, classes and groups, and the files that are
    not used. Raises LearnerError."""
    found = folders.contents(path)
    classes, forms, broken = Counter[str](), Counter[str](), []
    brightest: dict[str, float] = {}
    for held_out, name, files in found:
        for file in files:
            try:
                form, depth, top = _form(file)
            except PictureDamaged as error:
                broken.append((file, error))
                continue
            forms[f"{form} (DICOM)" if file in found.ids else form] += 1
            classes[f"{name} (held out)" if held_out else name] += 1
            brightest[depth] = max(brightest.get(depth, 0.0), top)
    if not forms and not broken:
        raise found.refusal(
            f"{path}: there are no folders with images; put the images of each class into a folder"
            " with its name"
        )
    shown = "; ".join(f"{count} of {form}" for form, count in forms.most_common(SHOWN))
    lines = ["classes: " + ", ".join(f"{name} {count}" for name, count in classes.items())]
    if why := of_patients(found):
        lines.append(f"the folders seem to be patients, not classes ({why}). {REMEDY}")
    groups = folders.groups_in(found.files, ())
    if groups.named_by:
        count = len(set(groups.ids) - {""})
        lines.append(f"groups: {count:,} by DICOM's {groups.named_by}, each held out as a whole")
    lines += map(str, groups.notes)
    if likely := proposal(found.files[0].by_class()):
        lines.append(f"{likely}: data.{likely.setting} in the job holds out each as a whole")
    of_masks = masks.in_folder(path, found.paths)
    lines += [*_on_white(brightest), *filter(None, [str(of_masks)])]
    add_skipped(account := Account(), found, path)
    head = f"{path.name}: images: {shown}"
    lines = [head, *(f"  {line}" for line in lines), *_named(broken, path)]
    return not (broken or of_masks), [*lines, *(f"  {line}" for line in account.lines())]


def damaged(files: Sequence[Path], folder: Path, look: folders.Look) -> list[str]:
    """Lines on the images of a job that cannot be read, with their paths from `folder`."""
    broken = []
    for file in files:
        try:
            pixels(file, size=8, white=look.white, preparation=look.preparation)
        except PictureDamaged as error:
            broken.append((file, error))
    return _named(broken, folder)


def refusal(files: Sequence[Path]) -> str:
    """Why one in a sample of the files that a table names cannot be used, or ''."""
    for file in sample(files):
        try:
            with opened(file):
                continue
        except PictureDamaged as error:
            return f"{file.name}: {error}"
    return ""


def add_skipped(account: Account, found: folders.Contents, folder: Path) -> None:
    """Add the files of a folder that are not used."""
    for what, fate, reason, count in found.left_out.reasons(folder):
        kind = Lost.UNREAD if fate == IN_PART else Lost.FILES
        account.add(kind, reason, name=f"{what}s" * (what != FILE), count=count)


def add_unnamed(account: Account, files: Sequence[Path]) -> None:
    """Add the pictures that lie beside those of a table, and are not used."""
    beside = {one for folder in {file.parent for file in files} for one in folder.glob("[!.]*")}
    if others := sorted(one.name for one in beside.difference(files) if is_picture(one)):
        why = f"pictures in the same folders, which no usable row names ({named(others, 3)})"
        account.add(Lost.FILES, why, count=len(others))


def _named(broken: list[tuple[Path, PictureDamaged]], path: Path) -> list[str]:
    lines = [f"{os.path.relpath(file, path)}: {error}" for file, error in broken[:SHOWN]]
    lines += [f"{len(broken) - SHOWN:,} more files"] * (len(broken) > SHOWN)
    return [f"  NOT READABLE: {line}" for line in lines]


def _form(file: Path) -> tuple[str, str, float]:
    """The size and mode; and with more than 8 bits, of which kind, and the brightest value."""
    with opened(file) as image:
        form = f"{image.width} x {image.height}, {image.mode}"
        depth = DEEP_COLOUR if has_deep_colour(image) else image.mode * (image.mode in WHITE)
        ends: Any = image.getextrema() if depth else (0, 0)
        top = max(high for _, high in ends[:3]) if depth == DEEP_COLOUR else ends[1]
        pixels(image, size=8)
    return form, depth, float(top)


def _on_white(brightest: dict[str, float]) -> list[str]:
    lines = []
    for depth, value in brightest.items():
        if depth == DEEP_COLOUR and value <= DARK:
            lines.append(
                f"the pictures in {DEEP_COLOUR} are almost black, because white is 65535; if they"
                " use only 12 bits, save them with 8"
            )
        elif depth in WHITE and WHITE[depth] > 1.5 * value:
            likely = value if depth == "F" else 2 ** math.ceil(math.log2(max(value, 0) + 1)) - 1
            lines.append(
                f"white is {WHITE[depth]:g}, and the brightest pixel {value:g}: if white is"
                f" {likely:g}, write data.image_white = {likely:g} in the job"
            )
    return lines
