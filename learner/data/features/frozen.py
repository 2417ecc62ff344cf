"""Computes and caches the features of a frozen base, which are the inputs of the head.

The cache (`Store`) maps stamps to keys, and keys to values: a record's features followed by its
pixel hash, as bytes.

Rules kept here:
- the base is loaded only if a record is new, and is freed afterwards;
- a picture's file is read again only if its stamp has changed;
- each of PyTorch's threads decodes one picture at a time.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import itertools
import json
import math
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy
import torch

from gossipd.bases.pin import Base
from gossipd.inputs.pictures import PictureDamaged, least_side
from gossipd.messages import Message, Remedy
from gossipd.system.files import changed_ns
from learner.data.disk.folders import Look, not_readable
from learner.data.disk.readers import Inputs
from learner.data.features.rows import Rows
from learner.data.features.setting import Report
from learner.data.features.store import Damaged, Store
from learner.data.messages import terminal_only
from learner.errors import LearnerError
from learner.job.bases import feature_folders

if TYPE_CHECKING:
    from gossipd.bases.encoder import Cut, Encoder

# The cache's file. Raise its number when the decoding of pictures (`Look.seen`), `Encoder` or the
# constants below give other bytes for a record.
FILE = "features-1.db"
# Some settings give a record other features, and so put a prefix into its key. No UTF-8 text has
# these bytes, so a prefix cannot be mistaken for the beginning of a text.
SINGLY = b"\xff"  # each text is encoded by itself
OF_WHOLE = b"\xfe"  # the base reads the whole record
OF_REDUCED = b"\xfd"  # a JPEG is decoded at a reduced size
# The amount that is encoded between two reports of progress. The work can pause only at a report.
PICTURES_AT_ONCE = 8
CHARACTERS_AT_ONCE = 8192
# The pixel hash is computed at PIXEL_HASH_SIZE, so that copies of a picture with other metadata get
# the same one, and are held out together.
PIXEL_HASH_BYTES = 8
PIXEL_HASH_SIZE = (64, 64)
SETTLED_S = 2.0  # a file that changed this recently may change again without getting new times


@dataclass(frozen=True, slots=True)
class Kind:
    """The functions that identify and encode either pictures or texts, each by its index."""

    count: int
    stamp: Callable[[int], bytes]
    key: Callable[[int], bytes]
    batches: Callable[[list[int]], Iterator[list[int]]]
    # Encodes a batch, and returns the values by index. Damaged records get none.
    values: Callable[[Encoder, list[int]], dict[int, bytes]]


class Frozen:
    """An `Encoding` for one reading of a data source. `notes` are for its owner."""

    def __init__(
        self,
        base: Base,
        load: Callable[[], Encoder],
        folder: Path,
        source: str,
        report: Report,
        *,
        singly: bool = False,
        is_whole: bool = False,
    ) -> None:
        """`folder` holds the cache. `source` is any text that identifies the data source there.
        `load` loads the base. `report` gets the records done, their total, and the seconds left.

        If `singly` is true, each text is encoded by itself. In a batch, the longest text decides
        the padding of all texts, and that changes the features of some bases, such as ConvBERT.
        `is_whole` is true from version WHOLE of the preparation on, where the base reads all of a
        picture or of a long text.
        """
        self._singly = singly
        self._key_prefix = SINGLY if singly else b""
        if is_whole:
            self._key_prefix += OF_WHOLE
        self._base = base
        self._load = load
        self._folder = folder
        self._source = _digest(self._key_prefix + source.encode(errors="replace"))[:8]
        self._report = report
        self.width = base.width
        self.notes: list[Message | str] = []

    def pictures(self, files: Sequence[Path], look: Look) -> tuple[Inputs, Any]:
        """Return the features of the pictures, [n, width], and their pixel hashes, uint64 [n].
        Raises LearnerError after all pictures were tried, if some are damaged.
        """
        damaged: dict[Path, PictureDamaged] = {}
        # `least_side` is 0 in the versions of the preparation that never reduce a JPEG.
        may_reduce = least_side(look.preparation) > 0
        reduced_prefix = OF_REDUCED if may_reduce else b""

        def stamp(index: int) -> bytes:
            return reduced_prefix + _stamp(files[index], look)

        def key(index: int) -> bytes:
            return self._key_prefix + reduced_prefix + _key(files[index], look)

        def values(encoder: Encoder, batch: list[int]) -> dict[int, bytes]:
            pixel_hashes: dict[int, bytes] = {}

            def readable() -> Iterator[Any]:
                """Yield the intact pictures, and fill in `pixel_hashes` and `damaged`."""
                batch_files = [files[index] for index in batch]
                for index, decoded in zip(
                    batch, with_pixel_hashes(batch_files, look, encoder.side), strict=True
                ):
                    if isinstance(decoded, PictureDamaged):
                        damaged[files[index]] = decoded
                    else:
                        picture, pixel_hashes[index] = decoded
                        yield picture

            rows = self._checked(encoder.features(readable()))
            return {
                i: row + pixel_hash
                for (i, pixel_hash), row in zip(pixel_hashes.items(), rows, strict=True)
            }

        rows, pixel_hashes = self._rows(Kind(len(files), stamp, key, _pictures_at_once, values))
        if damaged:
            raise not_readable([*damaged.items()])
        return rows.inputs, pixel_hashes

    def texts(self, texts: Sequence[str]) -> Iterator[Any]:
        """Return the features of each text. Its key is also its stamp, and its pixel hash is 0."""
        # For each batch: how many of its texts are longer than the base's limit of tokens.
        cuts: list[Cut] = []

        def key(index: int) -> bytes:
            return _digest(self._key_prefix + texts[index].encode(errors="surrogatepass"))

        def batches(indices: list[int]) -> Iterator[list[int]]:
            """Split the texts into batches of about CHARACTERS_AT_ONCE characters. Each text counts
            16 characters more than it has, which bounds a batch of very short texts.
            """
            ends = itertools.accumulate(len(texts[index]) + 16 for index in indices)
            pairs = zip(indices, ends, strict=True)
            for _, batch in itertools.groupby(pairs, lambda pair: pair[1] // CHARACTERS_AT_ONCE):
                yield [index for index, _ in batch]

        def values(encoder: Encoder, batch: list[int]) -> dict[int, bytes]:
            cuts.append(encoder.cut(texts[index] for index in batch))
            encoder_batches = [[index] for index in batch] if self._singly else [batch]
            features = [
                encoder.features(texts[index] for index in indices) for indices in encoder_batches
            ]
            rows = self._checked(torch.cat(features))
            return {i: row + bytes(PIXEL_HASH_BYTES) for i, row in zip(batch, rows, strict=True)}

        costs = numpy.fromiter((len(text) + 16 for text in texts), numpy.int64, len(texts))
        rows, _ = self._rows(Kind(len(texts), key, key, batches, values), costs)
        if count := sum(cut.texts for cut in cuts):
            self.notes.append(
                Message(
                    f"{count:,} of the new texts are cut after {cuts[0].limit:,} tokens",
                    terminal_only("gossipd data check says how much is not read"),
                )
            )
        return map(rows.row, range(len(texts)))

    def _rows(self, kind: Kind, costs: Any = None) -> tuple[Rows, Any]:
        """Return the features of all records, and their pixel hashes, uint64 [n]. `costs`,
        int64 [n], estimates each record's work, for the seconds left; by default all are equal."""
        with contextlib.suppress(OSError):  # if the folder is not writable, the store reports why
            feature_folders.keep(self._folder)  # creates it, and marks it as used
        rows = Rows(kind.count, self.width, self._folder)
        pixel_hashes = numpy.zeros(kind.count, numpy.uint64)
        load = functools.cache(self._load)  # loads the base at most once, and frees it on return
        costs = numpy.ones(kind.count, numpy.int64) if costs is None else costs

        def put(index: int, value: bytes) -> None:
            rows.put(index, value[:-PIXEL_HASH_BYTES])
            pixel_hashes[index] = int.from_bytes(value[-PIXEL_HASH_BYTES:])

        file = self._folder / FILE
        # A damaged cache is deleted, so try a second time.
        for is_last_try in (False, True):
            try:
                with contextlib.closing(Store(file, self._source)) as store:
                    self._fill(kind, store, put, load, costs)
                break
            except Damaged as error:
                if is_last_try:
                    message = f"{file} is damaged again and again ({error}); check the disk"
                    raise LearnerError("disk", message) from None
                self.notes.append(f"the stored features were damaged ({error}), and computed anew")
        if store.damaged:  # single values had a wrong checksum
            count = len(store.damaged)
            self.notes.append(
                f"the stored features of {count:,} records were damaged, and computed anew"
            )
        if store.problem:
            self.notes.append(
                f"features cannot be kept in {self._folder} ({store.problem}), so the next start"
                " computes them again; free some space, or check the folder's rights"
            )
        return rows, pixel_hashes

    def _fill(
        self,
        kind: Kind,
        store: Store,
        put: Callable[[int, bytes], None],
        load: Callable[[], Encoder],
        costs: Any,
    ) -> None:
        """Call `put` with every record's value: first the cached values, and then the others, which
        are computed and cached. Raises Damaged.
        """
        # First pass: take the values of the records whose stamps are known. This reads no file.
        store.begin()
        new = []
        for index in range(kind.count):
            if (value := store.by_stamp(kind.stamp(index))) is None:
                new.append(index)
            else:
                put(index, value)
        # Second pass: the other records, in batches.
        done = kind.count - len(new)
        cost_left = int(costs[new].sum())
        cost_done = 0
        worked_s = 0.0
        for batch in kind.batches(new):
            store.write_if_due()
            self._report(done, kind.count, cost_left * worked_s / cost_done if cost_done else None)
            began = time.monotonic()
            cost = int(costs[batch].sum())
            stamps_and_keys = {index: (kind.stamp(index), kind.key(index)) for index in batch}
            # A record with a new stamp may still have known content, such as a renamed file.
            to_encode = []
            for index, (stamp, key) in stamps_and_keys.items():
                if (value := store.get(key)) is None:
                    to_encode.append(index)
                else:
                    put(index, value)
                    store.use(stamp, key)
            if to_encode:
                load_began = time.monotonic()
                encoder = load()
                # Do not count the loading of the base in the estimate of the remaining time.
                began += time.monotonic() - load_began
                for index, value in kind.values(encoder, to_encode).items():
                    put(index, value)
                    stamp, key = stamps_and_keys[index]
                    # Cache it only if the file has not changed meanwhile. A recent file gets a new
                    # stamp at each call (see `_stamp`), so then its content decides.
                    if kind.stamp(index) == stamp or kind.key(index) == key:
                        store.use(stamp, key, value)
            done += len(batch)
            cost_left -= cost
            cost_done += cost
            worked_s += time.monotonic() - began
        store.finish()
        if new:
            self._report(kind.count, kind.count, 0.0)

    def _checked(self, features: torch.Tensor) -> list[bytes]:
        """Check the features' width and that they are finite, and return each row as bytes."""
        name = self._base.name
        if features.shape[1] != self.width:
            gives = f"{name} gives {features.shape[1]} features"
            message = Message(
                f"{gives}, and the job says {self.width}",
                Remedy("its author has to delete model.pinned", page="tell the study's contact"),
                page=f"{gives}, and the study says {self.width}",
            )
            raise LearnerError("model", message)
        if not features.isfinite().all():
            raise LearnerError(
                "model", Message(f"{name} gives NaN for some records", "take another base")
            )
        return [row.tobytes() for row in features.numpy()]


class Unseen:
    """An `Encoding` that runs no base, for checking an owner's data. It gives pictures the same
    pixel hashes as `Frozen`, and so the same split, but all features are 0.
    """

    width = 1
    notes = ()

    def pictures(self, files: Sequence[Path], look: Look) -> tuple[Inputs, Any]:
        """Return one zero as each picture's features, and the pixel hashes, uint64 [n]."""
        pixel_hashes = []
        for file, decoded in zip(files, with_pixel_hashes(files, look), strict=True):
            if isinstance(decoded, PictureDamaged):
                raise not_readable([(file, decoded)])
            _, pixel_hash = decoded
            pixel_hashes.append(int.from_bytes(pixel_hash))
        return torch.zeros(len(files), 1), numpy.array(pixel_hashes, numpy.uint64)

    def texts(self, texts: Sequence[str]) -> Iterator[Any]:
        return (numpy.zeros(1, numpy.float32) for _ in texts)


def _pictures_at_once(indices: list[int]) -> Iterator[list[int]]:
    """Split the indices into batches. Their size is the smallest multiple of PICTURES_AT_ONCE that
    gives each thread a picture.
    """
    count = PICTURES_AT_ONCE * math.ceil(torch.get_num_threads() / PICTURES_AT_ONCE)
    return (indices[at : at + count] for at in range(0, len(indices), count))


def _stamp(file: Path, look: Look) -> bytes:
    """A digest that changes whenever the file does. It includes the ctime, because programs can set
    the mtime."""
    try:
        status = file.stat()
        ctime_ns = changed_ns(file, status)
    except OSError:  # reported when the picture is read
        return _digest(bytes(file))
    # A file that has just changed gets the current time into its stamp. That stamp never matches
    # again, so the file's content is hashed the next time.
    is_recent = abs(time.time() - ctime_ns / 1e9) < SETTLED_S
    times = status.st_mtime_ns, ctime_ns, (time.time_ns() if is_recent else 0)
    return _digest(
        json.dumps([str(file), status.st_size, *times, look.white, *look.window]).encode()
    )


def _key(file: Path, look: Look) -> bytes:
    """Return a digest of the file's content, and of the settings that map its pixel values to
    brightness (`white` and `window`). For an unreadable file, the path replaces the content.
    """
    try:
        with file.open("rb") as opened:
            content = hashlib.file_digest(opened, "sha256").digest()
    except OSError:
        content = bytes(file)
    return _digest(
        content + " ".join(repr(float(number)) for number in (look.white, *look.window)).encode()
    )


def with_pixel_hashes(
    files: Sequence[Path], look: Look, side: int = 0
) -> Iterator[tuple[Any, bytes] | PictureDamaged]:
    """Decode each picture for a base whose input is `side` pixels wide, and hash its pixels."""
    # The side to which decoding may shrink a large JPEG; 0 in versions that never shrink.
    default_side = least_side(look.preparation)
    for file, picture in zip(files, look.each_seen(files, side), strict=True):
        if isinstance(picture, PictureDamaged):
            yield picture
            continue
        # The hash must not depend on the base, so it is always taken at `default_side`. If the base
        # needs more, and the picture is large enough to be halved, that takes a second decoding.
        may_be_smaller = 0 < default_side < side and min(picture.size) >= 2 * default_side
        (at_default_side,) = look.each_seen([file]) if may_be_smaller else [picture]
        if isinstance(at_default_side, PictureDamaged):
            yield at_default_side
        else:
            yield picture, pixel_hash_of(at_default_side)


def pixel_hash_of(picture: Any) -> bytes:
    """Return the pixel hash, which is equal for Pillow images that look the same."""
    from PIL import Image

    small = picture.resize(PIXEL_HASH_SIZE, Image.Resampling.BOX, reducing_gap=2.0).convert("RGB")
    return _digest(small.tobytes())[:PIXEL_HASH_BYTES]


def _digest(content: bytes) -> bytes:
    return hashlib.sha256(content).digest()[:20]
