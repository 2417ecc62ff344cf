"""The settings by which all owners' pictures are read alike: draft them, and check against them.

All members read the job. So the brightness is rounded, and neither it nor a CT window is taken
from fewer pictures, or DICOM patients, than the owner allows.

A white of 0 leaves that value to the file's format. A *survey* measures the brightness of a sample
of the pictures.
"""

from __future__ import annotations

import contextlib
import math
import statistics
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

from gossipd.inputs.picture_files import dicom, formats
from gossipd.messages import Message, Remedy
from learner.data.account import Account, Lost
from learner.data.disk import brightness
from learner.data.disk.listing import ids_of
from learner.data.disk.picture_groups import telling
from learner.data.messages import suffixed
from learner.errors import LearnerError
from learner.job.columns import OwnTable
from learner.job.settings import Data

BRIGHTNESS_STEP = 0.05  # to which a brightness is rounded
DARK_BRIGHTNESS = (0.1, 0.1)  # typical and spread that cover all dark pictures
SHOWN_WINDOWS = 3

# The centre and the width of the CT values that become black to white, in Hounsfield units (HU).
Window = Sequence[float]


def draft_settings(files: Sequence[Path], least: int, account: Account) -> str:
    """Write the lines of [data] for the founder's pictures, and add their losses to `account`.

    A figure needs at least `least` patients. Raises LearnerError."""
    lines = []
    window: Window = ()
    files_by_window = _ct_files_by_window(files)
    if files_by_window:
        window = max(files_by_window, key=lambda candidate: len(files_by_window[candidate]))
        if _count_patients(files_by_window[window]) < least:
            window = dicom.WIDE_WINDOW  # a fixed default, which reveals nothing
        centre, width = window
        lines.append(
            f"image_window = [{centre:g}, {width:g}]  # centre and width in HU, for all CT"
        )

    survey = brightness.survey(files, white=0.0, window=window)
    white = survey.better_white  # 0 if the files' own bit depth suits them
    if white:
        survey = brightness.survey(files, white, window)
    lines.append(
        f"image_white = {white:.0f}  # the number of white in images of more than 8 bits, such as"
        " 4095"
    )

    job_brightness: tuple[float, ...] = ()
    if survey.means and _count_patients(brightness.sample(files)) >= least:
        job_brightness = _rounded_brightness(survey.means)
    elif survey.has_dark_colour:  # 16-bit colour that leaves its upper bits unused
        # Peers accept such pictures only if the job's are dark too.
        job_brightness = DARK_BRIGHTNESS
    if job_brightness:
        typical, spread = job_brightness
        lines.append(
            f"image_brightness = [{typical:g}, {spread:g}]  # typical and spread, from 0 to 1; each"
            " owner's is checked"
        )
    # Fail now if the founder's own peer would refuse these pictures.
    if problem := brightness.difference(survey, job_brightness):
        raise LearnerError("data", problem)
    _add_losses(account, survey, list(files_by_window), window)
    return "\n".join(lines) + "\n"


def compare_with_job(
    files: Sequence[Path], data: Data, own: OwnTable, account: Account
) -> tuple[bool, list[Message]]:
    """Return whether an owner's pictures are enough like the job's to train, and the findings.

    A different brightness is only a warning in jobs of earlier releases, or if the owner has
    confirmed it in `own`. `with_way_out` adds how to confirm it."""
    survey = brightness.survey(files, data.image_white, data.image_window)
    _add_losses(account, survey, list(_ct_files_by_window(files)), data.image_window)
    difference = brightness.difference(survey, data.image_brightness)
    if not difference:
        return True, []
    if brightness.is_enforced(data, own):
        return False, [brightness.with_way_out(difference, own)]
    return True, [difference.prefixed("warning: ")]


def _rounded_brightness(means: Sequence[float]) -> tuple[float, float]:
    """Return the median and the spread of the pictures' brightness, in whole steps."""
    typical_steps = round(statistics.median(means) / BRIGHTNESS_STEP)
    spread_steps = max(1, math.ceil(statistics.pstdev(means) / BRIGHTNESS_STEP))
    return BRIGHTNESS_STEP * typical_steps, BRIGHTNESS_STEP * spread_steps


def _add_losses(
    account: Account, survey: brightness.Survey, file_windows: Sequence[Window], job_window: Window
) -> None:
    """Add the shades that the model does not see: too bright, too dark, or outside a CT window."""
    if survey.clipped_fraction:
        pixels = f"about {100 * survey.clipped_fraction:.2g} % of the pixels"
        reason = Message(
            f"{pixels} are above data.image_white, and all white",
            page=f"{pixels} are brighter than the study's white, and all white",
        )
        account.add(Lost.UNREAD, reason, name="pictures")
    if survey.has_dark_colour:
        account.add(Lost.UNREAD, brightness.DARK_COLOUR, name="pictures")
    if file_windows:
        account.add(Lost.UNREAD, _describe_windows(file_windows, job_window), name="CT")


def _describe_windows(file_windows: Sequence[Window], job_window: Window) -> Message:
    file_ranges = ", ".join(map(_range_text, file_windows[:SHOWN_WINDOWS]))
    if len(file_windows) > SHOWN_WINDOWS:
        file_ranges += ", …"
    if not job_window:
        return Message(
            f"the model sees each file's own window ({file_ranges}), and other owners' may differ",
            Remedy("the job's author can set data.image_window", page="tell the study's contact"),
        )
    job_range = _range_text(job_window)
    message = Message(
        f"the model sees {job_range} (data.image_window)", page=f"the model sees {job_range}"
    )
    if file_ranges != job_range:
        message = suffixed(message, f"; your files name {file_ranges}")
    return message


def _range_text(window: Window) -> str:
    centre, width = window
    return f"{centre - width / 2:g} to {centre + width / 2:g} HU"


def _ct_files_by_window(files: Sequence[Path]) -> dict[Window, list[Path]]:
    """Group a sample of the CT files by the window in their headers."""
    by_window: dict[Window, list[Path]] = defaultdict(list)
    for file in brightness.sample(files):
        with contextlib.suppress(OSError, formats.PictureDamaged):
            if formats.format_of(file) == formats.DICOM and (window := dicom.ct_window(file)):
                by_window[window].append(file)
    return by_window


def _count_patients(files: Sequence[Path]) -> int:
    """Count the patients in the DICOM headers. A picture that names none counts as one."""
    headers = [ids_of(file) for file in files]
    # `telling` puts '' in place of ids that tell no patients apart, as after anonymisation.
    patients = telling([header.patient if header else "" for header in headers])
    return len(set(patients) - {""}) + patients.count("")
