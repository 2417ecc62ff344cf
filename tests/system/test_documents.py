"""README.md and docs/*.md as their readers meet them: what they show can be done."""

import itertools
import re
import shlex
import shutil
import subprocess
import sys
from contextlib import ExitStack

import pytest
from PIL import Image

from benchmarks.tables.variants import Style, ward, written
from tests.system.documents import ROOT, Reader, blocks, mentioned, steps

FILES = [ROOT / "README.md", *sorted((ROOT / "docs").glob("*.md"))]
TEXTS = {path.name: path.read_text() for path in FILES}
NOT_HERE = (
    "make wheel",  # .ci/release does
    "make test",  # runs this test
    "gossipctl --url https://",  # a daemon elsewhere: tests/system/test_control_attacks.py has one
)
TOUR = "gossipd start --job examples/tour.toml --data-dir tour/alice --name alice"
BUILD = """
from math import prod
from torch import nn
def build(input_shape, classes, **options):
    return nn.Sequential(nn.Flatten(), nn.Linear(prod(input_shape), classes))
"""

pytestmark = pytest.mark.long


@pytest.mark.xdist_group("documents")  # their daemons may take the default port
@pytest.mark.parametrize("name", [name for name, text in TEXTS.items() if steps(text)])
def test_every_command_of_a_document_can_be_run(name, tmp_path_factory):
    todo = [step for step in steps(TEXTS[name]) if not step.startswith(NOT_HERE)]
    with ExitStack() as stack:
        reader = Reader(tmp_path_factory.mktemp("r"), stack)
        write_files(reader.folder, TEXTS[name])
        if any(step.startswith(("gossipctl", "curl")) for step in todo) and TOUR not in todo:
            reader.do(TOUR)  # its reader has taken it before
        if name == "matching.md":  # its reader has got a job from the founder
            (reader.folder / "job.toml").unlink()
            reader.do("gossipd init --data ward.csv --predict outcome")
        for step in todo:
            reader.do(step)
        reader.assert_sound()


def write_files(folder, text):
    """What the document shows under the name of a file, and what its reader has."""
    if "gossipd init --data" not in text:  # which writes this file
        (folder / "job.toml").write_text((ROOT / "examples" / "tour.toml").read_text())
    for block in blocks(text):
        if named := re.match(r"# (\w+\.(?:toml|py))\n", block):
            (folder / named[1]).write_text(block)
        elif "[grid]" in block:
            (folder / "ring.toml").write_text(block)
    (folder / "ourmodels").mkdir()
    (folder / "ourmodels" / "resnet.py").write_text(BUILD)
    for name, rows in (("ward", ward()[:150]), ("south", ward()[150:]), ("new", ward()[:5])):
        (folder / f"{name}.csv").write_bytes(written(rows, Style())[1])
    cohort = [f"{40 + n % 45},{'no' if n % 4 else 'yes'},{n * 37 % 1500}" for n in range(100)]
    (folder / "cohort.csv").write_text("\n".join(["age,died,days", *cohort]))
    tickets = [f"my invoice {n} is wrong,{'billing' if n % 2 else 'sales'}" for n in range(40)]
    (folder / "tickets.csv").write_text("\n".join(["text,topic", *tickets]))
    (folder / "topics.txt").write_text("billing\nrepairs\nsales\n")
    for label, number in itertools.product(("healthy", "pneumonia"), range(12)):
        image = folder / "scans" / label / f"{number}.png"
        image.parent.mkdir(parents=True, exist_ok=True)
        Image.new("RGB", (8, 8), (20 * number, 0, 0)).save(image)
    for name in ("photos", "bobs-photos", "new-photos"):
        shutil.copytree(folder / "scans", folder / name)


def source_of(words):
    """The file that `python WORDS` runs."""
    if words[0] != "-m":
        return ROOT / words[0]
    path = ROOT.joinpath(*words[1].split("."))
    return path / "__main__.py" if path.is_dir() else path.with_suffix(".py")


@pytest.mark.parametrize("command", sorted({c for text in TEXTS.values() for c in mentioned(text)}))
def test_every_command_in_a_sentence_exists_with_its_options(command):
    """Many of them run for minutes: they are only asked for their help, and programs that load
    PyTorch first are read."""
    program, *words = shlex.split(command)
    if program == "python":
        text = source_of(words).read_text()
        assert [word for word in words if word.startswith("--") and f'"{word}"' not in text] == []
        return
    names = itertools.takewhile(re.compile(r"-m$|[a-z][\w.]*$").match, words)
    done = subprocess.run(
        [sys.executable, "-m", f"cli.{program}", *names, "--help"],
        cwd=ROOT, capture_output=True, text=True, timeout=60,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    for option in re.findall(r"(?<!\S)--[\w-]+", command):
        assert option in done.stdout
