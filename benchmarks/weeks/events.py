"""What happens to the sites, to which of them, and when.

Each kind is a context manager: the trouble lasts as long as its block. Nothing else is done to a
site afterwards; it has to come back by itself.
"""

from __future__ import annotations

import contextlib
import itertools
import random
import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from pathlib import Path

from benchmarks.helpers.routers import run
from benchmarks.weeks.lines import ELSEWHERE
from benchmarks.weeks.sites import Site
from cli.local.daemons import PeerFailed

DISK_MB = 600
CLOCK_AHEAD_S = 50 * 3600


@contextmanager
def cut(site: Site) -> Iterator[None]:
    """Nothing reaches the site, or leaves it."""
    site.line.cut()
    yield
    site.line.connect()


@contextmanager
def separate(site: Site) -> Iterator[None]:
    """The site reaches only those that are separated too."""
    site.line.connect(ELSEWHERE)
    yield
    site.line.connect()


@contextmanager
def suspend(site: Site) -> Iterator[None]:
    """The machine sleeps."""
    pids = site.processes()
    site.is_suspended = True
    site.send(signal.SIGSTOP, pids)
    yield
    site.send(signal.SIGCONT, pids)
    site.is_suspended = False


@contextmanager
def kill_learner(site: Site) -> Iterator[None]:
    """As the kernel does when memory is short."""
    site.send(signal.SIGKILL, site.processes()[1:])
    yield


@contextmanager
def kill_daemon(site: Site) -> Iterator[None]:
    """The same, for the daemon alone."""
    site.send(signal.SIGKILL, site.processes()[:1])
    yield


@contextmanager
def fill_disk(site: Site) -> Iterator[None]:
    """Nothing can be written any more. Needs a disk of its own (`small_disk`)."""
    filler = site.data_dir / "filler"
    with contextlib.suppress(OSError), filler.open("wb", buffering=0) as file:
        while file.write(bytes(2**16)):
            pass
    yield
    filler.unlink()


@contextmanager
def jump_clock(site: Site) -> Iterator[None]:
    """The wall clock is two days ahead. Needs a clock of its own (`own_clock`)."""
    clock = site.folder / "clock"
    clock.write_text(f"{CLOCK_AHEAD_S}\n")
    yield
    clock.write_text("0\n")


@contextmanager
def visit(site: Site) -> Iterator[None]:
    """Another owner joins, whose data do not fit the job, and leaves."""
    with contextlib.suppress(PeerFailed):  # the others are not to notice
        site.start()
    yield
    site.stop()


@contextmanager
def small_disk(folder: Path) -> Iterator[None]:
    """Put a disk of its own into this folder."""
    folder.mkdir(parents=True)
    run("mount", "-t", "tmpfs", "-o", f"size={DISK_MB}m", "tmpfs", str(folder))
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", str(folder)], check=False)


def own_clock(folder: Path) -> list[str]:
    """The environment of a daemon whose wall clock follows the file `clock` in this folder. Raises
    OSError without a C compiler."""
    folder.mkdir(parents=True, exist_ok=True)
    library, source = folder / "clock.so", Path(__file__).with_name("clock.c")
    run("cc", "-O2", "-shared", "-fPIC", "-o", str(library), str(source), "-ldl")
    (folder / "clock").write_text("0\n")
    return [f"LD_PRELOAD={library}", f"CLOCK_FILE={folder / 'clock'}"]


@dataclass(frozen=True, slots=True)
class Plan:
    """`begin` and `end` are shares of the trial's time. `away`: the sites cannot reach the
    others."""

    kind: str
    trouble: Callable[[Site], AbstractContextManager[None]]
    begin: float
    end: float
    sites: tuple[int, ...]
    away: bool = False


def plan(sites: int, seed: int) -> tuple[list[Plan], int, int]:
    """All events in their order, and which site needs a small disk, and which a clock of its own.
    The seed chooses which site each event hits; a stranger is one more site."""
    chosen = random.Random(seed)
    disk, clock, *others = chosen.sample(range(sites), sites)
    half = tuple(sorted(chosen.sample(range(sites), sites // 2)))
    victims = itertools.cycle([*others, disk, clock])  # of fewer than eight, some are hit again
    one, two, three, four, five, six = ((next(victims),) for _ in range(6))
    events = [
        Plan("cut for a moment", cut, 0.10, 0.14, one, away=True),
        Plan("suspended", suspend, 0.18, 0.26, two, away=True),
        Plan("learner killed", kill_learner, 0.22, 0.22, three),
        Plan("cut into halves", separate, 0.30, 0.42, half, away=True),
        Plan("full disk", fill_disk, 0.48, 0.58, (disk,)),
        Plan("daemon killed", kill_daemon, 0.51, 0.51, four),
        Plan("wrong clock", jump_clock, 0.56, 0.68, (clock,)),
        Plan("cut for long", cut, 0.62, 0.86, five, away=True),
        Plan("visit of a stranger", visit, 0.65, 0.74, (sites,)),
        Plan("learner killed", kill_learner, 0.78, 0.78, six),
    ]
    return events, disk, clock
