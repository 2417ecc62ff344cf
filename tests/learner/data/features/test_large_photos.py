"""Version 5 of the preparation decodes large JPEG files smaller, and threads share the work."""

import threading

import numpy
import pytest
from PIL import Image

from gossipd.inputs import pictures
from learner.data.disk.folders import Look
from learner.data.features.frozen import Frozen, with_pixel_hashes
from learner.lab.run import torch_threads
from tests import tiny_bases
from tests.counted_bases import counted


@pytest.fixture(scope="module")
def photo(tmp_path_factory):
    file = tmp_path_factory.mktemp("photos") / "a.jpg"
    colours = numpy.random.default_rng(0).integers(0, 256, (9, 9, 3), numpy.uint8)
    (exif := Image.Exif())[pictures.ORIENTATION] = 6
    Image.fromarray(colours).resize((1200, 1040)).save(file, exif=exif)
    return file


@pytest.mark.parametrize(
    ("version", "needed", "size"),
    [(4, 224, (1040, 1200)), (5, 32, (260, 300)), (5, 518, (520, 600)), (5, 521, (1040, 1200))],
)
def test_a_photo_keeps_the_pixels_that_its_base_takes(photo, version, needed, size):
    look = Look(0, preparation=version)
    ((picture, mark),), ((_, usual),) = (
        with_pixel_hashes([photo], look, needed),
        with_pixel_hashes([photo], look),
    )
    assert (picture.size, mark) == (size, usual)


def test_version_4_has_the_pixels_of_the_full_size_and_version_5_nearly(photo):
    with Image.open(photo) as image:
        full = pictures.pixels(image, size=32)
    assert (pictures.pixels(photo, size=32, preparation=4) == full).all()
    assert 0 < abs(pictures.pixels(photo, size=32, preparation=5) - full.astype(int)).mean() < 1


def test_stored_features_of_one_version_are_not_taken_for_the_other(photo, tmp_path):
    base, computed = tiny_bases.files_only(tmp_path / "base"), []
    with counted() as encoder:
        for version in (4, 4, 5, 5):
            frozen = Frozen(base, lambda: encoder, tmp_path / "kept", "a", lambda *_: None)
            frozen.pictures([photo], Look(0, preparation=version))
            computed.append(encoder.since())
    assert computed == [1, 0, 1, 0]


def test_the_owners_threads_read_at_once_and_keep_the_order(photo, tmp_path, monkeypatch):
    both, shown = threading.Barrier(2, timeout=60), pictures._shown
    monkeypatch.setattr(pictures, "_shown", lambda *given: (both.wait(), shown(*given))[1])
    Image.new("L", (3, 2)).save(small := tmp_path / "b.png")
    with torch_threads(2):
        first, second, third = Look(0, preparation=5).each_seen([photo, small, tmp_path / "none"])
    assert (first.size, second.size, type(third)) == ((260, 300), (3, 2), pictures.PictureDamaged)
