"""What ε rests on: without one record, a step's sum before noise moves by the clip at most.

Each kind of input goes the whole way of a peer in the network, from its files to the sum. Each
record gets the same secret numbers with and without the removed one. So whatever else the others
depend on, such as their places or statistics of all records, shows in the sum.
"""

import json
import shutil
import sys
import types
from dataclasses import replace

import numpy
import pytest
import torch
from PIL import Image
from torch import nn

from gossipd.bases.bodies import quietly
from gossipd.bases.pinning import described
from gossipd.bases.storage import find, user_bases_dir
from gossipd.secret_noise import Secret
from learner.data.dataset import load_job
from learner.data.disk import readers
from learner.errors import LearnerError
from learner.job.reading import job_from_table
from learner.job.sections.data import AUGMENTATIONS
from learner.training import per_record
from learner.training.assembly import one_peer_on
from learner.training.objective import Objective
from learner.training.torch_internals import WORDS_OF_STATE, random_state
from tests import tiny_bases
from tests.tiny_bases import own_caches  # noqa: F401

pytestmark = pytest.mark.gate

CLIP, RECORDS = 0.001, 30  # every gradient is longer, so the removed record uses all of the clip
PIXELS = numpy.random.default_rng(1).integers(0, 256, (RECORDS, 16, 16), numpy.uint8)
LABEL = {"kind": "category", "values": ["a", "b"], "predict": True}


def private_job(data, model=None):
    table = {
        "model": model or {"name": "linear"},
        "data": {"source": "own", "preparation": 3, **data},
        "partition": {"kind": "none"},
        "training": {"batch_size": 1000},
        "privacy": {"mechanism": "records", "clip": CLIP},
    }
    return job_from_table(table, source="job")


# Each writes the records with these numbers, and returns their source. All but the table have test
# records of their own: ε does not cover which records are held out.


def table(folder, numbers):
    """Record 0 has an outlier, a rare category and the longest text."""
    rows = [
        f"{'ab'[n % 2]},{n or 1e4},{'xyz'[n % 3] if n else 'rare'},{n if n % 4 else ''},"
        + " ".join(str(n + word) for word in range(1 + n % 3 if n else 12))
        for n in numbers
    ]
    (folder / "t.csv").write_text("\n".join(["label,age,ward,dose,note", *rows]) + "\n")
    return f"csv:{folder / 't.csv'}"


def arrays(folder, numbers, pixels=PIXELS):
    x, y = pixels[numbers], numpy.array(numbers) % 2
    numpy.savez(folder / "a.npz", x=x, y=y, x_test=pixels[-2:, ::-1], y_test=[0, 1])
    return f"npz:{folder / 'a.npz'}"


def pictures(folder, numbers):
    files = {f"train/{'ab'[n % 2]}/{n:02}.png": PIXELS[n] for n in numbers}
    for name, pixels in {**files, "test/a/0.png": PIXELS[-1, ::-1]}.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        Image.fromarray(pixels).save(folder / name)
    return f"folder:{folder}"


@pytest.fixture
def transformed(monkeypatch):
    """A torch Dataset with a random transform."""
    module = types.ModuleType("transformed")
    monkeypatch.setitem(sys.modules, "transformed", module)

    class Noisy(torch.utils.data.Dataset):
        def __init__(self, numbers):
            self._numbers = numbers

        def __len__(self):
            return len(self._numbers)

        def __getitem__(self, index):
            n = self._numbers[index]
            return torch.from_numpy(PIXELS[n]) / 255 + torch.randn(16, 16), n % 2

    def write(folder, numbers):
        module.make = lambda: (Noisy(numbers), Noisy([-1, -2]))
        return "transformed:make"

    return write


class OfRecords:
    """No noise, and random numbers that belong to the training records."""

    def __init__(self, places):
        self._places, self._random = places, numpy.random.default_rng(0)

    def uniform(self, count):
        drawn = torch.from_numpy(self._random.random(WORDS_OF_STATE))
        return drawn[self._places] if count == len(self._places) else drawn[:count]

    def normal(self, count, device):
        return torch.zeros(count, dtype=torch.float64)


def sums(job, data, random, steps=2):
    trainer = one_peer_on(job, data, 0, random=random)
    trainer.use_noise(1.0)
    trainer.begin(1)
    return torch.cat([trainer.mean_gradients(1) for _ in range(steps)]) * job.training.batch_size


def assert_one_record_moves_the_sum_by_the_clip(job, write, tmp_path):
    found = []
    for first in (0, 1):
        (folder := tmp_path / f"from {first}").mkdir()
        data = load_job(job, write(folder, [*range(first, RECORDS)]))
        count = len(data.y_train)
        found.append((count, sums(job, data, OfRecords(torch.arange(first, first + count)))))
    (before, with_it), (after, without) = found
    assert before == after + 1, "record 0 must be trained on; change it"
    assert (with_it - without).norm(dim=1).tolist() == pytest.approx([CLIP, CLIP], rel=1e-3)


@pytest.mark.parametrize("model", ["linear", "mlp", "table"])
def test_tables_with_numbers_categories_gaps_and_texts(tmp_path, model):
    columns = {
        "label": LABEL,
        "age": {"kind": "number", "typical": 15, "spread": 9},
        "ward": {"kind": "category", "values": ["x", "y"], "buckets": 4},
        "dose": {"kind": "number", "typical": 15, "spread": 9, "flag": True},
        "note": {"kind": "text", "buckets": 128},
    }
    job = private_job({"columns": columns}, {"name": model})
    assert_one_record_moves_the_sum_by_the_clip(job, table, tmp_path)


@pytest.mark.parametrize("augment", [(), *zip(AUGMENTATIONS), AUGMENTATIONS], ids="+".join)
@pytest.mark.parametrize("write", [arrays, pictures])
def test_arrays_and_pictures_with_every_augmentation(tmp_path, write, augment):
    job = private_job({"augment": [*augment], "image_size": 16})
    assert_one_record_moves_the_sum_by_the_clip(job, write, tmp_path)


def test_pictures_that_stay_on_disk(tmp_path, monkeypatch):
    monkeypatch.setattr(readers, "IN_MEMORY_BYTES", 0)
    job = private_job({"augment": ["shift"], "image_size": 16}, {"name": "convnet"})
    assert_one_record_moves_the_sum_by_the_clip(job, pictures, tmp_path)


def test_a_dataset_with_random_transforms_of_its_own(tmp_path, transformed):
    assert_one_record_moves_the_sum_by_the_clip(private_job({}), transformed, tmp_path)


def convbert(folder):
    """Its convolutions also read the padding of a text. It has no dropout: see below for that."""
    tiny_bases.of_bert(folder)
    transformers = tiny_bases.library("transformers")
    sizes = json.loads((folder / "config.json").read_text())
    sizes = {key: sizes[key] for key in sizes if key.endswith(("_size", "_heads", "_layers"))}
    config = transformers.ConvBertConfig(
        **sizes,
        embedding_size=tiny_bases.WIDTH,
        initializer_range=0.5,
        hidden_dropout_prob=0.0,
        attention_probs_dropout_prob=0.0,
    )
    with torch.random.fork_rng(devices=[]), quietly("transformers"):
        torch.manual_seed(0)
        transformers.ConvBertModel(config).save_pretrained(folder)
    return described(folder, width=tiny_bases.WIDTH)


@pytest.mark.parametrize("trained", ["head", "adapters", "all"])
@pytest.mark.parametrize(("make", "write"), [(tiny_bases.of_timm, pictures), (convbert, table)])
def test_bases_that_are_frozen_or_fine_tuned(tmp_path, make, write, trained):
    base = make(tmp_path / "base")
    find(base, [tmp_path / "base"])
    data = {"augment": [*AUGMENTATIONS] * (trained != "head")}
    if write is table:
        data = {"columns": {"label": LABEL, "note": {"kind": "text", "buckets": base.width}}}
    job = private_job(data, tiny_bases.model_table(base, trained=trained))

    def after_another_job(folder, numbers):
        """The cache has only the features that a job without privacy has computed of them."""
        shutil.rmtree(user_bases_dir().with_name("features"), ignore_errors=True)
        source = write(folder, numbers)
        load_job(replace(job, privacy=type(job.privacy)()), source)
        return source

    assert_one_record_moves_the_sum_by_the_clip(job, after_another_job, tmp_path)


@pytest.mark.parametrize(("highest", "outlier"), [(255, 256), (255, 0.5), (255, -1), (15, 16)])
def test_no_image_decides_alone_how_the_others_are_scaled(tmp_path, highest, outlier):
    pixels, job = PIXELS.clip(max=highest).astype(numpy.float32), private_job({})
    pixels[0, 0, 0] = outlier
    load_job(job, arrays(tmp_path, [*range(1, RECORDS)], pixels))
    source = arrays(tmp_path, [*range(RECORDS)], pixels)
    with pytest.raises(LearnerError, match="image 0 alone decides"):
        load_job(job, source)
    load_job(replace(job, privacy=type(job.privacy)()), source)


def test_each_step_changes_the_pictures_anew(tmp_path):
    job = private_job({"augment": ["brightness"]})
    job = replace(job, privacy=replace(job.privacy, clip=100.0))
    data = load_job(job, arrays(tmp_path, [*range(RECORDS)]))
    first, second = sums(job, data, OfRecords(torch.arange(len(data.y_train))))
    assert not torch.equal(first, second)


def test_dropout_masks_are_not_repeated_from_a_checkpoint(tmp_path, monkeypatch):
    """They go by a record's place, which is harmless only while they are secret and new."""
    model = nn.Sequential(nn.Flatten(), nn.Dropout(), nn.Linear(256, 2))
    monkeypatch.setattr("learner.training.assembly.model_for", lambda *_: model)
    job = private_job({})
    data = load_job(job, arrays(tmp_path, [*range(RECORDS)]))
    trainer = one_peer_on(job, data, 0, random=Secret())
    compute, saved, found = trainer.compute, trainer.compute.state(), []
    for _ in range(2):
        compute.restore(saved)
        found.append(compute.clipped_sums(trainer.x, [torch.arange(5)], CLIP)[0])
    assert not torch.equal(*found)


def test_all_secret_words_are_the_state_of_torchs_generator():
    words = numpy.random.default_rng(0).integers(2**32, size=WORDS_OF_STATE)
    generator, twister = torch.Generator(), numpy.random.MT19937()
    generator.set_state(random_state(torch.from_numpy(words / 2**32)))
    twister.state = {"bit_generator": "MT19937", "state": {"key": words, "pos": WORDS_OF_STATE}}
    drawn = torch.randint(2**16, (700,), generator=generator)
    assert drawn.tolist() == (twister.random_raw(700) % 2**16).tolist()


def test_a_layer_keeps_no_statistics_from_one_record_for_the_next():
    class Centred(nn.Linear):
        def forward(self, x):
            outputs = super().forward(x - self.mean)
            self.mean.lerp_(x[0], 0.5)
            return outputs

    model = Centred(16, 2)
    model.register_buffer("mean", torch.zeros(16))
    x, y = torch.from_numpy(PIXELS[:, 0]) / 255, torch.arange(RECORDS) % 2
    whole, rest = (per_record.one_by_one(model, Objective(), x[n:], y[n:], CLIP)[0] for n in (0, 1))
    moved = torch.cat([(whole[name] - rest[name]).flatten() for name in whole])
    assert float(moved.norm()) == pytest.approx(CLIP, rel=1e-3)
