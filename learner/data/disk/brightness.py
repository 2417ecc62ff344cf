"""Compares the bit depth and the brightness of an owner's pictures with what the job expects.

Pictures that are much darker or brighter than at other peers were probably exported differently,
and would harm the joint model. The job states the usual brightness in `data.image_brightness`, as
(mean, spread).

The measurements come from a sample. They only decide whether the peer trains, and never change a
picture. So no record's inputs depend on another record.
"""

from __future__ import annotations

import contextlib
import math
import statistics
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

import numpy

from gossipd.inputs.picture_files.formats import has_deep_colour
from gossipd.inputs.pictures import WHITE, PictureDamaged, opened, pixels
from gossipd.inputs.preparation import WHOLE
from gossipd.messages import NO_MESSAGE, Message, Remedy
from learner.data.messages import suffixed
from learner.errors import LearnerError
from learner.job.columns import OwnTable
from learner.job.proposal import BRIGHTNESS
from learner.job.settings import Data

SAMPLED = 100  # the number of pictures that are measured
MIN_PICTURES = 5  # with fewer, the brightness is not compared
FAR = 3.0  # a peer may differ from the job's brightness by so many times the job's spread
DARK = 1 / 4  # pictures are too dark if no pixel exceeds this fraction of white
# The allowed fraction of pixels above white. A guess: in a scan, markers and implants cover less.
CLIPPED = 0.05
DARK_COLOUR = Message(
    "the pictures in 16-bit colour are too dark, as white is 65535", "save them with 8 bits"
)


@dataclass(slots=True)
class Survey:
    """Measurements of a sample of pictures."""

    # The brightness of each picture as the model sees it, from 0 to 1.
    means: list[float] = field(default_factory=list)
    # For each grey picture with more than 8 bits: its highest value, its white, and the fraction of
    # its pixels above white.
    tops: list[float] = field(default_factory=list)
    whites: list[float] = field(default_factory=list)
    clipped: list[float] = field(default_factory=list)
    # The highest value of each picture in 16-bit colour, from 0 to 1.
    colour_tops: list[float] = field(default_factory=list)

    @property
    def clipped_fraction(self) -> float:
        """The fraction of pixels above white, in the pictures with more than 8 bits."""
        return statistics.fmean(self.clipped or [0.0])

    @property
    def better_white(self) -> float:
        """A better value for `data.image_white` if the pictures are too dark or too much of them is
        above white; else 0.
        """
        top = max(self.tops, default=0.0)
        if top <= 0:
            return 0.0
        current_white = max(self.whites)
        if top > DARK * current_white and self.clipped_fraction <= CLIPPED:
            return 0.0
        # The largest value of the smallest bit depth that holds `top`, such as 4095 for 12 bits.
        likely_white = float(2 ** math.ceil(math.log2(top + 1)) - 1)
        return 0.0 if likely_white == current_white else likely_white

    @property
    def has_dark_colour(self) -> bool:
        """Whether there are pictures in 16-bit colour, and all leave their upper bits unused."""
        return 0 < max(self.colour_tops, default=0) <= DARK


def sample(files: Sequence[Path]) -> list[Path]:
    """Choose about SAMPLED pictures, evenly spread over the sorted paths."""
    return sorted(files, key=Path.as_posix)[:: len(files) // SAMPLED + 1]


def survey(files: Sequence[Path], white: float, window: Sequence[float]) -> Survey:
    """Measure a sample of the pictures, with the job's `data.image_white` and `data.image_window`.
    Damaged files are skipped here, and reported when they are read for the model."""
    measured = Survey()
    for file in sample(files):
        with contextlib.suppress(PictureDamaged), opened(file, white=white, window=window) as image:
            image.draft(None, (64, 64))  # JPEG decodes a small copy much faster
            if has_deep_colour(image):
                measured.colour_tops.append(float(numpy.asarray(image.convert("RGB")).max()) / 255)
            elif image.mode in WHITE:  # grey with more than 8 bits; WHITE has each mode's white
                values = numpy.nan_to_num(numpy.asarray(image), posinf=0)
                measured.tops.append(float(values.max()))
                measured.whites.append(white or WHITE[image.mode])
                measured.clipped.append(float((values > measured.whites[-1]).mean()))
            small = pixels(image, size=16, white=white, colours="grey")
            measured.means.append(float(small.mean()) / 255)
    return measured


def difference(pictures: Survey, usual: Sequence[float]) -> Message:
    """Say how the pictures differ from the job's, or return NO_MESSAGE. `usual` is
    `data.image_brightness`.
    """
    if white := pictures.better_white:
        effect = "too dark" if white < max(pictures.whites) else "partly all white"
        return Message(
            f"the pictures seem to have {math.log2(white + 1):.0f} bits, but"
            f" {max(pictures.whites):g} counts as white, so the model sees them {effect}",
            Remedy(
                f"save them with 8 bits, or ask the job's author for data.image_white = {white:g}",
                page="save them with 8 bits",
            ),
        )
    is_job_dark = bool(usual) and usual[0] <= DARK  # then dark pictures are expected
    if pictures.has_dark_colour and not is_job_dark:
        return DARK_COLOUR
    if not usual or len(pictures.means) < MIN_PICTURES:
        return NO_MESSAGE
    job_mean = usual[0]
    job_spread = usual[1]
    own_brightness = statistics.median(pictures.means)
    if abs(own_brightness - job_mean) <= FAR * job_spread:
        return NO_MESSAGE
    finding = f"the pictures are much {'darker' if own_brightness < job_mean else 'brighter'}"
    figures = f"their brightness is {own_brightness:.2f} here, {job_mean:g} ± {job_spread:g}"
    export = "export them with the same window and bit depth"
    return Message(
        f"{finding} than the job's: {figures} in the job",
        Remedy(
            f"{export} as the job's author, and not inverted",
            page=f"{export} as the founder, and not inverted",
        ),
        page=f"{finding} than the study's: {figures} in the study",
    )


def is_enforced(data: Data, own: OwnTable) -> bool:
    """Whether a `difference` stops the peer from training. It does from version WHOLE on, unless
    the owner has confirmed the pictures with `brightness = 1` under [data.factors].
    """
    return data.preparation >= WHOLE and own.factors.get(BRIGHTNESS) != 1


def with_way_out(why: Message, own: OwnTable) -> Message:
    """Add to the message of `difference` how the owner can confirm that the pictures are right."""
    setting = f"write under [data.factors] in {own.file}: {BRIGHTNESS} = 1"
    lead = "If they are right as they are"
    confirm = Remedy(
        f"{lead}, {setting}", page=f"{lead}, confirm their brightness", field="brightness"
    )
    return suffixed(why, ".").with_remedies(confirm)


def refuse_unlike(files: Sequence[Path], data: Data, own: OwnTable) -> None:
    """Raise LearnerError (data) if the pictures differ too much from the job's."""
    if is_enforced(data, own):
        pictures = survey(files, data.image_white, data.image_window)
        if why := difference(pictures, data.image_brightness):
            raise LearnerError("data", with_way_out(why, own))
