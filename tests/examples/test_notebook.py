"""The notebook of examples/mnist, run cell by cell with fewer rounds and images."""

import ast
import json
import re
import struct
from pathlib import Path

import pytest
import torch

from learner import imports
from learner.data.dataset import load_job
from learner.job.settings import Job

ROOT = Path(__file__).parents[2]
NOTEBOOK = ROOT / "examples" / "mnist" / "notebook.ipynb"
CELLS = json.loads(NOTEBOOK.read_text())["cells"]
CODE = [cell for cell in CELLS if cell["cell_type"] == "code"]
SOURCES = ["".join(cell["source"]) for cell in CODE]


def test_it_is_committed_without_outputs():
    assert all((cell["outputs"], cell["execution_count"]) == ([], None) for cell in CODE)


def test_it_imports_only_what_the_manual_shows():
    manual = (ROOT / "docs" / "programming" / "laboratory.md").read_text()
    nodes = ast.walk(ast.parse("\n".join(SOURCES)))
    lines = [ast.unparse(node) for node in nodes if isinstance(node, ast.Import | ast.ImportFrom)]
    ours = [line for line in lines if not re.match(r"import (matplotlib|numpy)\b", line)]
    assert ours
    assert [line for line in ours if f"    {line}\n" not in manual] == []


def write_mnist(folder):
    """scikit-learn's digits, enlarged to 28 × 28, in the four files of MNIST."""
    digits = load_job(Job())
    folder.mkdir(parents=True)
    sides = {"train": (digits.x_train, digits.y_train), "t10k": (digits.x_test, digits.y_test)}
    for side, (x, y) in sides.items():
        enlarged = torch.nn.functional.interpolate(x, size=20, mode="bilinear")
        images = torch.nn.functional.pad(255 * enlarged[:, 0], [4] * 4)
        for name, values in (("images-idx3", images), ("labels-idx1", y)):
            head = struct.pack(f">{1 + values.ndim}I", 0x800 + values.ndim, *values.shape)
            (folder / f"{side}-{name}-ubyte").write_bytes(head + values.byte().numpy().tobytes())


def test_it_goes_from_the_split_to_trained_peers_and_plots(tmp_path, monkeypatch):
    pytest.importorskip("matplotlib").use("agg")
    from matplotlib import pyplot

    def download(*arguments, **more):
        pytest.fail("the notebook downloads MNIST although its files are there")

    def show():
        figures.append(figure := pyplot.gcf())
        figure.canvas.draw()
        pyplot.close(figure)

    write_mnist(tmp_path / "datasets" / "MNIST" / "raw")
    monkeypatch.chdir(tmp_path)
    mnist = imports.torchvision().datasets.mnist
    monkeypatch.setattr(mnist, "download_and_extract_archive", download)
    monkeypatch.setattr(pyplot, "show", show)
    figures, names = [], {}
    for number, source in enumerate(SOURCES, 1):
        exec(compile(source, f"code cell {number}", "exec"), names)
        names["ROUNDS"] = 20  # the first cell sets three times as many

    assert names["split"].label_skew > 0.3
    gossip, alone = (names["outcomes"][kind].rounds[-1].accuracy for kind in ("gossip", "local"))
    assert min(gossip) > max(0.85, *alone)
    assert len(names["unreliable"].rounds[-1].peers) == 7
    assert names["unreliable"].accuracy > 0.85
    assert len(figures) == 4
    assert all(axes.has_data() for figure in figures for axes in figure.axes)
