"""With version 4 of the preparation, a base reads the edges of pictures and the ends of texts."""

import json
import re

import pytest
import torch
from PIL import Image

from gossipd.bases import pinning, storage
from gossipd.bases.encoder import Cut, Encoder
from gossipd_study.drafts import unread
from learner.data.account import Account
from learner.data.tables.files.cells import of_texts
from tests import tiny_bases


def cropping_vit(folder):
    """Its processor is saved as transformers 5 saves that of CLIP."""
    tiny_bases.of_vit(folder)
    (folder / "preprocessor_config.json").unlink()
    told = {"image_processor_type": "CLIPImageProcessor", "size": 16, "crop_size": 16}
    (folder / "processor_config.json").write_text(json.dumps({"image_processor": told}))
    return pinning.described(folder, width=tiny_bases.WIDTH)


@pytest.mark.parametrize("make", [tiny_bases.of_timm, cropping_vit])
def test_the_edge_of_a_picture_is_read_or_counted(tmp_path, make):
    storage.find(base := make(tmp_path / "net"), [tmp_path / "net"])
    plain, marked = Image.new("L", (200, 100)), Image.new("L", (200, 100))
    marked.paste(255, (195, 95, 200, 100))
    encoder = Encoder.of(tmp_path / "net")
    assert not torch.equal(*encoder.prepared_by(4).prepare([plain, marked]))
    assert torch.equal(*encoder.prepared_by(3).prepare([plain, marked]))
    plain.save(file := tmp_path / "wide.png")
    unread.add_cropped_edges(account := Account(), [file], base, 3)
    assert 48 <= int(re.search(r"about (\d+) %", account.lines()[1])[1]) <= 63


def test_a_long_text_is_the_mean_of_its_windows(tmp_path):
    tiny_bases.of_bert(tmp_path)
    earlier = Encoder.of(tmp_path, prefix="q ")
    first, second = "a " * 25, "b " * 24 + "c"
    long, short, empty = earlier.prepared_by(4).features([first + second, "d e", ""])
    mean = earlier.features([first, second]).mean(0)
    torch.testing.assert_close(long, 5 * mean / mean.norm())
    torch.testing.assert_close(torch.stack([short, empty]), earlier.features(["d e", ""]))


def test_what_is_beyond_the_limit_is_counted(tmp_path):
    storage.find(base := tiny_bases.of_bert(tmp_path), [tmp_path])
    assert Encoder.of(tmp_path).cut(["a " * 62, "a"]) == Cut(32, 1, 0.5)
    unread.add_cut_texts(
        account := Account(), {"letter": of_texts(["a " * 16382, "b " * 99])}, base
    )
    assert "letter: 1 text is cut after 8,192 tokens, and the last 50 %" in account.lines()[1]
