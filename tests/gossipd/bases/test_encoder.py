"""The features of tiny bases equal those that each library's own usage gives."""

import json

import numpy
import pytest
import safetensors.torch
import torch
from PIL import Image

from gossipd.bases.bodies import LENGTH
from gossipd.bases.encoder import Encoder
from gossipd.bases.pin import BaseError
from gossipd.bases.pinning import pin
from gossipd.bases.storage import find
from tests import tiny_bases
from tests.gossipd.bases.test_contents import written

TEXTS = ["a cat", "", "x " * 100, "two dogs and 1 cat"]
NOISE = numpy.random.default_rng(0).integers(256, size=(10, 40, 60, 3), dtype=numpy.uint8)
PICTURES = [*map(Image.fromarray, NOISE), Image.fromarray(NOISE[0]).convert("L")]
COLOURED = [picture.convert("RGB") for picture in PICTURES]


def assert_same(features, expected):
    expected = LENGTH * torch.nn.functional.normalize(expected.detach())
    torch.testing.assert_close(features, expected, atol=1e-4, rtol=0)


def states_of(folder, text):
    """[tokens, width] of one text, without padding."""
    transformers = tiny_bases.library("transformers")
    split = transformers.AutoTokenizer.from_pretrained(folder)
    tokens = split(text, truncation=True, max_length=32, return_tensors="pt")
    return transformers.AutoModel.from_pretrained(folder).float()(**tokens).last_hidden_state[0]


def change_config(folder, **changes):
    config = json.loads((folder / "config.json").read_text())
    (folder / "config.json").write_text(json.dumps(config | changes))


@pytest.mark.parametrize("name", ["test_resnet", "test_vit", "repvit_m0_9"])
def test_pictures_by_timm(tmp_path, name):
    timm = tiny_bases.library("timm")
    network = timm.create_model(name).eval()
    timm.models.save_for_hf(network, tmp_path, safe_serialization=True)
    prepare = timm.data.create_transform(**timm.data.resolve_model_data_config(network))
    network.reset_classifier(0)
    expected = network.eval()(torch.stack([prepare(one) for one in COLOURED[-2:]]))
    assert_same(Encoder.of(tmp_path).features(PICTURES[-2:]), expected)


def test_pictures_by_transformers_without_the_classifier(tmp_path, capfd):
    tiny_bases.of_vit(tmp_path)
    capfd.readouterr()  # what the libraries print at their first import
    random = torch.get_rng_state()
    encoder = Encoder.of(tmp_path)
    assert torch.equal(torch.get_rng_state(), random)
    assert capfd.readouterr().err == ""
    transformers = tiny_bases.library("transformers")
    prepared = transformers.AutoImageProcessor.from_pretrained(tmp_path)(
        COLOURED, return_tensors="pt"
    )
    network = transformers.ViTForImageClassification.from_pretrained(tmp_path).vit
    assert_same(encoder.features(iter(PICTURES)), network(**prepared).last_hidden_state[:, 0])
    assert encoder.features([]).shape == (0, tiny_bases.WIDTH)


def test_texts_of_a_sharded_base_in_half_precision_with_a_prefix(tmp_path):
    folder = tmp_path / "e5-small"
    tiny_bases.of_bert(folder, max_shard_size="4KB")
    shards = [*folder.glob("model-*.safetensors")]
    for shard in shards:
        halves = {name: t.half() for name, t in safetensors.torch.load_file(shard).items()}
        safetensors.torch.save_file(halves, shard, {"format": "pt"})
    base = pin(str(folder))
    assert (len(shards) > 1, base.width, base.prefix) == (True, tiny_bases.WIDTH, "query: ")
    expected = torch.stack([states_of(folder, f"query: {text}").mean(0) for text in TEXTS])
    assert_same(Encoder.of(find(base)).features(TEXTS), expected)


@pytest.mark.parametrize(
    ("told", "pooled"),
    [
        ({"pooling_mode_cls_token": True}, lambda states: states[0]),
        ({"pooling_mode_max_tokens": True}, lambda states: states.amax(0)),
        ({"pooling_mode": "lasttoken"}, lambda states: states[-1]),
    ],
)
def test_the_steps_of_sentence_transformers(tmp_path, told, pooled):
    tiny_bases.of_bert(tmp_path)
    paths = {"Transformer": "", "Pooling": "1_Pooling", "Dense": "2_Dense", "Normalize": "3_N"}
    steps = [{"type": f"sentence_transformers.models.{k}", "path": v} for k, v in paths.items()]
    dense = {"activation_function": "torch.nn.modules.activation.Tanh"}
    files = {"modules.json": steps, "1_Pooling/config.json": told, "2_Dense/config.json": dense}
    written(tmp_path, files)
    weight = torch.linspace(-1, 1, 3 * tiny_bases.WIDTH).reshape(3, -1)
    safetensors.torch.save_file({"linear.weight": weight}, tmp_path / "2_Dense/model.safetensors")
    expected = torch.stack([(weight @ pooled(states_of(tmp_path, text))).tanh() for text in TEXTS])
    assert_same(Encoder.of(tmp_path).features(TEXTS), expected)


@pytest.mark.parametrize(
    ("make", "change", "reason"),
    [
        (tiny_bases.of_bert, {"num_hidden_layers": 2}, "would stay random, such as .*layer.1"),
        (tiny_bases.of_bert, {"intermediate_size": 8}, "would stay random"),
        (tiny_bases.of_bert, {"num_hidden_layers": 0}, "has no place for"),
        (tiny_bases.of_bert, {"model_type": "future"}, "pip install -U transformers"),
        (tiny_bases.of_timm, {"architecture": "test_vit"}, "would stay random"),
        (tiny_bases.of_timm, {"architecture": "hf-hub:timm/test_resnet"}, "timm .* has no"),
    ],
)
def test_weights_that_do_not_all_load_are_refused(tmp_path, make, change, reason):
    make(tmp_path)
    change_config(tmp_path, **change)
    with pytest.raises(BaseError, match=reason):
        pin(str(tmp_path))


def test_a_thin_strip_is_not_enlarged_as_a_whole(tmp_path):
    tiny_bases.of_timm(tmp_path)
    encoder, strips = Encoder.of(tmp_path), [Image.new("L", (n, 1), 90) for n in (1_000_000, 2)]
    torch.testing.assert_close(*encoder.prepare(strips))
