"""Recognise the masks of a segmentation, which a classifier would take for pictures of a class.

A name alone does not tell: "mask" and "no mask" may be classes of photos. So the files must also
be flat areas of a few colours, unlike the other pictures.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Collection, Sequence
from pathlib import Path

import numpy

from gossipd.inputs.pictures import PictureDamaged, seen
from gossipd.messages import NO_MESSAGE, Message, Remedy
from learner.data.disk.left_out import SCRIPT
from learner.data.messages import suffixed

MASKS = Message(
    f"masks of a segmentation, which needs {SCRIPT}",
    page="masks of a segmentation, which needs a training script",
)
NAME = re.compile(
    r"(?<![a-z])(mask(e|en)?|seg|segmentation(class)?|label|anno?|annotation|gt|gtfine|manual"
    r"|ground.?truth|trimap|contour)s?(tr|ts)?(?![a-z])",
    re.IGNORECASE,
)
ORIGINALS = re.compile(r"(jpeg|train.?)?(image|img|picture|photo|scan)s?(tr)?", re.IGNORECASE)
SAMPLED = 9
# In a mask, so few greys cover this share of the pixels; JPEG blurs the rest. Both are guesses.
GREYS = 16
COVERED = 0.95


def in_folder(root: Path, files: Sequence[Path], classes: Collection[str] = ()) -> Message:
    """Why the pictures below `root` cannot be classified, if so. The names of `classes` that a
    person has confirmed are not doubted."""
    named = list[Path]()
    others = list[Path]()
    folders = set[str]()
    for file in files:
        parts = [part for part in file.parts[len(root.parts) :] if part not in classes]
        is_named = NAME.search("/".join(parts)) is not None
        (named if is_named else others).append(file)
        folders.update(() if is_named else parts[:-1])
    if not named or not others:
        return NO_MESSAGE
    is_pair = any(map(ORIGINALS.fullmatch, folders)) and NAME.fullmatch(named[0].parent.name)
    if not are_flat(named) or (are_flat(others) and not is_pair):
        return NO_MESSAGE
    finding = suffixed(MASKS.prefixed(f"{len(named):,} of the pictures seem to be "), ".")
    return finding.with_remedies(
        "To classify the others, move the masks out of this folder",
        Remedy(
            "if they are a class, name it with gossipd init --classes",
            page="if they are a class, name it under further classes",
            field="classes",
        ),
    )


def are_flat(files: Sequence[Path]) -> bool:
    """Whether most of these pictures look like masks."""
    some = files[:: len(files) // SAMPLED + 1]
    flat = 0
    for file in some:
        with contextlib.suppress(PictureDamaged):  # named when it is read for the model
            counts = numpy.sort(seen(file).convert("L").histogram())
            if counts[-GREYS:].sum() >= COVERED * counts.sum():
                flat += 1
    return 2 * flat > len(some)
