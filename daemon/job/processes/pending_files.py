"""Follows the large files that the learner completes in the background, and shows their progress.

The reply to a command that writes a checkpoint, an export or a candidate has the field `pending`:
the number of such a file, or 0 if it is complete (`learner.session.background_files`).
"""

from __future__ import annotations

from collections.abc import Callable

import trio

from daemon.job.processes.learner_process import Learner, LearnerDied, LearnerFailed, run_in
from daemon.job.state.status_keeper import StatusKeeper
from gossipd.quantities import progress_in_words
from learner.protocol.messages import CheckFile, FileChecked

CHECK_S = 0.25  # how often the learner is asked about a file

OnEnd = Callable[[LearnerFailed | None], None]  # gets the reason if the file was not written


class PendingFiles:
    """The pending files of one run. `what` names a file for the owner, as in 'the checkpoint'."""

    def __init__(self, status: StatusKeeper, learner: Learner, nursery: trio.Nursery) -> None:
        """The questions wait behind other commands, so `learner` must not be watched for stalls."""
        self._status = status
        self._learner = learner
        self._nursery = nursery
        self._followed: set[trio.Event] = set()
        self._death: LearnerDied | None = None  # if a followed file was lost by that

    async def wait(self, pending: int, what: str) -> None:
        """Wait until a file is complete. Raises LearnerFailed, LearnerDied."""
        if pending:
            await run_in(self._nursery, lambda: self._until_complete(pending, what))

    def follow(self, pending: int, what: str, on_end: OnEnd) -> trio.Event:
        """Call `on_end` when a file is complete or has failed, which may be at once. The returned
        event is set after that, and also if the learner or the run ends first."""
        has_ended = trio.Event()
        if pending:
            self._followed.add(has_ended)
            self._nursery.start_soon(self._follow, pending, what, on_end, has_ended)
        else:
            on_end(None)
            has_ended.set()
        return has_ended

    async def wait_for_followed(self) -> None:
        """Wait for the end of all files that are followed now. Raises LearnerDied."""
        for has_ended in list(self._followed):
            await has_ended.wait()
        if self._death is not None:
            raise self._death

    async def _follow(self, pending: int, what: str, on_end: OnEnd, has_ended: trio.Event) -> None:
        try:
            await self._until_complete(pending, what)
        except LearnerFailed as error:
            on_end(error)
        except LearnerDied as death:
            self._death = death
        else:
            on_end(None)
        finally:
            self._followed.remove(has_ended)
            has_ended.set()

    async def _until_complete(self, pending: int, what: str) -> None:
        with self._status.remarking() as remark:
            while True:
                await trio.sleep(CHECK_S)
                file, _ = await self._learner.call(CheckFile(pending), FileChecked)
                if file.is_complete:
                    return
                remark(f"writing {what}{progress_in_words(file.written_bytes, file.size_bytes)}")
