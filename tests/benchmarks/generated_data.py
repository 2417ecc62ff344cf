"""Small data in the folders and formats in which the benchmarks expect the real ones."""

import csv
import random

import numpy
from PIL import Image

OWNERS = ("owner0", "owner1", "owner2", "owner3", "test")


def write_mnist(data, count=600):
    """Noise, in which an image's digit is the place of a bright stripe."""
    raw = data / "MNIST" / "raw"
    raw.mkdir(parents=True)
    for part, size in (("train", count), ("t10k", 100)):
        labels = numpy.arange(size) % 10
        pixels = numpy.random.default_rng(size).integers(0, 100, (size, 28, 28), dtype="uint8")
        pixels[numpy.arange(size), 4 + 2 * labels] = 255
        for kind, array in (("images-idx3", pixels), ("labels-idx1", labels.astype("uint8"))):
            head = numpy.array([0x800 + array.ndim, *array.shape], dtype=">i4")
            (raw / f"{part}-{kind}-ubyte").write_bytes(head.tobytes() + array.tobytes())


def write_heart(data, sites=("north", "south")):
    """The tables of hospitals, where the old are ill."""
    draw = random.Random(0)

    def patient():
        age = draw.randint(30, 90)
        return age, draw.randint(150, 300), "yes" if age + draw.gauss(0, 8) > 60 else "no"

    head = ("age", "chol", "disease")
    for site in sites:
        _write_table(data / "heart" / f"{site}.csv", head, [patient() for _ in range(150)])
    tested = [(site, *patient()) for site in sites for _ in range(30)]
    _write_table(data / "heart" / "test.csv", ("site", *head), tested)


def write_questions(data):
    """Texts on two topics, each of which has a word of its own."""
    draw = random.Random(0)
    words = ["why", "is", "my", "the", "not", "here", "how", "can", "get", "new", "please", "help"]
    for owner in OWNERS:
        rows = [
            (" ".join([topic, *draw.choices(words, k=6)]), topic) for topic in ("card", "fee") * 30
        ]
        _write_table(data / "banking-questions" / f"{owner}.csv", ("text", "category"), rows)


def write_photos(data):
    """Dark and bright noise."""
    draw = numpy.random.default_rng(0)
    for owner in OWNERS:
        for name, least in (("glass", 0), ("paper", 128)):
            folder = data / "waste-photos" / owner / name
            folder.mkdir(parents=True)
            for number in range(10):
                pixels = draw.integers(least, least + 128, (32, 32, 3), dtype="uint8")
                Image.fromarray(pixels).save(folder / f"{number}.png")


def _write_table(file, head, rows):
    file.parent.mkdir(parents=True, exist_ok=True)
    with file.open("w", newline="") as out:
        csv.writer(out).writerows([head, *rows])
