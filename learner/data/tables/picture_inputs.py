"""Computes the base's features for a table's columns of pictures, whose cells are paths.

This module also identifies the rows, for the held-out split. As in a folder of pictures, a row is
identified by the pixels of its pictures, and DICOM files name their patient. So the same pictures
are held out whatever the files are called.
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
from learner.data.tables.table_fit import MatchedTable
from learner.job.columns import OwnTable
from learner.job.settings import Data

if TYPE_CHECKING:
    from learner.data.disk.readers import Inputs


@dataclass(frozen=True, slots=True)
class ByPath:
    """A `CellEncoding` that looks up the features of a picture by its path."""

    x: Inputs  # the features of all pictures
    places: dict[str, int]  # for each path, its row in `x`
    width: int

    def texts(self, texts: Sequence[str]) -> Iterator[Any]:
        """For each path its features, a numpy array float32 [width]."""
        import torch

        for text in texts:
            place = torch.tensor([self.places[text]])
            row = self.x[place] if isinstance(self.x, torch.Tensor) else self.x.read(place, 0)
            yield row[0].numpy()


def columns_of(fitted: MatchedTable) -> list[str]:
    """Return the job's names of the columns of pictures."""
    return [name for name in fitted.texts if fitted.columns[name].kind == "picture"]


def files_of(fitted: MatchedTable) -> list[Path]:
    """Return the distinct picture files of the rows that have all targets, sorted."""
    targets = [fitted.values[name] for name, column in fitted.columns.items() if column.predict]
    rows = ~numpy.isnan(targets).any(0)
    return sorted(
        {f for name in columns_of(fitted) for f in files_in(fitted.texts[name].only(rows))}
    )


def encoded(fitted: MatchedTable, data: Data, own: OwnTable, encoding: Encoding) -> ByPath:
    """Compute the features of the pictures. Also set `fitted.keys`, and set `fitted.group` from
    DICOM headers if the table has no group column. Raises LearnerError.
    """
    files = files_of(fitted)
    brightness.refuse_unlike(files, data, own)
    x, hashes_of_files = encoding.pictures(files, Look.of(data))
    places = {str(file): place for place, file in enumerate(files)}
    if not files:
        return ByPath(x, places, encoding.width)
    # The index in `files` of each cell's picture, [columns, rows]; −1 for a cell without one.
    file_indices = numpy.array(
        [[places.get(p, -1) for p in fitted.texts[name]] for name in columns_of(fitted)]
    )
    has_file = file_indices >= 0
    has_picture = has_file.any(0)  # for each row
    # The index −1 selects the last file, so `has_file` sets the hashes of those cells to 0.
    pixel_hashes = (
        digests.of_bytes(each.tobytes() for each in hashes_of_files)[file_indices] * has_file
    )
    inputs = {
        name: values for name, values in fitted.values.items() if not fitted.columns[name].predict
    }
    # A row without any picture is identified by its other inputs.
    fitted.keys = numpy.where(has_picture, pixel_hashes.sum(0), digests.of_columns(inputs))
    if fitted.group is None:
        groups = groups_of(files, [*map(ids_of, files)], ())
        if groups.named_by:
            # A row belongs to the patient of one of its pictures. `max` selects one that exists.
            ids, has_id = (of_file[file_indices.max(0)] for of_file in digests.of_ids(groups.ids))
            fitted.group = groups.named_by, ids, has_id & has_picture
    return ByPath(x, places, encoding.width)
