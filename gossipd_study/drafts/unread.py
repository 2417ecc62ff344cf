"""Count what a base does not read: the ends of long texts, and the edges of pictures.

From the preparation WHOLE on, a base gets whole pictures, and a frozen base reads up to TEXT_TOKENS
of a text, in several windows. Nothing is downloaded here: without the base, the account says what
may be lost.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy

from gossipd.bases import storage
from gossipd.bases.pin import Base, BaseError
from gossipd.client import data_dir_of
from gossipd.inputs.pictures import PictureDamaged, opened
from gossipd.inputs.preparation import TEXT_TOKENS, WHOLE
from gossipd.messages import Message, Remedy
from learner.data.account import Account, Lost
from learner.data.disk.brightness import sample
from learner.data.messages import suffixed
from learner.data.tables.files.cells import Cells

if TYPE_CHECKING:
    from gossipd.bases.encoder import Encoder

NEWER_JOB = f"a job with data.preparation = {WHOLE}"
MIN_WINDOW_TOKENS = 64  # the windows of published bases are longer
PROBE_SIDE = 512  # pixels: the longer side of the test pictures in `_seen_share`


def add_cut_texts(
    account: Account,
    columns: Mapping[str, Cells],
    base: Base,
    *,
    preparation: int = WHOLE,
    is_tuned: bool = False,
) -> None:
    """Note in `account` that texts are truncated. `is_tuned`: the job fine-tunes the base."""
    has_windows = preparation >= WHOLE and not is_tuned
    # A token has at least one byte. So shorter texts are never cut, and the base is rarely loaded.
    safe_bytes = TEXT_TOKENS - MIN_WINDOW_TOKENS if has_windows else MIN_WINDOW_TOKENS
    encoder = None
    for name, cells in columns.items():
        long_texts = [text for text in cells if len(text.encode(errors="replace")) > safe_bytes]
        if not long_texts:
            continue
        if encoder is None:
            encoder = _local_encoder(base, preparation)
        if encoder is None:
            limit = f"{TEXT_TOKENS:,} tokens" if has_windows else "the base's limit of tokens"
            reason = Message(
                f"texts may be cut after {limit}", "check again when the base is on this machine"
            )
            account.add(Lost.UNREAD, reason, name=name)
            continue
        from gossipd.bases.tuned import TOKENS  # imports PyTorch

        # Count the texts that lose their end. Fine-tuning reads at most TOKENS of each.
        cut = encoder.cut(long_texts, length=TOKENS if is_tuned else None)
        if cut.texts:
            reason = Message(str(cut))
            if not has_windows:
                reason = suffixed(reason, f", or use a frozen base in {NEWER_JOB}", page="")
            account.add(Lost.UNREAD, reason, name=name)


def add_cropped_edges(
    account: Account, files: Sequence[Path], base: Base, preparation: int
) -> None:
    """Note in `account` how much of the pictures a base crops, if `preparation` is below WHOLE."""
    if preparation >= WHOLE:
        return
    remedy = Remedy(f"{NEWER_JOB} reads them", page="a new study would read them")
    encoder = _local_encoder(base, preparation)
    if encoder is None:
        account.add(Lost.UNREAD, Message("most bases crop the edges", remedy), name="pictures")
        return
    seen_shares = []
    for file in sample(files):
        with contextlib.suppress(PictureDamaged), opened(file) as image:
            seen_shares.append(_seen_share(encoder, image.size))
    if not seen_shares:
        return
    lost_percent = round(100 * (1 - float(numpy.mean(seen_shares))))
    if lost_percent > 1:
        reason = Message(f"the base crops about {lost_percent} % at the edges", remedy)
        account.add(Lost.UNREAD, reason, name="pictures")


def _seen_share(encoder: Encoder, size: tuple[int, int]) -> float:
    """Measure the share of a picture's area that is left after the base has cropped it.

    Libraries crop in many ways. So this prepares a ramp from black to white in each direction, and
    looks how much of its range is left."""
    from PIL import Image

    width, height = (max(1, PROBE_SIDE * side // max(size)) for side in size)

    def prepared(probe: Image.Image) -> Any:
        """Return the first channel of the base's input, [height, width]."""
        return encoder.prepare([probe.resize((width, height))])[0, 0]

    black = prepared(Image.new("L", (width, height), 0))
    white = prepared(Image.new("L", (width, height), 255))
    full_range = (white - black).max()
    gradient = Image.linear_gradient("L")
    share = 1.0
    for ramp in (prepared(gradient), prepared(gradient.rotate(90)).T):
        # The centres of the outermost pixels are half a pixel from the edges.
        kept_range = (ramp.max() - ramp.min()) * len(ramp) / (len(ramp) - 1)
        share *= float(kept_range / full_range)
    return share


def _local_encoder(base: Base, preparation: int) -> Encoder | None:
    """Load a base. Returns None if it is not on this machine, or cannot run here."""
    try:
        folder = storage.find(base, [data_dir_of(None) / storage.BASES], may_download=False)
        from gossipd.bases.encoder import Encoder

        return Encoder.of(folder).prepared_by(preparation)
    except (BaseError, OSError):
        return None
