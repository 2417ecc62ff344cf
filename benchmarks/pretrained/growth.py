"""The case `growth`: how a peer's CPU time and memory grow with the number of its pictures.

Different pictures are cut from the photos, which have a folder for each class. One daemon trains a
head on a frozen ResNet-18, from its start to `finished`; then it starts again with the features on
disk. CPU time and peak memory are those of the daemon and its learner together.
Bounds: ten times the pictures take at most 11 times the CPU time and 1.2 times the memory.
"""

from __future__ import annotations

import random
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from PIL import Image

from benchmarks.helpers.job_files import set_rounds
from benchmarks.helpers.processes import cpu_s_total, descendants, peak_mb
from cli.local.daemons import PeerFailed, is_finished, local_peer, wait_until
from learner.data.disk.folders import training_files

JOB = """
[model]
base = "{base}"
name = "linear"
trained = "head"
[data]
source = "own"
preparation = 3
[partition]
kind = "none"

[training]
"""
COUNTS = (300, 3000)
CPU_PER_PICTURES, MEMORY = 1.1, 1.2
MAX_CUT = 0.1  # of a photo, at each side
LIMIT_S = 3600.0


def measure(photos: Path, counts: Sequence[int], base: str, rounds: int = 0) -> dict[str, Any]:
    """`rows` has the figures for each count, and `holds` says whether the bounds do."""
    rows = []
    for count in counts:
        with tempfile.TemporaryDirectory(prefix="gossipd-growth-") as name:
            folder = Path(name)
            cut_pictures(photos, folder / "pictures", count)
            (folder / "job.toml").write_text(JOB.format(base=base))
            set_rounds(folder / "job.toml", rounds)
            cpu_s, memory_mb = _trained(folder, "--job", str(folder / "job.toml"))
            disk_mb = sum(f.stat().st_size for f in folder.glob("peer/features/*/*")) / 1e6
            again_s, _ = _trained(folder)
        row = {"pictures": count, "cpu_s": cpu_s, "memory_mb": memory_mb}
        rows.append(row | {"again_cpu_s": again_s, "disk_mb": disk_mb})
    times = {key: rows[-1][key] / rows[0][key] for key in ("pictures", "cpu_s", "memory_mb")}
    holds = times["cpu_s"] <= CPU_PER_PICTURES * times["pictures"] and times["memory_mb"] <= MEMORY
    return {"rows": rows, "times": times, "holds": holds}


def lines(result: dict[str, Any]) -> list[str]:
    """A result for people."""
    times = result["times"]
    mark = "" if result["holds"] else " (MISSED)"
    return [
        *(
            f"{row['pictures']:,} pictures: {row['cpu_s']:.1f} CPU s, {row['memory_mb']:.0f} MB of"
            f" memory, {row['disk_mb']:.1f} MB of features; restart {row['again_cpu_s']:.1f} CPU s"
            for row in result["rows"]
        ),
        f"{times['pictures']:g} times the pictures: {times['cpu_s']:.1f} times the CPU time,"
        f" {times['memory_mb']:.2f} times the memory{mark}",
    ]


def cut_pictures(photos: Path, folder: Path, count: int) -> None:
    """Save so many different parts of the photos, in their classes and at their size."""
    files, draw = [*training_files(photos).paths], random.Random(0)
    draw.shuffle(files)
    for number in range(count):
        file = files[number % len(files)]
        with Image.open(file) as photo:
            left, top, right, bottom = (draw.uniform(0, MAX_CUT) for _ in range(4))
            width, height = photo.size
            box = (left * width, top * height, (1 - right) * width, (1 - bottom) * height)
            part = photo.convert("RGB").resize(photo.size, Image.Resampling.BILINEAR, box)
        (folder / file.parent.name).mkdir(parents=True, exist_ok=True)
        part.save(folder / file.parent.name / f"{number}.jpg", quality=90)


def _trained(folder: Path, *flags: str) -> tuple[float, float]:
    """The CPU seconds until a peer has finished, and its peak memory in 10^6 bytes."""
    with local_peer("peer", folder / "peer", ["--data", str(folder / "pictures"), *flags]) as peer:

        def has_finished() -> bool:
            train = peer.call("train.status")
            if train["state"] == "failed":
                raise PeerFailed(train["reason"])
            return is_finished(train)

        wait_until(has_finished, LIMIT_S, "the end of the job", poll_s=1.0)
        pids = [peer.process.pid, *descendants(peer.process.pid)]
        return cpu_s_total(pids), sum(map(peak_mb, pids))
