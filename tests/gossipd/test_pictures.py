import struct
import zlib

import numpy
import pytest
from PIL import Image, ImageCms, TiffImagePlugin

from gossipd.inputs import pictures
from gossipd.inputs.pictures import PictureDamaged, PictureRefused, pixels, seen

# Pillow's own warning, which gossipd turns off only after the filters of its caller.
pytestmark = pytest.mark.filterwarnings("ignore::PIL.Image.DecompressionBombWarning")


def claiming(path, width, height):
    """A file with the header of a picture, and none of its pixels."""
    path.write_bytes(f"P5 {width} {height} 255\n".encode())
    return path


@pytest.mark.parametrize("size", [(13_000, 13_000), (50_000, 50_000), (2, 1_000_001)])
def test_too_many_pixels_are_refused_by_the_header(tmp_path, size):
    with pytest.raises(PictureDamaged, match=r"limit is 160,000,000 pixels.*save a smaller copy"):
        pixels(claiming(tmp_path / "a.pgm", *size), size=8)


def test_the_largest_cameras_are_within_the_limit(tmp_path):
    with pictures.opened(claiming(tmp_path / "a.pgm", 14_204, 10_652)) as image:
        assert image.size == (14_204, 10_652)


@pytest.mark.parametrize("colours", ["rgb", "grey"])
@pytest.mark.parametrize("mode", ["RGB", "RGBA", "CMYK", "L", "LA", "P", "1", "I;16", "F"])
@pytest.mark.parametrize("shape", [(97, 61), (3, 700), (700, 3)])
def test_a_large_picture_gives_the_pixels_of_converting_it_whole(monkeypatch, shape, mode, colours):
    noise = numpy.random.default_rng(1).integers(0, 256, (*shape, 4), numpy.uint8)
    deep = {"I;16": noise[..., 0] * numpy.uint16(251), "F": noise[..., 0] / numpy.float32(255)}

    def read():
        made = Image.fromarray(deep.get(mode, noise))
        return pixels(made.convert(mode), size=16, colours=colours)

    whole = read()
    monkeypatch.setattr(pictures, "LARGE_PIXELS", 10)
    monkeypatch.setattr("gossipd.inputs.picture_files.colours.STRIP_PIXELS", 500)
    assert whole.any()
    assert numpy.array_equal(read(), whole)


def strokes(path, mode, grey):
    """A bar on a transparent ground of the same colour."""
    alpha = Image.new("L", (8, 8))
    alpha.paste(255, (0, 0, 4, 8))
    if mode == "P":
        drawn = alpha.point(lambda value: value // 255).convert("P")
        drawn.putpalette([grey] * 6)
        drawn.save(path, transparency=0)
    else:
        Image.merge("LA", (Image.new("L", (8, 8), grey), alpha)).convert(mode).save(path)
    return path


@pytest.mark.parametrize("grey", [0, 255])
@pytest.mark.parametrize("form", ["RGBA.png", "LA.png", "P.png", "P.gif", "RGBA.tif"])
def test_strokes_on_a_transparent_ground_stay_visible(tmp_path, form, grey):
    file = strokes(tmp_path / form, form.partition(".")[0], grey)
    expected = [grey] * 4 + [255 - grey] * 4
    assert (pixels(file, size=8) == expected).all()
    assert (numpy.asarray(seen(file).convert("L")) == expected).all()
    assert (pixels(file, size=8, preparation=2) == grey).all()
    assert pictures.has_converted_colours(file)


@pytest.mark.parametrize("alpha", [0, 255])
def test_an_unused_alpha_channel_changes_nothing(tmp_path, alpha):
    Image.new("RGBA", (8, 8), (10, 20, 30, alpha)).save(tmp_path / "a.png")
    assert seen(tmp_path / "a.png").getpixel((0, 0)) == (10, 20, 30)
    assert not pictures.has_converted_colours(tmp_path / "a.png")


def test_a_colour_profile_is_applied(tmp_path, monkeypatch):
    srgb = ImageCms.ImageCmsProfile(ImageCms.createProfile("sRGB")).tobytes()
    swapped = srgb.replace(b"rXYZ", b"????").replace(b"bXYZ", b"rXYZ").replace(b"????", b"bXYZ")
    swapped = swapped.replace("sRGB".encode("utf-16-be"), "sBGR".encode("utf-16-be"))
    for name, profile in (("swapped", swapped), ("damaged", srgb[:99])):
        Image.new("RGB", (8, 8), (200, 0, 0)).save(tmp_path / f"{name}.png", icc_profile=profile)
    assert seen(tmp_path / "damaged.png").getpixel((0, 0)) == (200, 0, 0)
    assert pixels(tmp_path / "swapped.png", size=1, preparation=2).ravel().tolist() == [200, 0, 0]
    for large in (pictures.LARGE_PIXELS, 10):
        monkeypatch.setattr(pictures, "LARGE_PIXELS", large)
        assert pixels(tmp_path / "swapped.png", size=1).ravel().tolist() == [0, 0, 200]
        assert seen(tmp_path / "swapped.png").getpixel((7, 7)) == (0, 0, 200)


@pytest.mark.parametrize("suffix", ["jpg", "tif"])
def test_cmyk(tmp_path, suffix):
    Image.new("CMYK", (8, 8), (255, 0, 255, 0)).save(tmp_path / f"a.{suffix}")
    assert seen(tmp_path / f"a.{suffix}").getpixel((0, 0)) == (0, 255, 0)


@pytest.mark.parametrize("suffix", ["tif", "gif", "png", "webp"])
def test_several_pages_are_refused(tmp_path, suffix):
    first, second = (Image.new("L", (8, 8), grey) for grey in (0, 200))
    first.save(file := tmp_path / f"a.{suffix}", save_all=True, append_images=[second])
    with pytest.raises(PictureRefused, match="several pages or frames"):
        seen(file)
    assert pixels(file, size=8, preparation=2).max() == 0
    with Image.open(file) as chosen:
        chosen.seek(1)
        assert pixels(chosen, size=8).min() > 190


def test_a_preview_is_no_page(tmp_path):
    picture, preview = Image.new("RGB", (8, 8), "white"), Image.new("RGB", (2, 2))
    picture.save(tmp_path / "a.jpg", "MPO", save_all=True, append_images=[preview])
    with TiffImagePlugin.AppendingTiffWriter(tmp_path / "a.tif", new=True) as pages:
        picture.save(pages, "TIFF")
        pages.newFrame()
        preview.save(pages, "TIFF", tiffinfo={254: 1})
    assert all(pixels(tmp_path / name, size=8).min() == 255 for name in ("a.jpg", "a.tif"))


def test_16_bit_colour_is_right_or_refused(tmp_path):
    def chunk(data):
        return (len(data) - 4).to_bytes(4) + data + zlib.crc32(data).to_bytes(4)

    row = b"\0" + struct.pack(">3H", 257 * 10, 257 * 100, 65535)
    parts = b"IHDR" + struct.pack(">2I5B", 1, 1, 16, 2, 0, 0, 0), b"IDAT" + zlib.compress(row)
    (file := tmp_path / "a.png").write_bytes(
        b"\x89PNG\r\n\x1a\n" + b"".join(map(chunk, (*parts, b"IEND")))
    )
    assert seen(file).getpixel((0, 0)) == (10, 100, 255)
    with pytest.raises(PictureRefused, match="16-bit colour"):
        seen(file, white=4095)


def test_a_tiff_in_which_0_is_white(tmp_path):
    Image.new("I;16", (2, 2), 257 * 55).save(tmp_path / "a.tif", tiffinfo={262: 0})
    assert seen(tmp_path / "a.tif").getpixel((0, 0)) == 200


@pytest.mark.parametrize("suffix", ["heic", "avif", "webp"])
def test_photos_of_phones_are_turned_once(tmp_path, suffix):
    upright, exif = numpy.zeros((32, 64, 3), numpy.uint8), Image.Exif()
    upright[:, :32], exif[274] = 200, 6
    stored, file = Image.fromarray(numpy.rot90(upright)), tmp_path / f"a.{suffix}"
    if suffix == "heic":
        heif = pytest.importorskip("pillow_heif")
        heif.from_bytes("RGB", stored.size, stored.tobytes()).save(file, exif=exif.tobytes())
    else:
        stored.save(file, exif=exif)
    assert abs(numpy.asarray(seen(file), int) - upright).mean() < 3
