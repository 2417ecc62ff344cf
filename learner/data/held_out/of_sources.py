"""Computes the keys of the records in an array, a torch Dataset or a folder of pictures.

`Records` holds them, with the digests of group ids and of file names.
"""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy
import torch
from torch import Tensor

from gossipd.inputs.picture_files.formats import SUFFIXES
from learner.data.disk.folders import Files
from learner.data.disk.picture_groups import Groups
from learner.data.disk.readers import Inputs, fits_in_memory
from learner.data.held_out import digests
from learner.data.held_out.digests import Digests, Mask
from learner.data.held_out.records import Records, with_groups

# The key of a picture that stays on disk comes from its file's length and from PIECES evenly spaced
# ranges of its bytes. That is quicker than reading it all.
PIECES = 4
PIECE_BYTES = 1024
READ_AT_ONCE = 1 << 22  # the most numbers that are read at once


def of_inputs(x: Any, *, may_read: bool) -> Records:
    """Compute keys from the inputs x, an array, a tensor or a reader. They are taken as the source
    gives them, so that the keys are the same in each version of the preparation. If `may_read` is
    false, a reader is not read, and the keys come from the records' positions.
    """
    if isinstance(x, Tensor):  # numpy has no bfloat16
        x = (x.float() if x.dtype == torch.bfloat16 else x).numpy(force=True)
    if isinstance(x, numpy.ndarray) or not hasattr(x, "read"):
        return Records(digests.of_rows(numpy.asarray(x)))
    count = x.shape[0]
    if not may_read:
        return Records(digests.mixed(numpy.arange(count)), has_halves=False)
    # `read_unchanged` skips the preparation. Other readers get epoch 0, which has no augmentation.
    read = getattr(x, "read_unchanged", lambda chosen: x.read(chosen, 0))
    step = max(1, READ_AT_ONCE // int(numpy.prod(x.shape[1:])))
    blocks = [
        digests.of_rows(read(chosen).numpy()) for chosen in torch.split(torch.arange(count), step)
    ]
    return Records(numpy.concatenate(blocks))


def of_dataset(dataset: Any, reader: Inputs, source: str) -> tuple[Records, tuple[str, ...]]:
    """Compute the keys of a torch Dataset, whose inputs `reader` gives. Also return notes.

    Keys come from the Dataset's attribute `ids`, or else from the inputs. A large Dataset with the
    attribute `targets` need not be read at the start, and reading it just for the keys would take
    long. So without `ids`, its keys come from the positions.
    """
    if (own_ids := getattr(dataset, "ids", None)) is not None:
        with contextlib.suppress(ValueError):  # the attribute `ids` means something else
            ids, has_id = _of_ids(own_ids, reader.shape[0])
            if has_id.all():
                return Records(ids, has_halves=False), ()
    may_read = fits_in_memory(reader.shape) or getattr(dataset, "targets", None) is None
    note = (
        f"the samples of {source} are known by their positions: add new ones at the end only, or"
        " give the Dataset an attribute `ids`"
    )
    return of_inputs(reader, may_read=may_read), () if may_read else (note,)


def grouped(records: Records, group_ids: Any) -> Records:
    """Add the ids of their groups to the records: numbers or texts, [n]. Raises ValueError."""
    return with_groups(records, *_of_ids(group_ids, len(records)), "groups")


def of_pictures(
    inputs: Sequence[Inputs], file_sets: Sequence[Files], groups: Groups
) -> tuple[Records, ...]:
    """Compute each picture's key, from its pixels or its file, and the digest of its name.

    `inputs` and `file_sets` have one entry for the training pictures, and perhaps one for the test
    pictures. `groups.ids` has the group of every picture, in the same order.
    """
    all_records = []
    ids = iter(groups.ids)
    for x, files in zip(inputs, file_sets, strict=True):
        if isinstance(x, Tensor):
            keys = digests.of_bytes(picture.tobytes() for picture in x.numpy())
        else:
            keys = digests.of_bytes(map(_sampled_bytes, files.paths))
        relative_paths = ("/".join(file.parts[len(files.folder.parts) :]) for file in files.paths)
        names = digests.of_texts(map(_without_ending, relative_paths))
        records = Records(keys, names=names, has_halves=False)
        if groups.named_by:  # the setting or DICOM tag that gave the ids; '' without groups
            group_ids, has_id = digests.of_ids([*itertools.islice(ids, len(records))])
            records = with_groups(records, group_ids, has_id, groups.named_by)
        all_records.append(records)
    return tuple(all_records)


def _without_ending(name: str) -> str:
    """Remove a picture's ending, so that its name stays the same in another format. Other dots
    stay: DICOM files often have no ending, and have dots in their names.
    """
    return name.rpartition(".")[0] if name.lower().endswith(SUFFIXES) else name


def _of_ids(raw_ids: Any, count: int) -> tuple[Digests, Mask]:
    """The digests of `count` ids, numbers or texts, and which are not empty. Raises ValueError."""
    ids = numpy.asarray(raw_ids)
    if ids.shape != (count,):
        raise ValueError(f"must have one number or text for each of the {count} samples")
    if ids.dtype.kind == "f":
        return digests.of_numbers(ids), numpy.isfinite(ids)
    # Integers count as numbers if a float64 holds them exactly, and otherwise as texts.
    if ids.dtype.kind in "biu" and -(2**53) < ids.min() <= ids.max() < 2**53:
        return digests.of_numbers(ids), numpy.ones(count, numpy.bool_)
    texts, places = numpy.unique(ids.astype(str), return_inverse=True)
    text_digests, has_id = digests.of_ids(texts.tolist())
    return text_digests[places], has_id[places]


def _sampled_bytes(file: Path) -> bytes:
    try:
        with file.open("rb") as opened:
            size = opened.seek(0, 2)
            samples = []
            for piece in range(PIECES):
                opened.seek(size * piece // PIECES)
                samples.append(opened.read(PIECE_BYTES))
    except OSError:  # use the path; the error is reported when the picture is needed
        return bytes(file)
    return b"".join([size.to_bytes(8), *samples])
