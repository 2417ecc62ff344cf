"""Detects segmentation masks in a folder of pictures, which would wrongly be trained on as a class.

A name alone is not enough: "mask" and "no mask" may be real classes of photos. So a file counts as
a mask only if its path suggests that, and if it is *flat*: it has areas of only a few colours,
unlike the other pictures.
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
# Words in a path that suggest a mask.
NAME = re.compile(
    r"(?<![a-z])(mask(e|en)?|seg|segmentation(class)?|label|anno?|annotation|gt|gtfine|manual"
    r"|ground.?truth|trimap|contour)s?(tr|ts)?(?![a-z])",
    re.IGNORECASE,
)
# Names of folders that hold the original pictures beside such masks.
ORIGINALS = re.compile(r"(jpeg|train.?)?(image|img|picture|photo|scan)s?(tr)?", re.IGNORECASE)
SAMPLED = 9  # the number of pictures that are tested
# In a mask, GREYS grey levels cover the fraction COVERED of the pixels; JPEG blurs the rest. Both
# are guesses.
GREYS = 16
COVERED = 0.95


def in_folder(root: Path, files: Sequence[Path], classes: Collection[str] = ()) -> Message:
    """Return a message if some pictures below `root` seem to be masks, else NO_MESSAGE. Folder
    names in `classes` were confirmed by a person, and raise no suspicion.
    """
    suspected = list[Path]()
    others = list[Path]()
    folders = set[str]()
    for file in files:
        parts = [part for part in file.parts[len(root.parts) :] if part not in classes]
        is_named = NAME.search("/".join(parts)) is not None
        (suspected if is_named else others).append(file)
        folders.update(() if is_named else parts[:-1])
    if not suspected or not others:
        return NO_MESSAGE
    has_images_and_masks_folders = any(map(ORIGINALS.fullmatch, folders)) and NAME.fullmatch(
        suspected[0].parent.name
    )
    # If the other pictures are flat too, as drawings are, flatness proves nothing. Then the folders
    # must be named like images/ and masks/.
    if not are_flat(suspected) or (are_flat(others) and not has_images_and_masks_folders):
        return NO_MESSAGE
    finding = suffixed(MASKS.prefixed(f"{len(suspected):,} of the pictures seem to be "), ".")
    return finding.with_remedies(
        "To classify the others, move the masks out of this folder",
        Remedy(
            "if they are a class, name it with gossipd init --classes",
            page="if they are a class, name it under further classes",
            field="classes",
        ),
    )


def are_flat(files: Sequence[Path]) -> bool:
    """Whether most pictures in a small sample are flat."""
    some = files[:: len(files) // SAMPLED + 1]
    flat = 0
    for file in some:
        # A damaged file is reported later, when it is read.
        with contextlib.suppress(PictureDamaged):
            counts = numpy.sort(seen(file).convert("L").histogram())
            if counts[-GREYS:].sum() >= COVERED * counts.sum():
                flat += 1
    return 2 * flat > len(some)
