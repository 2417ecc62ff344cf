"""No library asks the hub for kernels, also on a GPU. Only the device's name is pretended."""

import json
import os
import socket
import sys
from contextlib import suppress

import pytest
import torch

from gossipd.bases import tuned
from gossipd.bases.bodies import KERNELS_VARIABLE, quietly
from gossipd.bases.encoder import Encoder
from gossipd.bases.pin import LIBRARIES, BaseError
from tests import tiny_bases

MAKERS = {"timm": [tiny_bases.of_timm], "transformers": [tiny_bases.of_vit, tiny_bases.of_bert]}


@pytest.fixture
def asked(monkeypatch):
    """The hosts that were looked for. None is found."""
    tiny_bases.library("transformers")
    pytest.importorskip("kernels")
    from huggingface_hub import constants
    from transformers.integrations import hub_kernels

    hosts = []

    def look_up(host, *_, **__):
        hosts.append(host)
        raise RuntimeError("the test has no network")

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    monkeypatch.setattr(constants, "HF_HUB_OFFLINE", False)
    monkeypatch.delenv(KERNELS_VARIABLE, raising=False)
    monkeypatch.setattr(hub_kernels, "get_device_type", lambda device: "cuda", raising=False)
    monkeypatch.setattr(torch.cuda, "get_device_capability", lambda device=None: (8, 0))
    monkeypatch.setattr(torch.cuda, "current_device", lambda: 0)
    fetch = hub_kernels.get_kernel
    yield hosts
    assert hub_kernels.get_kernel is fetch
    assert KERNELS_VARIABLE not in os.environ


@pytest.mark.parametrize("make", [make for library in LIBRARIES for make in MAKERS[library]])
def test_a_base_is_fine_tuned_without_the_hub(tmp_path, asked, make):
    base = make(tmp_path)
    head = torch.nn.Linear(base.width, 2)
    network = tuned.maker(lambda *_: head, Encoder.of(tmp_path), None)((base.width,), 2)
    for _ in range(2):
        network.train().eval()
    assert asked == []


def test_flash_attention_is_not_taken_from_the_hub(tmp_path, asked):
    tiny_bases.of_bert(tmp_path)
    config = json.loads((file := tmp_path / "config.json").read_text())
    file.write_text(json.dumps(config | {"attn_implementation": "flash_attention_2"}))
    with suppress(BaseError):
        Encoder.of(tmp_path)
    assert asked == []


def test_a_network_that_fetches_its_own_kernel_runs_without_it(tmp_path, asked, monkeypatch):
    tiny_bases.of_bert(tmp_path)
    transformers = tiny_bases.library("transformers")
    sizes = {"hidden_size": 8, "num_attention_heads": 1, "intermediate_size": 8}
    with quietly("transformers"):
        config = transformers.YosoConfig(vocab_size=99, num_hidden_layers=1, **sizes)
        transformers.YosoModel(config).save_pretrained(tmp_path)
    (tmp_path / "tokenizer_config.json").write_text('{"tokenizer_class": "BertTokenizer"}')
    for check in ("is_torch_cuda_available", "is_ninja_available"):
        monkeypatch.setattr(sys.modules[transformers.YosoModel.__module__], check, lambda: True)
    assert Encoder.of(tmp_path).width == 8
    assert asked == []
