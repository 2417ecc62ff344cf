"""Makes the inputs for a base that is fine-tuned: resized pictures, or the tokens of texts.

Pictures stay on disk, and are decoded again in each epoch, because at the base's size they are too
large to keep in memory. Their pixel hashes are the same as with a frozen base, so the same pictures
are held out.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import numpy
import torch
from torch import Tensor

from gossipd.bases import tuned
from gossipd.bases.encoder import Encoder
from gossipd.inputs.pictures import PictureDamaged
from learner.data.disk.folders import Look, not_readable
from learner.data.disk.readers import Epoch, Inputs
from learner.data.features.frozen import PICTURES_AT_ONCE, with_pixel_hashes
from learner.data.features.setting import Report

TEXTS_AT_ONCE = 1024


class Prepared:
    """An `Encoding` that does not run the base."""

    width = tuned.TOKENS  # the length to which each text is cut or padded

    def __init__(self, encoder: Encoder, report: Report) -> None:
        self._encoder = encoder
        self._report = report
        self.notes: list[str] = []

    def pictures(self, files: Sequence[Path], look: Look) -> tuple[Inputs, Any]:
        """Return a reader of the prepared pictures, and their pixel hashes, uint64 [n]. For these,
        each picture is decoded once here.
        """
        pixel_hashes = numpy.zeros(len(files), numpy.uint64)
        damaged = []
        began = time.monotonic()
        for done, decoded in enumerate(with_pixel_hashes(files, look)):
            if done % PICTURES_AT_ONCE == 0:
                left_s = (time.monotonic() - began) * (len(files) / done - 1) if done else None
                self._report(done, len(files), left_s)
            if isinstance(decoded, PictureDamaged):
                damaged.append((files[done], decoded))
            else:
                _, pixel_hash = decoded
                pixel_hashes[done] = int.from_bytes(pixel_hash)
        if damaged:
            raise not_readable(damaged)
        self._report(len(files), len(files), 0.0)
        return PreparedPictures(self._encoder, files, look), pixel_hashes

    def texts(self, texts: Sequence[str]) -> Iterator[Any]:
        """Yield the tokens of each text, and add a note if some texts are cut."""
        if (cut := self._encoder.cut(texts, length=self.width)).texts:
            self.notes.append(str(cut))
        for start in range(0, len(texts), TEXTS_AT_ONCE):
            yield from tuned.inputs(self._encoder, texts[start : start + TEXTS_AT_ONCE]).numpy()


class PreparedPictures:
    """A reader of pictures, float32 [n, channels, height, width], which decodes each batch."""

    thread_safe = True

    def __init__(self, encoder: Encoder, files: Sequence[Path], look: Look) -> None:
        self._encoder = encoder
        self._files = files
        self._look = look
        self.shape: tuple[int, ...] = (len(files), *self._prepared(0).shape[1:])

    def read(self, chosen: Tensor, epoch: Epoch) -> Tensor:
        """Return the pictures with the indices `chosen`. They are the same in each epoch."""
        none = torch.empty(0, *self.shape[1:])
        return torch.cat([none, *map(self._prepared, chosen.tolist())])

    def _prepared(self, index: int) -> Tensor:
        try:
            picture = self._look.seen(self._files[index], self._encoder.side)
            return tuned.inputs(self._encoder, [picture])
        except PictureDamaged as error:
            raise not_readable([(self._files[index], error)]) from None
