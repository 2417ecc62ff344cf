"""What a base does not read of texts and pictures, for the account. Nothing is downloaded."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import numpy

from gossipd.bases import storage
from gossipd.bases.pin import Base, BaseError
from gossipd.client import data_dir_of
from gossipd.inputs.pictures import PictureDamaged, opened
from gossipd.inputs.preparation import TEXT_TOKENS, WHOLE
from learner.data.account import Account, Lost
from learner.data.disk.brightness import sample
from learner.data.tables.files.cells import Cells

if TYPE_CHECKING:
    from gossipd.bases.encoder import Encoder

NEWER = f"a job with data.preparation = {WHOLE}"
NOT_HERE = "check again when the base is on this machine"
SHORTEST_WINDOW = 64  # tokens; those of published bases are longer


def of_texts(
    account: Account,
    columns: Mapping[str, Cells],
    base: Base,
    *,
    preparation: int = WHOLE,
    is_tuned: bool = False,
) -> None:
    """Add the ends of the texts that are too long."""
    has_windows = preparation >= WHOLE and not is_tuned
    # A token has at least one byte, so the base is rarely loaded.
    safe = TEXT_TOKENS - SHORTEST_WINDOW if has_windows else SHORTEST_WINDOW
    hint = f", or use a frozen base in {NEWER}" * (not has_windows)
    encoder = None
    for name, cells in columns.items():
        if not (long := [text for text in cells if len(text.encode(errors="replace")) > safe]):
            continue
        if (encoder := encoder or _encoder(base, preparation)) is None:
            limit = f"{TEXT_TOKENS:,} tokens" if has_windows else "the base's limit of tokens"
            account.add(Lost.UNREAD, f"texts may be cut after {limit}; {NOT_HERE}", name=name)
            continue
        from gossipd.bases.tuned import TOKENS

        if (cut := encoder.cut(long, length=TOKENS if is_tuned else None)).texts:
            account.add(Lost.UNREAD, f"{cut}{hint}", name=name)


def of_pictures(account: Account, files: Sequence[Path], base: Base, preparation: int) -> None:
    """Add the edges that a base crops before version 4 of the preparation."""
    if preparation >= WHOLE:
        return
    if (encoder := _encoder(base, preparation)) is None:
        account.add(Lost.UNREAD, f"most bases crop the edges; {NEWER} reads them", name="pictures")
        return
    shares = []
    for file in sample(files):
        with contextlib.suppress(PictureDamaged), opened(file) as image:
            shares.append(_seen_share(encoder, image.size))
    if shares and (lost := round(100 * (1 - float(numpy.mean(shares))))) > 1:
        said = f"the base crops about {lost} % at the edges; {NEWER} reads them"
        account.add(Lost.UNREAD, said, name="pictures")


def _seen_share(encoder: Encoder, size: tuple[int, int]) -> float:
    """Of a picture's area. Libraries crop in many ways, so this measures what is left of a ramp
    from black to white, in each direction."""
    from PIL import Image

    small = max(1, 512 * size[0] // max(size)), max(1, 512 * size[1] // max(size))
    ramp = Image.linear_gradient("L")
    probes = Image.new("L", small, 0), Image.new("L", small, 255), ramp, ramp.rotate(90)
    black, white, down, across = encoder.prepare([one.resize(small) for one in probes])[:, 0]
    # The centres of the outermost pixels are half a pixel from the edges.
    kept = [(one.max() - one.min()) * len(one) / (len(one) - 1) for one in (down, across.T)]
    return float(kept[0] * kept[1] / (white - black).max() ** 2)


def _encoder(base: Base, preparation: int) -> Encoder | None:
    """None if the base is not on this machine, or cannot run here."""
    try:
        folder = storage.find(base, [data_dir_of(None) / storage.BASES], may_download=False)
        from gossipd.bases.encoder import Encoder

        return Encoder.of(folder).prepared_by(preparation)
    except (BaseError, OSError):
        return None
