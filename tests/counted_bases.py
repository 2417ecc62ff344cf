"""A stand-in for the encoders of bases, which needs no library and counts its records."""

import zlib
from contextlib import contextmanager
from unittest import mock

import numpy
import torch
from PIL import Image

from gossipd.bases.bodies import LENGTH
from gossipd.bases.encoder import Cut, Encoder
from learner.data.features import frozen
from learner.job.reading import job_from_table
from tests import tiny_bases


class Counted:
    """Features are a picture's pixels at 4 x 4, or the sum of a random vector for each word."""

    kind, width, side = "pictures", tiny_bases.WIDTH, 4

    def __init__(self):
        self.loads, self.records, self.body = 0, 0, torch.nn.Identity()

    def load(self, folder, prefix=""):
        self.loads += 1
        return self

    def prepared_by(self, preparation):
        return self

    def cut(self, texts, length=None):
        return Cut(limit=0, texts=0, share=0.0)

    def features(self, records):
        rows = [of_text(one) if isinstance(one, str) else of_picture(one) for one in records]
        self.records += len(rows)
        return torch.stack(rows) if rows else torch.empty(0, tiny_bases.WIDTH)

    def since(self):
        """The records since the last call."""
        count, self.records = self.records, 0
        return count


@contextmanager
def counted():
    """Every base is a `Counted`, and files that were just written count as settled."""
    encoder = Counted()
    with mock.patch.object(Encoder, "of", encoder.load), mock.patch.object(frozen, "SETTLED_S", 0):
        yield encoder


def of_picture(picture):
    return _of_equal_length(numpy.asarray(picture.convert("L").resize((4, 4))).ravel() - 128.0)


def of_text(text):
    seeds = [zlib.crc32(word.encode()) for word in text.split()]
    return _of_equal_length(
        sum(numpy.random.default_rng(seed).normal(size=tiny_bases.WIDTH) for seed in seeds)
    )


def _of_equal_length(row):
    return torch.tensor(LENGTH * row / numpy.linalg.norm(row), dtype=torch.float32)


def save_pictures(folder, numbers):
    """Different pictures of the classes dark and light, by their numbers. Returns the source."""
    for number in numbers:
        name, low = (("dark", 0), ("light", 96))[number % 2]
        (folder / name).mkdir(parents=True, exist_ok=True)
        pixels = numpy.random.default_rng(number).integers(low, low + 160, (8, 8), numpy.uint8)
        Image.fromarray(pixels).save(folder / name / f"{number}.png")
    return f"folder:{folder}"


def job_on(base, model=None, data=None, **tables):
    """A job with a head on the base, for each peer's own data."""
    table = {
        "model": tiny_bases.model_table(base, **(model or {})),
        "data": {"source": "own", "preparation": 3, **(data or {})},
        "partition": {"kind": "none"},
    }
    return job_from_table(table | tables, source="the job", is_posted=True)
