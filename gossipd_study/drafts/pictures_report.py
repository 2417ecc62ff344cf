"""What `gossipd data check` says of a folder of pictures. It decodes each, without PyTorch."""

from __future__ import annotations

import math
import os
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from gossipd.inputs.picture_files.formats import has_deep_colour
from gossipd.inputs.pictures import WHITE, PictureDamaged, opened, pixels
from gossipd.messages import NO_MESSAGE, Message
from gossipd_study.drafts.class_folders import MOVE_OR_CONFIRM, find_patient_sign
from gossipd_study.drafts.report import Report
from learner.data.account import Account, Lost
from learner.data.disk import folders, masks
from learner.data.disk.brightness import sample
from learner.data.disk.left_out import FILE, IN_PART
from learner.data.disk.listing import is_picture
from learner.data.disk.picture_groups import proposal
from learner.data.tables.files.notation import named

SHOWN_FORMATS = 20
SHOWN_DAMAGED_FILES = 20
DEEP_COLOUR = "16-bit colour"
MAX_OF_12_BITS = 4095 // 256  # Pillow keeps only the upper byte of 16-bit colour


@dataclass(frozen=True, slots=True)
class PictureFacts:
    """What reading one picture has shown."""

    size_and_mode: str
    depth: str = ""  # DEEP_COLOUR or Pillow's mode, if it has more than 8 bits
    brightest: float = 0.0  # its highest value, if it has more than 8 bits


def describe(path: Path) -> Report:
    """Read all pictures, and report their formats, classes and patients. Raises LearnerError."""
    contents = folders.contents(path)
    if not contents.paths:
        raise contents.refusal(
            Message(
                f"{path}: there are no folders with images",
                "put the images of each class into a folder with its name",
            )
        )
    classes = Counter[str]()
    formats = Counter[str]()
    brightest_by_depth: dict[str, float] = defaultdict(float)
    damaged = []
    for is_held_out, name, files in contents:
        class_text = f"{name} (held out)" if is_held_out else name
        for file in files:
            try:
                facts = _read_picture(file)
            except PictureDamaged as error:
                damaged.append((file, error))
                continue
            format_text = facts.size_and_mode
            if file in contents.ids:  # the ids from DICOM headers
                format_text += " (DICOM)"
            formats[format_text] += 1
            classes[class_text] += 1
            brightest_by_depth[facts.depth] = max(brightest_by_depth[facts.depth], facts.brightest)

    shown = "; ".join(f"{count} of {text}" for text, count in formats.most_common(SHOWN_FORMATS))
    report = Report(f"{path.name}: images: {shown}", fits=not damaged)
    report.add_fact("classes: " + ", ".join(f"{name} {count}" for name, count in classes.items()))
    if nesting := contents.nesting():
        report.add_findings([nesting.question()])
    _describe_patients(report, contents)
    _describe_unused_bits(report, brightest_by_depth)
    if mask_finding := masks.in_folder(path, contents.paths):  # segmentation masks
        report.add_findings([mask_finding])
    report.add_findings(_damage_messages(damaged, path))
    report.account = Account()
    add_skipped(report.account, contents, path)
    return report


def find_damaged(files: Sequence[Path], folder: Path, look: folders.Look) -> list[Message]:
    """Read pictures as a job does, and name those that fail by their paths from `folder`.

    `look` has the job's settings for pictures. The pixels are discarded, so a tiny size will do."""
    damaged = []
    for file in files:
        try:
            pixels(file, size=8, white=look.white, preparation=look.preparation)
        except PictureDamaged as error:
            damaged.append((file, error))
    return _damage_messages(damaged, folder)


def first_unreadable(files: Sequence[Path]) -> Message:
    """Open a sample of the files, and say why the first one fails, if any does."""
    for file in sample(files):
        try:
            with opened(file):
                pass
        except PictureDamaged as error:
            return Message.of(error).prefixed(f"{file.name}: ")
    return NO_MESSAGE


def add_skipped(account: Account, contents: folders.Contents, folder: Path) -> None:
    """Add the files, symbolic links and sub-folders that are not used, or used only in part."""
    for entry_type, fate, reason, count in contents.left_out.reasons(folder):
        kind = Lost.UNREAD if fate == IN_PART else Lost.FILES
        name = "" if entry_type == FILE else f"{entry_type}s"
        account.add(kind, reason, name=name, count=count)


def add_unnamed(account: Account, files: Sequence[Path]) -> None:
    """Add the pictures that lie beside the `files` of a table, and that no row names."""
    neighbours: set[Path] = set()
    for folder in {file.parent for file in files}:
        neighbours.update(folder.glob("[!.]*"))
    unnamed = sorted(file.name for file in neighbours.difference(files) if is_picture(file))
    if unnamed:
        reason = f"pictures in the same folders, which no usable row names ({named(unnamed, 3)})"
        account.add(Lost.FILES, reason, count=len(unnamed))


def _read_picture(file: Path) -> PictureFacts:
    """Decode a picture. Raises PictureDamaged."""
    with opened(file) as image:
        size_and_mode = f"{image.width} x {image.height}, {image.mode}"
        extrema: Any
        if has_deep_colour(image):
            extrema = image.getextrema()  # the lowest and the highest value of each channel
            facts = PictureFacts(size_and_mode, DEEP_COLOUR, max(high for _, high in extrema[:3]))
        elif image.mode in WHITE:  # grey with more than 8 bits
            extrema = image.getextrema()
            facts = PictureFacts(size_and_mode, image.mode, float(extrema[1]))
        else:
            facts = PictureFacts(size_and_mode)
        pixels(image, size=8)  # a damaged file fails only when its pixels are read
    return facts


def _damage_messages(damaged: Sequence[tuple[Path, PictureDamaged]], folder: Path) -> list[Message]:
    messages = []
    for file, error in damaged[:SHOWN_DAMAGED_FILES]:
        messages.append(Message.of(error).prefixed(f"{_short_path(file, folder)}: "))
    if len(damaged) > SHOWN_DAMAGED_FILES:
        messages.append(Message(f"{len(damaged) - SHOWN_DAMAGED_FILES:,} more files"))
    return [message.prefixed("NOT READABLE: ") for message in messages]


def _describe_patients(report: Report, contents: folders.Contents) -> None:
    """Report what folders, DICOM headers and file names say about the pictures' patients."""
    if sign := find_patient_sign(contents):
        report.add_findings([Message(f"{sign.finding}.", MOVE_OR_CONFIRM)])
    groups = folders.groups_in(contents.files, patterns=())
    if groups.named_by:
        count = len(set(groups.ids) - {""})
        report.add_fact(f"groups: {count:,} by DICOM's {groups.named_by}, each held out as a whole")
    report.add_findings(groups.notes)
    # Look for ids that repeat in the paths of the training files.
    training_files = contents.files[0]
    if groups_by_path := proposal(training_files.by_class()):
        report.add_fact(
            f"{groups_by_path}: data.{groups_by_path.setting} in the job holds out each as a whole"
        )


def _describe_unused_bits(report: Report, brightest_by_depth: Mapping[str, float]) -> None:
    """Report pictures that are dark because they use fewer bits than their format has.

    WHITE has the default value of full brightness for each grey mode of more than 8 bits."""
    for depth, brightest in brightest_by_depth.items():
        if depth == DEEP_COLOUR and brightest <= MAX_OF_12_BITS:
            report.add_fact(
                f"the pictures in {DEEP_COLOUR} are almost black, because white is 65535; if they"
                " use only 12 bits, save them with 8"
            )
        elif depth in WHITE and WHITE[depth] > 1.5 * brightest:  # the top third is unused
            if depth == "F":  # floating point
                likely_white = brightest
            else:
                used_bits = math.ceil(math.log2(brightest + 1))
                likely_white = 2**used_bits - 1
            report.add_fact(
                f"white is {WHITE[depth]:g}, and the brightest pixel {brightest:g}: if white is"
                f" {likely_white:g}, write data.image_white = {likely_white:g} in the job"
            )


def _short_path(file: Path, folder: Path) -> str:
    try:
        return Path(os.path.relpath(file, folder)).as_posix()
    except ValueError:  # it is on another of Windows' drives
        return str(file)
