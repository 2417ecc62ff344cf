"""The settings by which all owners' pictures are read alike: draft them, and check against them.

All members read the job. So the brightness is rounded, and neither it nor a CT window is taken
from fewer pictures, or DICOM patients, than the owner allows.
"""

from __future__ import annotations

import contextlib
import math
import statistics
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

from gossipd.inputs.picture_files import dicom, formats
from learner.data.account import Account, Lost
from learner.data.disk import brightness
from learner.data.disk.listing import ids_of
from learner.data.disk.picture_groups import telling
from learner.errors import LearnerError
from learner.job.columns import OwnTable
from learner.job.settings import Data

STEP = 0.05  # to which a brightness is rounded


def drafted(files: Sequence[Path], least: int, account: Account) -> str:
    """The lines of [data] for the founder's pictures. Raises LearnerError."""
    lines, window = [], tuple[float, ...]()
    if windows := _windows(files):
        window, having = max(windows.items(), key=lambda pair: len(pair[1]))
        window = window if _patients(having) >= least else dicom.WIDE_WINDOW
        lines.append(
            f"image_window = [{window[0]:g}, {window[1]:g}]  # centre and width in HU, for all CT"
        )
    found = brightness.survey(files, 0.0, window)
    if white := found.better_white:
        found = brightness.survey(files, white, window)
    lines.append(
        f"image_white = {white:.0f}  # the number of white in images of more than 8 bits,"
        " such as 4095"
    )
    if why := brightness.difference(found, ()):
        raise LearnerError("data", why)
    if found.means and _patients(brightness.sample(files)) >= least:
        typical = STEP * round(statistics.median(found.means) / STEP)
        spread = STEP * max(1, math.ceil(statistics.pstdev(found.means) / STEP))
        lines.append(
            f"image_brightness = [{typical:g}, {spread:g}]  # typical and spread, from 0 to 1; each"
            " owner's is checked"
        )
    _add_losses(account, found, [*windows], window)
    return "\n".join(lines) + "\n"


def compared(
    files: Sequence[Path], data: Data, own: OwnTable, account: Account
) -> tuple[bool, list[str]]:
    """Whether an owner's pictures are like the job's, and what to say."""
    found = brightness.survey(files, data.image_white, data.image_window)
    _add_losses(account, found, [*_windows(files)], data.image_window)
    if not (why := brightness.difference(found, data.image_brightness)):
        return True, []
    if brightness.is_enforced(data, own):
        return False, [f"  {brightness.with_way_out(why, own)}"]
    return True, [f"  warning: {why}"]


def _add_losses(
    account: Account,
    found: brightness.Survey,
    windows: Sequence[Sequence[float]],
    window: Sequence[float],
) -> None:
    """`windows` are those of the files, `window` is the job's."""
    if share := found.clipped_share:
        said = f"about {100 * share:.2g} % of the pixels are above data.image_white, and all white"
        account.add(Lost.UNREAD, said, name="pictures")
    if not windows:
        return
    own = ", ".join(map(_range, windows[:3])) + ", …" * (len(windows) > 3)
    if window:
        said = f"the model sees {_range(window)} (data.image_window)"
        said += f"; your files name {own}" * (own != _range(window))
    else:
        said = (
            f"the model sees each file's own window ({own}), and other owners' may differ; the"
            " job's author can set data.image_window"
        )
    account.add(Lost.UNREAD, said, name="CT")


def _range(window: Sequence[float]) -> str:
    return f"{window[0] - window[1] / 2:g} to {window[0] + window[1] / 2:g} HU"


def _windows(files: Sequence[Path]) -> dict[tuple[float, float], list[Path]]:
    """A sample of the CT files, by their windows."""
    found = defaultdict(list)
    for file in brightness.sample(files):
        with contextlib.suppress(OSError, formats.PictureDamaged):
            if formats.format_of(file) == formats.DICOM and (window := dicom.ct_window(file)):
                found[window].append(file)
    return found


def _patients(files: Sequence[Path]) -> int:
    """A picture that names no patient counts as one."""
    ids = telling([one.patient if one else "" for one in map(ids_of, files)])
    return len(set(ids) - {""}) + ids.count("")
