"""Download a base from the Hugging Face Hub, in a process of its own.

The daemon does not import the hub's client. The client gets a cache beside the peer's bases: there
a service may write, the growth shows the progress, and no second copy stays behind.
"""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import Callable
from pathlib import Path

import trio

from daemon.job.processes.programs import ask
from gossipd.bases.pin import Base, BaseError
from learner.programs import ProgramFailed
from learner.questions import DownloadBase

POLL_S = 1.0
STALLED_S = 120.0  # the client writes in bursts of up to 64 MB
# The job's author names the model, so it may be larger than its pin says.
SLACK_BYTES = 1 << 20


def cache_of(folder: Path, base: Base) -> Path:
    """The client's cache for a base that will be in the peer's `folder` of bases."""
    return folder / f"{base.digest}.hub"


async def from_hub(folder: Path, base: Base, on_progress: Callable[[int], None]) -> None:
    """Put a base into the peer's `folder` of bases. `on_progress` gets the number of bytes so far,
    whenever it has grown. Raises BaseError."""
    cache = cache_of(folder, base)
    problem = ""
    variables = {"HF_HUB_CACHE": str(cache / "hub"), "HF_XET_CACHE": str(cache / "xet")}

    async def watch() -> None:
        """Report the progress, and end the download if it stalls or grows too large."""
        nonlocal problem
        largest_size = 0
        grown_at = trio.current_time()
        while not problem:
            await trio.sleep(POLL_S)
            size = await trio.to_thread.run_sync(_size_of, cache / "hub")
            if size > base.size + SLACK_BYTES:
                problem = f"the hub's files of {base.name} are larger than the job says"
            elif size > largest_size:
                largest_size = size
                grown_at = trio.current_time()
                on_progress(min(size, base.size))
            elif largest_size < base.size and trio.current_time() > grown_at + STALLED_S:
                problem = f"the hub has sent nothing for {STALLED_S:.0f} s"
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch)
        try:
            await ask(DownloadBase(base.as_table(), str(folder)), variables=variables)
            problem = ""
        except ProgramFailed as error:
            problem = str(error)
        except OSError as error:
            problem = f"the download cannot be started: {error}"
        nursery.cancel_scope.cancel()
    if problem:
        # Other files than the pinned ones would be found again at each attempt.
        if await trio.to_thread.run_sync(_size_of, cache / "hub") >= base.size:
            await trio.to_thread.run_sync(shutil.rmtree, cache, True)
        raise BaseError(problem)


def _size_of(folder: Path) -> int:
    """Return the bytes in a folder. Symbolic links are not followed, because the client makes one
    to each file."""
    size = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            with contextlib.suppress(OSError):  # the client renames files
                size += os.lstat(os.path.join(parent, name)).st_size
    return size
