"""Tiny bases with random weights, which tests make themselves: nothing is downloaded.

`files_only` needs only the standard library and cannot be run. The others skip the test if their
library is missing, and cost seconds for its import.
"""

import json
import random
import string
from pathlib import Path

import pytest

from gossipd.bases import libraries
from gossipd.bases.pin import Base
from gossipd.bases.pinning import described

WIDTH = 16  # of all but `of_timm`
TIMM_WIDTH = 96


def library(name):
    if not libraries.is_installed(name):
        pytest.skip(f"{name} is not installed")
    return libraries.imported(name)


def files_only(folder: Path, *, kind="pictures", size=1000, seed=0) -> Base:
    """Files that can be pinned, kept and sent; the weights are `size` random bytes."""
    folder.mkdir(parents=True, exist_ok=True)
    config = {"architecture": "resnet18"} if kind == "pictures" else {"model_type": "bert"}
    (folder / "config.json").write_text(json.dumps(config))
    (folder / "model.safetensors").write_bytes(random.Random(seed).randbytes(size))
    if kind == "texts":
        (folder / "vocab.txt").write_text("a\nb\n")
    return described(folder, width=WIDTH, licence="mit")


def of_timm(folder: Path, *, seed=0) -> Base:
    """A ResNet with BatchNorm and a classifier, for pictures of 32 x 32."""
    import safetensors.torch
    import torch

    timm = library("timm")
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(seed)
        network = timm.create_model("test_resnet", num_classes=5, zero_init_last=False)
    look = {"input_size": [3, 32, 32], "mean": [0.4, 0.5, 0.6], "std": [0.2, 0.3, 0.25]}
    config = {"architecture": "test_resnet", "num_classes": 5, "pretrained_cfg": look}
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "config.json").write_text(json.dumps(config))
    safetensors.torch.save_file(network.state_dict(), folder / "model.safetensors")
    return described(folder, width=TIMM_WIDTH)


def of_vit(folder: Path, *, seed=0) -> Base:
    """A vision transformer with a classifier, for pictures of 16 x 16."""
    transformers = library("transformers")
    config = transformers.ViTConfig(**_SIZES, image_size=16, patch_size=8)
    _save(transformers.ViTForImageClassification, config, folder, seed)
    transformers.ViTImageProcessor(size={"height": 16, "width": 16}).save_pretrained(folder)
    return described(folder, width=WIDTH)


def of_bert(folder: Path, *, seed=0, words=(), **saving) -> Base:
    """A BERT with a classifier, which reads 32 tokens: `words`, and else letters and digits."""
    transformers = library("transformers")
    signs = string.ascii_lowercase + string.digits
    tokens = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", *signs, *(f"##{s}" for s in signs)]
    tokens = [*dict.fromkeys([*tokens, *words])]
    config = transformers.BertConfig(**_SIZES, vocab_size=len(tokens), max_position_embeddings=32)
    _save(transformers.BertForSequenceClassification, config, folder, seed, **saving)
    (folder / "vocab.txt").write_text("\n".join(tokens) + "\n")
    return described(folder, width=WIDTH)


_SIZES = {
    "hidden_size": WIDTH,
    "num_hidden_layers": 1,
    "num_attention_heads": 2,
    "intermediate_size": 32,
    "initializer_range": 0.2,
}


def _save(maker, config, folder, seed, **saving):
    import torch

    from gossipd.bases.bodies import quietly

    with torch.random.fork_rng(devices=[]), quietly("transformers"):
        torch.manual_seed(seed)
        maker(config).save_pretrained(folder, **saving)


def model_table(base: Base, /, **settings):
    """The [model] of a job on this base."""
    head = {"name": "linear", "trained": "head"}
    return {**head, "base": base.name, "pinned": base.as_table(), **settings}


@pytest.fixture(autouse=True)
def own_caches(tmp_path_factory, monkeypatch):
    """For modules that import it: each test has no bases, and an empty data directory and hub's
    cache."""
    folder = tmp_path_factory.mktemp("caches")
    for variable in ("XDG_CACHE_HOME", "XDG_DATA_HOME", "HF_HUB_CACHE"):
        monkeypatch.setenv(variable, str(folder / variable))
