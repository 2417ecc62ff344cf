"""The inputs of a table's columns of pictures, and what else the files say of the rows.

As in a folder, a record is known by what its pictures show, and DICOM files name their patient. So
the same pictures are held out whatever the files are called.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy

from learner.data.disk import brightness
from learner.data.disk.encoding import Encoding
from learner.data.disk.folders import Look
from learner.data.disk.listing import ids_of
from learner.data.disk.picture_groups import groups_of
from learner.data.held_out import digests
from learner.data.tables.picture_paths import files_in
from learner.data.tables.table_fit import Fit
from learner.job.columns import OwnTable
from learner.job.settings import Data

if TYPE_CHECKING:
    from learner.data.disk.readers import Inputs


@dataclass(frozen=True, slots=True)
class ByPath:
    """A `CellEncoding` of paths, which have `places` in the features `x`."""

    x: Inputs
    places: dict[str, int]
    width: int

    def texts(self, texts: Sequence[str]) -> Iterator[Any]:
        """For each path its features, a numpy array float32 [width]."""
        import torch

        for text in texts:
            place = torch.tensor([self.places[text]])
            row = self.x[place] if isinstance(self.x, torch.Tensor) else self.x.read(place, 0)
            yield row[0].numpy()


def columns_of(found: Fit) -> list[str]:
    """The names of the columns of pictures."""
    return [name for name in found.texts if found.columns[name].kind == "picture"]


def files_of(found: Fit) -> list[Path]:
    """The pictures of the rows that have all targets."""
    targets = [found.values[name] for name, column in found.columns.items() if column.predict]
    rows = ~numpy.isnan(targets).any(0)
    return sorted({f for name in columns_of(found) for f in files_in(found.texts[name].only(rows))})


def encoded(found: Fit, data: Data, own: OwnTable, encoding: Encoding) -> ByPath:
    """The features of the pictures. Sets the `keys` of `found`, and its `group` if it has none.
    Raises LearnerError."""
    files = files_of(found)
    brightness.refuse_unlike(files, data, own)
    x, marks = encoding.pictures(files, Look.of(data))
    places = {str(file): place for place, file in enumerate(files)}
    if not files:
        return ByPath(x, places, encoding.width)
    # [columns, rows]; −1 without a picture
    at = numpy.array([[places.get(p, -1) for p in found.texts[name]] for name in columns_of(found)])
    has_picture = (at >= 0).any(0)
    shown = digests.of_bytes(mark.tobytes() for mark in marks)[at] * (at >= 0)
    inputs = {name: one for name, one in found.values.items() if not found.columns[name].predict}
    found.keys = numpy.where(has_picture, shown.sum(0), digests.of_columns(inputs))
    if found.group is None:
        groups = groups_of(files, [*map(ids_of, files)], ())
        if groups.named_by:
            ids, has_id = (one[at.max(0)] for one in digests.of_ids(groups.ids))
            found.group = groups.named_by, ids, has_id & has_picture
    return ByPath(x, places, encoding.width)
