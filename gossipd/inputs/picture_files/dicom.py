"""Reads a DICOM file of one frame with pydicom, as a viewer shows it (DICOM PS3.3, C.11).

A grey pixel passes through two stages, each with a lookup table (LUT) or a formula:

    stored value -> (modality LUT, or slope and intercept) -> measured value
    measured value -> (the file's first VOI LUT, or window) -> brightness from 0 to 1

A CT's measured values are Hounsfield units (HU). VOI means "values of interest", and a window is
the range of values that is shown from black to white.

Rules kept here:
- if the file has no window, a CT is shown from -1000 to 1000 HU, and 8-bit values stay as they are.
  Other pictures are shown from 0 to the job's `white`, or without that setting from their lowest to
  their highest value;
- the job's `window` replaces the windows of all CT files, because these differ between hospitals
  and protocols;
- nothing from a header, which has patient data, reaches a message or a log. pydicom quotes values
  that it finds wrong, so its warnings and the texts of its errors are dropped;
- the size is checked before the pixels are read.
"""

from __future__ import annotations

import logging
import warnings
import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy

from gossipd.inputs.picture_files.colours import STRIP_PIXELS
from gossipd.inputs.picture_files.formats import (
    INSTALL_OR_CONVERT,
    LIMIT,
    MAX_PIXELS,
    PREAMBLE_BYTES,
    SEVERAL,
    PictureDamaged,
    PictureRefused,
    check_size,
)
from gossipd.messages import Message, Remedy

if TYPE_CHECKING:
    from PIL.Image import Image

Values = numpy.ndarray[tuple[int, ...], numpy.dtype[Any]]
MAX_BYTES = 4 * MAX_PIXELS  # the limit for the pixel data, and for a whole inflated file
LARGE_BYTES = 1 << 18  # larger header values are read only when they are needed
# Values of the header's PhotometricInterpretation. In MONOCHROME1, the lowest value is white.
GREY = ("MONOCHROME1", "MONOCHROME2")
PALETTE = "PALETTE COLOR"
COLOUR = ("RGB", "YBR_FULL", "YBR_FULL_422", "YBR_ICT", "YBR_RCT", PALETTE)  # YBR is YCbCr
AIR_HU = -1000.0
BONE_HU = 1000.0
# (centre, width) of the window from air to bone.
WIDE_WINDOW = ((AIR_HU + BONE_HU) / 2, BONE_HU - AIR_HU)
MAX_HU = 1 << 16  # a window with larger numbers is taken to be damaged

NO_PICTURE = "DICOM without a picture, such as a DICOMDIR or a report; nothing to do"
NO_DECODER = Message(
    "compressed DICOM needs a decoder",
    Remedy("pip install pylibjpeg pylibjpeg-libjpeg pylibjpeg-openjpeg", page=INSTALL_OR_CONVERT),
)
UNKNOWN_FORM = "DICOM with an unusual compression or colour space; export it uncompressed or as PNG"

# Whether this module is calling pydicom. Only then are pydicom's log lines dropped.
_IS_READING = ContextVar("is_reading_dicom", default=False)


@dataclass(frozen=True, slots=True)
class Ids:
    """The ids of the patient and of the examination; '' if the file has none."""

    patient: str = field(repr=False)
    study: str = field(repr=False)


def ids_of(file: Path) -> Ids:
    """Read the ids from the header. Raises PictureRefused if the header shows that the file cannot
    be used, and PictureDamaged."""
    with _quietly("its DICOM header is damaged"):
        header = _read(file, with_pixels=False)
        _checked_plugin(header)  # only for its checks
        return Ids(*(str(header.get(name) or "") for name in ("PatientID", "StudyInstanceUID")))


def ct_window(file: Path) -> tuple[float, float] | None:
    """The centre and width in HU of a CT's own window, or WIDE_WINDOW if it has no usable one.
    Returns None for other pictures. Raises PictureDamaged.
    """
    with _quietly("its DICOM header is damaged"):
        header = _read(file, with_pixels=False)
        if not _is_ct(header):
            return None
        voi_settings = _header_part(header, "FrameVOILUTSequence")
        centre = _first_number(voi_settings, "WindowCenter")
        width = _first_number(voi_settings, "WindowWidth") or 0.0
        is_sound = centre is not None and abs(centre) < MAX_HU and 1 <= width < MAX_HU
        return (centre or 0.0, width) if is_sound else WIDE_WINDOW


def _is_ct(data: Any) -> bool:
    """Whether the file is a CT whose values can be converted to Hounsfield units."""
    modality_settings = _header_part(data, "PixelValueTransformationSequence")
    return data.get("Modality") == "CT" and "RescaleIntercept" in modality_settings


def picture(file: Path, white: float, window: Sequence[float] = ()) -> Image:
    """Read a file as a Pillow image of 8 bits, in mode L (grey) or RGB.

    The job's `white` may be 0, and its `window`, (centre, width), may be empty. Raises
    PictureRefused, PictureDamaged.
    """
    from PIL import Image
    from pydicom.pixels import apply_color_lut, pixel_array

    with _quietly("it is a DICOM file that is damaged or cut off"):
        data = _read(file, with_pixels=True)
        plugin = _checked_plugin(data)
        if file.stat().st_size > MAX_BYTES:
            raise PictureDamaged(f"it is too large; {LIMIT}")
        # Of compressed data, decode only the first frame, however many frames the data hold.
        frame_index = 0 if data.file_meta.TransferSyntaxUID.is_compressed else None
        stored = pixel_array(data, index=frame_index, decoding_plugin=plugin)  # YBR becomes RGB
        kind = data.PhotometricInterpretation
        # One frame is [rows, columns], or [rows, columns, 3] in colour. Further frames add an axis.
        if stored.ndim != (2 if kind in (*GREY, PALETTE) else 3):
            raise PictureDamaged("it has more pixels than its DICOM header says")

        def from_palette(part: Values) -> Values:
            colours: Values = apply_color_lut(part, data)[..., :3]
            # The descriptor's third number is the number of bits in each entry of the palette.
            return colours / float(2 ** data.RedPaletteColorLookupTableDescriptor[2] - 1)

        if kind in GREY:
            return Image.fromarray(_in_8_bits(stored, _brightness(data, stored, white, window)))
        if kind == PALETTE:
            return Image.fromarray(_in_8_bits(stored, from_palette))
        return Image.fromarray(_in_8_bits(stored, lambda part: part / (2**data.BitsStored - 1)))


@contextmanager
def _quietly(damage: str) -> Iterator[None]:
    """Within this block, hide pydicom's warnings and log lines, and replace its errors by
    PictureDamaged with the text `damage`.
    """
    warnings.filterwarnings("ignore", module=r"pydicom\b")
    logging.getLogger("pydicom").addFilter(_is_of_another_reader)
    before = _IS_READING.set(True)
    try:
        yield
    except PictureDamaged:
        raise
    except OSError as error:
        raise PictureDamaged(error.strerror or damage) from None
    except Exception:  # pydicom and its decoders raise errors of a dozen types
        raise PictureDamaged(damage) from None
    finally:
        _IS_READING.reset(before)


def _is_of_another_reader(record: logging.LogRecord) -> bool:
    """A logging filter that keeps pydicom's lines unless this module has caused them."""
    return not _IS_READING.get()


def _read(file: Path, *, with_pixels: bool) -> Any:
    """Parse a file into pydicom's Dataset, which this module calls `data` or `header`. The file may
    lack the standard preamble, or its *transfer syntax*, which names its encoding and compression.
    """
    from pydicom import dcmread, uid

    _check_inflated_size(file)
    data = dcmread(file, defer_size=LARGE_BYTES, stop_before_pixels=not with_pixels, force=True)
    # The decoders need a transfer syntax, so fill in the encoding that pydicom has guessed.
    if not data.file_meta.get("TransferSyntaxUID"):
        is_implicit, is_little_endian = data.original_encoding
        explicit = uid.ExplicitVRLittleEndian if is_little_endian else uid.ExplicitVRBigEndian
        data.file_meta.TransferSyntaxUID = uid.ImplicitVRLittleEndian if is_implicit else explicit
    return data


def _check_inflated_size(file: Path) -> None:
    """Raise PictureDamaged if a deflated file would inflate beyond MAX_BYTES. pydicom inflates the
    whole file, even to read only the header.
    """
    from pydicom import uid
    from pydicom.filereader import read_dataset

    with file.open("rb") as opened:
        if opened.read(PREAMBLE_BYTES + 4)[PREAMBLE_BYTES:] != b"DICM":
            opened.seek(0)
        # Read only the file's meta information, the tags of group 2. It is never deflated, and
        # always has the same encoding.
        meta = read_dataset(
            opened,
            is_implicit_VR=False,
            is_little_endian=True,
            stop_when=lambda tag, *_: tag >> 16 != 2,
        )
        if meta.get("TransferSyntaxUID") != uid.DeflatedExplicitVRLittleEndian:
            return
        # The negative argument means raw deflate.
        inflater = zlib.decompressobj(-zlib.MAX_WBITS)
        size = 0
        # A piece of 16 kB inflates to at most 17 MB.
        while not inflater.eof and (piece := opened.read(1 << 14)):
            size += len(inflater.decompress(piece))
            if size > MAX_BYTES:
                raise PictureDamaged(f"it is too large; {LIMIT}")


def _checked_plugin(header: Any) -> str:
    """Check that the pixels can be decoded, and return the name of the pydicom plugin to use; ''
    lets pydicom choose. Raises PictureRefused, PictureDamaged.
    """
    from pydicom import uid
    from pydicom.pixels import get_decoder

    if not header.get("Rows") or not header.get("Columns"):
        raise PictureRefused(NO_PICTURE)
    if int(header.get("NumberOfFrames") or 1) > 1:
        raise PictureRefused(SEVERAL)
    check_size(header.Columns, header.Rows)
    if header.Columns * header.Rows * header.SamplesPerPixel * header.BitsAllocated > 8 * MAX_BYTES:
        raise PictureDamaged(f"it is too large; {LIMIT}")
    syntax = header.file_meta.TransferSyntaxUID
    try:
        decoder = get_decoder(syntax)
    except NotImplementedError:
        raise PictureRefused(UNKNOWN_FORM) from None
    if header.PhotometricInterpretation not in (*GREY, *COLOUR):
        raise PictureRefused(UNKNOWN_FORM)
    if not syntax.is_compressed:
        return ""
    # Leave out the plugins that cannot decode more than 8 bits in this form.
    plugins = set(decoder.available_plugins)
    if header.get("BitsStored", 0) > 8 and syntax == uid.JPEGExtended12Bit:
        plugins -= {"pillow", "gdcm"}
    elif header.get("BitsStored", 0) > 8 and header.SamplesPerPixel > 1:
        plugins -= {"pillow"}
    if not plugins:
        raise PictureRefused(NO_DECODER)
    # Prefer Pillow, which every peer has, because JPEG decoders round differently.
    return "pillow" if "pillow" in plugins else ""


def _in_8_bits(stored: Values, brightness: Callable[[Values], Values]) -> Values:
    """Convert stored values to 8 bits. `brightness` maps them to the range from 0 to 1. It computes
    in float64, so it gets strips of rows, which saves memory."""
    rows = max(1, STRIP_PIXELS // stored.shape[1])
    parts = (brightness(stored[top : top + rows]) for top in range(0, len(stored), rows))
    return numpy.concatenate(
        [(numpy.nan_to_num(part).clip(0, 1) * 255).round().astype(numpy.uint8) for part in parts]
    )


def _brightness(
    data: Any, stored: Values, white: float, window: Sequence[float]
) -> Callable[[Values], Values]:
    """Return the function that maps stored grey values to the range from 0 (black) to 1 (white).
    pydicom's own functions are not used: their results have no known range, and wrap around with
    8-bit tables.
    """
    modality_settings = _header_part(data, "PixelValueTransformationSequence")
    voi_settings = _header_part(data, "FrameVOILUTSequence")
    slope = _first_number(modality_settings, "RescaleSlope") or 1.0
    intercept = _first_number(modality_settings, "RescaleIntercept") or 0
    modality_table = _table(data, modality_settings.get("ModalityLUTSequence"))
    voi_table = _table(data, voi_settings.get("VOILUTSequence"))
    centre = _first_number(voi_settings, "WindowCenter")
    width = _first_number(voi_settings, "WindowWidth") or 0.0
    function = voi_settings.get("VOILUTFunction")
    if window and _is_ct(data):
        (centre, width) = window
        voi_table = None
        function = None

    def measured(part: Values) -> Values:
        values = part.astype(numpy.float64)
        return modality_table.look_up(values) if modality_table else values * slope + intercept

    # Choose the measured values `low` and `high` that become black and white without a VOI LUT.
    is_sigmoid = False
    if centre is not None and width > 0:
        low, high = _window_ends(centre, width, function)
        is_sigmoid = function == "SIGMOID"
    elif _is_ct(data):
        low = AIR_HU
        high = BONE_HU
    elif white and data.BitsAllocated > 8:
        low = 0.0
        high = white
    else:
        measured_values = measured(_spanning_values(data, stored))
        low = float(measured_values.min())
        high = float(measured_values.max())
    is_negative = data.PhotometricInterpretation == "MONOCHROME1"
    is_negative = is_negative or data.get("PresentationLUTShape") == "INVERSE"

    def brightness(part: Values) -> Values:
        if voi_table:
            level = voi_table.look_up(measured(part)) / voi_table.highest
        else:
            level = (measured(part) - low) / (high - low or 1.0)
            # This equals DICOM's sigmoid, 1 / (1 + exp(−4 (x − centre) / width)), but cannot
            # overflow.
            level = (1 + numpy.tanh(2 * level - 1)) / 2 if is_sigmoid else level
        return 1 - level if is_negative else level

    return brightness


def _window_ends(centre: float, width: float, function: str | None) -> tuple[float, float]:
    """Return the measured values that a window shows as black and as white. `function` is the
    header's VOILUTFunction: LINEAR (the default), LINEAR_EXACT or SIGMOID.
    """
    low = centre - width / 2
    high = centre + width / 2
    # LINEAR reaches white one unit earlier (C.11.2.1.2.1).
    is_exact = function in ("LINEAR_EXACT", "SIGMOID") or width <= 1
    return low, high if is_exact else high - 1


def _spanning_values(data: Any, stored: Values) -> Values:
    """The stored values that span black to white if the file has no window."""
    if data.BitsAllocated <= 8:
        # With up to 8 bits, use all possible values. PixelRepresentation is 1 for signed values.
        lowest = -(2 ** (data.BitsStored - 1)) if data.PixelRepresentation else 0
        return numpy.arange(lowest, lowest + 2**data.BitsStored)
    # Otherwise use the values that occur, except the padding around a round field of view.
    values = numpy.unique(stored)
    is_used = numpy.isfinite(values)
    if isinstance(padding := data.get("PixelPaddingValue"), int):
        ends = padding, data.get("PixelPaddingRangeLimit", padding)
        is_used &= (values < min(ends)) | (values > max(ends))
    return values[is_used] if is_used.any() else numpy.zeros(1)


@dataclass(frozen=True, slots=True)
class _Table:
    """A lookup table (LUT)."""

    entries: Values  # the output values
    first: int  # the input value that maps to the first entry
    highest: int  # the highest output value that the table's bits allow

    def look_up(self, values: Values) -> Values:
        """Map values through the table. Values outside it get its first or last entry."""
        places = (numpy.nan_to_num(values).round() - self.first).clip(0, len(self.entries) - 1)
        entries: Values = self.entries[places.astype(numpy.intp)]
        return entries


def _table(data: Any, sequence: Any) -> _Table | None:
    """Read the first lookup table of a header's sequence; None if the sequence is empty."""
    if not sequence:
        return None
    (count, first, bits) = sequence[0].LUTDescriptor
    entries = sequence[0].LUTData
    # In DICOM, a count of 0 means 2**16 entries.
    count = count % 2**16 or 2**16
    if isinstance(entries, bytes):
        # Entries normally take two bytes each. If the data are too short for that, they take one.
        words = "<u2" if data.file_meta.TransferSyntaxUID.is_little_endian else ">u2"
        entries = numpy.frombuffer(entries, words if len(entries) >= 2 * count else "u1")
    return _Table(numpy.array(entries, numpy.float64, ndmin=1)[:count], first, 2**bits - 1)


def _header_part(data: Any, name: str) -> Any:
    """Return the part of the header that has the settings of one stage. "Enhanced" DICOM files nest
    them in the sequence `name`, for each frame or for all. Other files have them at the top level.
    """
    for groups in ("PerFrameFunctionalGroupsSequence", "SharedFunctionalGroupsSequence"):
        if (frames := data.get(groups)) and (sequence := frames[0].get(name)):
            return sequence[0]
    return data


def _first_number(part: Any, name: str) -> float | None:
    """The first number of an element, None if it is empty or missing. `VM` counts its values."""
    if name not in part or not part[name].VM:
        return None
    return float(part[name].value[0] if part[name].VM > 1 else part[name].value)
