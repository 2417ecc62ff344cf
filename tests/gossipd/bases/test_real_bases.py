"""Real bases from the hub give the features that their model cards show how to compute."""

import subprocess
import sys

import pytest

from gossipd.bases import libraries

NO_HUB = 77
# In a process of its own, because the hub's client reads its settings only once.
PROGRAM = f"""
import sys, torch
from PIL import Image
from gossipd.bases import encoder, hub, libraries, pinning, storage

PICTURES, TEXTS = "timm/resnet18.a1_in1k", "sentence-transformers/all-MiniLM-L6-v2"
try:
    hub.listing(PICTURES), hub.listing(TEXTS)
except ValueError as error:
    print(error)
    sys.exit({NO_HUB})

def check(name, records, expected):
    base = pinning.pin(name)
    assert (base.licence, base.width) == ("apache-2.0", expected.shape[1]), base
    features = encoder.Encoder.of(storage.find(base)).features(records)
    torch.testing.assert_close(features, 5 * torch.nn.functional.normalize(expected.detach()))

timm, transformers = libraries.imported("timm"), libraries.imported("transformers")
picture = Image.effect_mandelbrot((300, 200), (-2, -1, 1, 1), 50)
network = timm.create_model(f"hf-hub:{{PICTURES}}", pretrained=True, num_classes=0).eval()
prepare = timm.data.create_transform(**timm.data.resolve_model_data_config(network))
check(PICTURES, [picture], network(prepare(picture.convert("RGB"))[None]))

texts, split = ["Where is my card?", "word " * 300], transformers.AutoTokenizer
tokens = split.from_pretrained(TEXTS)(
    texts, padding=True, truncation=True, max_length=256, return_tensors="pt"
)
states = transformers.AutoModel.from_pretrained(TEXTS)(**tokens).last_hidden_state
check(TEXTS, texts, (states * tokens.attention_mask[..., None]).sum(1))
"""


def test_resnet_and_minilm(hub):
    for name in ("timm", "transformers"):
        if not libraries.is_installed(name):
            pytest.skip(f"{name} is not installed")
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=280
    )
    if done.returncode == NO_HUB:
        pytest.skip(f"the real bases cannot be had: {done.stdout.strip()}")
    assert done.returncode == 0, done.stderr
