"""Converts a picture file to a network's inputs (`pixels`), or to an image for a base (`seen`).

These versions of the preparation change the conversion:
- version 1 (AS_STORED) takes the pixels as they are stored. Pillow makes every value above 255
  white;
- version 2 (AS_SEEN) rotates a picture as its EXIF data say. If a picture has more than 8 bits, a
  fixed value stands for white, whatever the file's brightest pixel is;
- version 3 (BY_RECORD) adds DICOM, HEIC, colour profiles, and the ground. It refuses files with
  several pages (`gossipd.inputs.picture_files`);
- version 5 (REDUCED) lets the JPEG decoder leave out the detail that resizing would remove.

Several functions take the job's `white` and `window`. The window is the centre and width of the CT
values that are shown, in Hounsfield units; it is empty for the file's own.
"""

from __future__ import annotations

import struct
import warnings
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy

from gossipd.inputs.picture_files import dicom, formats
from gossipd.inputs.picture_files.colours import GREY, Colours, strips
from gossipd.inputs.picture_files.colours import WHITE as WHITE
from gossipd.inputs.picture_files.formats import MAX_PIXELS as MAX_PIXELS
from gossipd.inputs.picture_files.formats import MAX_SIDE as MAX_SIDE
from gossipd.inputs.picture_files.formats import PictureDamaged as PictureDamaged
from gossipd.inputs.picture_files.formats import PictureRefused as PictureRefused
from gossipd.inputs.preparation import AS_SEEN, BY_RECORD, NEWEST, REDUCED
from gossipd.messages import Message

if TYPE_CHECKING:
    from PIL.Image import Image

Pixels = numpy.ndarray[tuple[int, ...], numpy.dtype[numpy.uint8]]
MODES = {"rgb": "RGB", "grey": "L"}  # Pillow's mode for each value of a job's `colours`
ORIENTATION = 0x0112  # the EXIF tag
# A picture with more pixels than this is converted in strips, to save memory.
LARGE_PIXELS = 1 << 24
MIN_SIDE = 256  # a JPEG is never reduced below this; version 5 depends on it, so it must not change
# What Pillow and its plugins raise for damaged files.
DAMAGE = (OSError, ValueError, SyntaxError, EOFError, RuntimeError, TypeError, IndexError, KeyError)


def least_side(preparation: int, needed: int = 0) -> int:
    """Return the smallest side to which a JPEG may be reduced, for a model that takes `needed`
    pixels a side. Before version 5 it is 0, which means no reduction.
    """
    return max(MIN_SIDE, needed) if preparation >= REDUCED else 0


def seen(
    file: Path | str | Any, *, white: float = 0.0, window: Sequence[float] = (), side: int = 0
) -> Image:
    """Return a file, or an opened Pillow image, as a viewer would show it: RGB or L, upright, and
    on a background if it is transparent. Raises PictureDamaged.

    If `side` is not 0, a JPEG file is decoded at a smaller size that keeps at least `side` pixels
    in both directions. Other pictures keep their full size.
    """
    with opened(file, white=white, window=window, side=side) as image:
        return _shown(image, white)


def each_seen(
    files: Sequence[Any], *, threads: int, white: float, window: Sequence[float], side: int
) -> Iterator[Image | PictureDamaged]:
    """Yield the result of `seen` for each file, or the error if the file cannot be read.

    The files are read in batches, one file for each of the `threads`. Nothing is read while the
    caller works. Large pictures are read one at a time, because of their memory.
    """

    def read(file: Any, is_alone: bool = False) -> Image | PictureDamaged | None:
        """Return None if the file has to be read again alone, outside the pool of threads."""
        if not is_alone and not isinstance(file, (str, Path)):
            return None  # an opened image may be given twice, and two threads must not share it
        try:
            with opened(file, white=white, window=window, side=side) as image:
                is_small = image.width * image.height <= LARGE_PIXELS
                return _shown(image, white) if is_alone or is_small else None
        except PictureDamaged as error:
            # Make a new error, because the traceback of the original would keep the pixels in
            # memory.
            return PictureDamaged(Message.of(error))

    with ThreadPoolExecutor(threads) as pool:
        for start in range(0, len(files), threads):
            batch = files[start : start + threads]
            # A single file needs no other thread: None has it read alone, below.
            ready = [*pool.map(read, batch)] if len(batch) > 1 else [None]
            for file in batch:
                picture = ready.pop(0) or read(file, is_alone=True)
                assert picture is not None
                yield picture


def _shown(image: Image, white: float) -> Image:
    """Return an upright copy in the colours that a viewer shows: RGB or L."""
    from PIL import Image

    upright = _upright(image)
    colours = Colours.of(image, white)
    if upright.width * upright.height <= LARGE_PIXELS:
        shown = colours.shown(upright)
        # An unchanged `image` must be copied, because it is closed with its file.
        return shown.copy() if shown is image else shown
    whole = Image.new("L" if upright.mode in GREY else "RGB", upright.size)
    for top, strip in strips(upright):
        whole.paste(colours.shown(strip), (0, top))
    return whole


def pixels(
    file: Path | str | Any,
    *,
    size: int,
    white: float = 0.0,
    colours: str = "rgb",
    preparation: int = NEWEST,
    window: Sequence[float] = (),
) -> Pixels:
    """Convert a file, or an opened Pillow image, to uint8 [channels, size, size], where 255 is
    white. `colours` is "rgb" or "grey". Raises PictureDamaged.
    """
    side = least_side(preparation, size)
    with opened(file, white=white, window=window, preparation=preparation, side=side) as image:
        upright = _upright(image) if preparation >= AS_SEEN else image
        # `Colours.of` finds the picture's colour profile and ground. `Colours(white)` has neither.
        conversion = Colours.of(image, white) if preparation >= BY_RECORD else Colours(white)

        def converted(part: Image) -> Image:
            has_more_than_8_bits = part.mode in WHITE
            if preparation >= BY_RECORD or (preparation >= AS_SEEN and has_more_than_8_bits):
                part = conversion.shown(part)
            if colours == "grey" and part.mode not in ("L", "1"):
                part = part.convert("RGB")  # every other mode, also a palette, goes to grey via RGB
            return part.convert(MODES[colours])

        small = _resized(upright, size, converted, changes_only_mode=conversion.are_as_stored)
    array = numpy.array(small)
    return array[None] if array.ndim == 2 else numpy.ascontiguousarray(array.transpose(2, 0, 1))


def depends_on_preparation(file: Path) -> bool:
    """Whether versions 1 and 2 of the preparation give other pixels for a picture."""
    try:
        with opened(file, preparation=AS_SEEN) as image:
            # WHITE has the modes of more than 8 bits, and the orientation 1 is upright.
            return image.mode in WHITE or image.getexif().get(ORIENTATION, 1) > 1
    except PictureDamaged:
        return False  # `pixels` reports it


def has_converted_colours(file: Path) -> bool:
    """Whether versions 2 and 3 of the preparation give other pixels for a picture."""
    try:
        with opened(file, preparation=AS_SEEN) as image:
            return not Colours.of(image, white=0).are_as_stored
    except PictureDamaged:
        return False


@contextmanager
def opened(
    file: Path | str | Any,
    *,
    white: float = 0.0,
    window: Sequence[float] = (),
    preparation: int = NEWEST,
    side: int = 0,
) -> Iterator[Image]:
    """Open a picture, and check its size before its pixels are read. DICOM is read at once. `file`
    may also be an opened image, and `side` is explained in `seen`.

    Raises PictureDamaged or its subclass PictureRefused. Pillow's errors inside the block are
    converted to PictureDamaged too.
    """
    from PIL import Image

    # Pillow warns from 89 million pixels on, although cameras make such pictures. `check_size`
    # applies gossipd's own limit, which is below the 179 million at which Pillow refuses.
    warnings.filterwarnings("ignore", category=Image.DecompressionBombWarning, append=True)
    try:
        source: Any = file
        if isinstance(file, (str, Path)):
            source = _open(Path(file), white, window, preparation)
        with source as image:
            formats.check_size(*image.size)
            if preparation >= BY_RECORD:
                formats.check_whole(image, white)  # refuses a file that Pillow reads only in part
            if side and image is not file and image.format in ("JPEG", "MPO"):
                # `draft` makes the decoder skip detail. A caller's own image is left as it is. MPO
                # is a JPEG file with further pictures, as cameras write it.
                image.draft(mode=None, size=(side, side))
            yield image
    except Image.DecompressionBombError as error:
        raise PictureDamaged(f"it is too large; {formats.LIMIT}") from error
    except PictureDamaged:
        raise
    except (*DAMAGE, struct.error) as error:
        raise PictureDamaged(Message.of(error)) from error


def _open(file: Path, white: float, window: Sequence[float], preparation: int) -> Image:
    from PIL import UnidentifiedImageError
    from PIL.Image import open as open_image

    if preparation < BY_RECORD:
        try:
            return open_image(file)
        except UnidentifiedImageError:
            if form := formats.format_of(file):
                message = Message(
                    f"{form} is read only with data.preparation = 3",
                    "for this model, save it as PNG",
                    page=f"{form} is not read in this study",
                )
                raise PictureRefused(message) from None
            raise
    formats.check_decoder(form := formats.format_of(file))
    if form == formats.DICOM:
        return dicom.picture(file, white, window)
    if form == formats.HEIC:
        # Use the class directly. Registering the plugin would change Pillow for the whole program.
        from pillow_heif import HeifImageFile

        image: Image = HeifImageFile(file)
        return image
    return open_image(file)


def _upright(image: Image) -> Image:
    from PIL import ImageOps

    image.load()  # Pillow rotates a TIFF while it loads
    return image if image.getexif().get(ORIENTATION, 1) == 1 else ImageOps.exif_transpose(image)


def _resized(
    image: Image, size: int, converted: Callable[[Image], Image], *, changes_only_mode: bool
) -> Image:
    """Apply the function `converted` to the picture, and resize it to a square of `size` pixels.

    A large picture is converted in strips, one channel at a time. That needs one extra byte for
    each pixel instead of up to twelve, and gives the same result. `changes_only_mode` says that
    `converted` applies no colour profile, ground or inversion.
    """
    from PIL import Image

    square = (size, size), Image.Resampling.BILINEAR
    if image.width * image.height <= LARGE_PIXELS:
        return converted(image).resize(*square)
    mode = converted(image.crop((0, 0, 1, 1))).mode
    # If the conversion changes nothing, or only turns grey into RGB, it can follow the resizing.
    if changes_only_mode and image.mode in (mode, "L"):
        return image.resize(*square).convert(mode)
    is_grey = mode == "L" or image.mode in GREY
    channel = Image.new("L", image.size)
    small = []
    for band in range(1 if is_grey else 3):
        for top, strip in strips(image):
            channel.paste(converted(strip).getchannel(band), (0, top))
        small.append(channel.resize(*square))
    return small[0].convert(mode) if is_grey else Image.merge(mode, small)
