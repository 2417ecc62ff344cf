"""Downloads a base from the Hugging Face Hub.

The download runs in a child process, so that the daemon does not import the Hub's client library.
The client's cache is placed next to the peer's other bases, for three reasons: a daemon that runs
as a system service may write there, the cache's growth shows the progress, and no second copy stays
behind.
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
# Give up after this time without growth. It is long, because the client writes in bursts of up to
# 64 MB.
STALLED_S = 120.0
# The download is stopped when it exceeds the pinned size by this much. The leader chooses the
# model's name, so the real model may be larger than the job says.
SLACK_BYTES = 1 << 20


def cache_of(folder: Path, base: Base) -> Path:
    """Return the folder for the client's cache."""
    return folder / f"{base.digest}.hub"


async def from_hub(folder: Path, base: Base, on_progress: Callable[[int], None]) -> None:
    """Download a base into `folder`, the peer's directory of bases.

    `on_progress` is called with the number of bytes so far, whenever that has grown. Raises
    BaseError.
    """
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
        # A failure although all bytes are here means that the files are not the pinned ones. Delete
        # them, or each attempt would find them in the cache again.
        if await trio.to_thread.run_sync(_size_of, cache / "hub") >= base.size:
            await trio.to_thread.run_sync(shutil.rmtree, cache, True)
        raise BaseError(problem)


def _size_of(folder: Path) -> int:
    """Return the total size of the files in a folder, in bytes. Symbolic links are not followed,
    because the client makes a link to each file.
    """
    size = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            with contextlib.suppress(OSError):  # the client renames files
                size += os.lstat(os.path.join(parent, name)).st_size
    return size
