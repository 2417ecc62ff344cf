"""examples/fine_tuning with a tiny base and real daemons."""

import random
import re
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests import tiny_bases

EXAMPLE = Path(__file__).parents[2] / "examples" / "fine_tuning"
TOPICS = ["card", "cash", "fee"]
STEPS = 60


@pytest.mark.parametrize("script", ["train.py", "chat.py"])
def test_two_lines_of_a_script_are_for_gossipd(script):
    lines = (EXAMPLE / script).read_text().splitlines()
    ours = [line for line in lines if "gossip" in line.lower()]
    assert len(ours) == 2
    assert all(line.endswith("# added") for line in ours)
    assert not any("seed" in line for line in lines)


@pytest.mark.skipif(find_spec("peft") is None, reason="peft is not installed")
def test_three_owners_save_one_adapter_although_one_joins_late(tmp_path):
    tiny_bases.of_bert(tmp_path / "base", words=TOPICS)
    chance = random.Random(0)
    for name in ("owner0", "owner1", "owner2", "test"):
        rows = [f"{topic} {chance.randrange(10)},{topic}" for topic in TOPICS * 16]
        (tmp_path / f"{name}.csv").write_text("\n".join(["text,category", *rows]))
    options = ["--base", tmp_path / "base", "--steps", str(STEPS), "--into", tmp_path / "out"]
    done = subprocess.run(
        [sys.executable, EXAMPLE / "run.py", tmp_path, *options],
        capture_output=True,
        text=True,
        timeout=280,
        check=False,
    )
    assert "The adapters are equal:" in done.stdout, done.stdout + done.stderr
    logs = [file.read_text() for file in (tmp_path / "out").rglob("*.log")]
    assert any("gossipd: finished" in log for log in logs)
    assert not any("held back" in log for log in logs)
    rows = re.findall(r"^(\S+) +(\d+) +([\d.]+)$", done.stdout, re.MULTILINE)
    steps = {way: int(count) for way, count, _ in rows}
    assert len(steps) == 7, done.stdout + done.stderr
    assert 0 < steps.pop("owner2-together") < STEPS
    assert set(steps.values()) == {STEPS}
    assert len({score for way, _, score in rows if way.endswith("together")}) == 1
