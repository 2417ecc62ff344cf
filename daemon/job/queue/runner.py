"""Runs the entries of the leader's queue, one at a time.

Rules kept here:
- an entry is finished when its script has ended with exit code 0, and its runs have ended;
- an entry starts only while nothing at this peer is in its way: a stop or a pause, another script,
  a full disk, or a change of the queue that could not be stored;
- if its script fails while something is in its way, or ends with the daemon, the entry starts again
  later. The script then continues its run;
- a script ends with the daemon, also with a killed one. So an entry never has two scripts;
- any other end is a failure, and the next entry begins;
- a run that stands still because scripts fail, crash or are not offered at other members gives way
  to the next entry, once it has waited GIVE_UP_S longer than it has trained. One that waits for an
  approval, or for a member that is away, goes on waiting.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable
from pathlib import Path

import trio

from daemon.config.settings import Config
from daemon.job.life import State
from daemon.job.posting.board import JobBoard
from daemon.job.posting.notices import Notices
from daemon.job.processes.process_log import last_line
from daemon.job.processes.script_child import (
    Launch,
    log_failed_start,
    open_script,
    script_variables,
)
from daemon.job.processes.script_process import SAVE_S
from daemon.job.queue.disks import why_no_room
from daemon.job.queue.entries import Ending, Entries, Entry
from daemon.job.scripts.expected import ExpectedScript
from daemon.job.scripts.experiments import Experiments
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.topics import REASON
from daemon.job.state.waiting import saving_s
from daemon.storage.store import StoreFailed
from gossipd.script.runs.attached_runs import RUNS_FILE, read_runs, runs_file
from learner.job import reasons

POLL_S = 1.0  # no event says that another script has left its learner
END_S = 60.0  # how long a run may take to end after its script
GIVE_UP_S = 600.0
FAILURES = (reasons.FAILED, reasons.NO_PACKAGE, reasons.NO_OFFER, *reasons.REFUSALS)
OTHER_SCRIPT = "another script runs at this peer"
NOT_ATTACHED = "its script has ended without calling gossipd.attach"
LEFT_EARLY = "its script has ended before its run"


class QueueRunner:
    """Trains the queue of one job."""

    def __init__(
        self,
        local: LocalPeer,
        config: Config,
        board: JobBoard,
        notices: Notices,
        experiments: Experiments,
        expected: ExpectedScript,
        *,
        why_halted: Callable[[], str],
        has_script: Callable[[], Awaitable[bool]],
    ) -> None:
        """`why_halted` says why this peer can begin no run now, or returns ''. `has_script` returns
        whether a script runs at this peer."""
        self.entries = Entries(local.store, config.data_dir)
        self.running: Entry | None = None
        self.why_waiting = ""  # why the first open entry has not started
        self.is_closing = False  # set when the daemon stops
        self._local = local
        self._config = config
        self._board = board
        self._notices = notices
        self._experiments = experiments
        self._expected = expected
        self._why_halted = why_halted
        self._has_script = has_script
        self._was_halted = False  # at some time since the running entry has started
        self._scope = trio.CancelScope()  # cancelling it ends the running entry's script

    async def run(self) -> None:
        """Run each open entry, until cancelled."""
        while not self.is_closing:
            if self.entries.open:
                await self._run_if_possible(self.entries.open[0])
                await trio.sleep(POLL_S)
            elif self._try_to_save():
                await trio.sleep(POLL_S)
            else:
                await self._local.news()

    def cancel(self, entry: Entry) -> None:
        """Drop an open entry, and end its script if that runs."""
        self._end(entry, "cancelled")

    async def wait_for_script(self) -> None:
        """Give a script that was told to finish the time to save."""
        with trio.move_on_after(SAVE_S + saving_s(self._local.progress)):
            while self._expected.has_launcher and self.running is not None:
                await self._local.news()

    async def _run_if_possible(self, entry: Entry) -> None:
        self.why_waiting = await self._obstacle(entry)
        if self.why_waiting or entry.ending is not None:  # it may have been cancelled meanwhile
            return
        if entry.is_fresh and entry.fresh_after is None:
            entry.fresh_after = 0 if self._board.posted is None else self._board.posted.version
        self.why_waiting = self._try_to_save()
        if not self.why_waiting:
            await self._run_entry(entry)

    async def _obstacle(self, entry: Entry) -> str:
        """Say what keeps this peer from running an entry now, or return ''."""
        folders = (self._config.data_dir, Path(entry.folder))
        no_room = await trio.to_thread.run_sync(why_no_room, *folders)
        is_busy = await self._has_script() or self._expected.has_launcher
        return no_room or self._why_halted() or (OTHER_SCRIPT if is_busy else "")

    def _try_to_save(self) -> str:
        """Store the queue. Returns why that has failed, or ''."""
        try:
            self.entries.save()
        except StoreFailed as error:
            return f"{error}; the queue goes on once {self._config.data_dir} can be written"
        return ""

    async def _run_entry(self, entry: Entry) -> None:
        self.running = entry
        self._was_halted = False
        self._scope = trio.CancelScope()
        try:
            with self._scope:
                failure = await self._run_script(entry) or await self._why_unfinished(entry)
                is_excused = bool(failure) and await self._was_hindered(entry)
                if not (is_excused or self.is_closing or self._why_halted()):
                    self._end(entry, "failed" if failure else "finished", failure)
        finally:
            self.running = None

    async def _was_hindered(self, entry: Entry) -> bool:
        """Whether a script has failed through no fault of its own."""
        await trio.sleep(POLL_S)  # until the learner has noticed the script's end
        return self._was_halted or bool(await self._obstacle(entry))

    async def _run_script(self, entry: Entry) -> str:
        """Run an entry's script. Returns why it has failed, or ''."""
        log = self.entries.log_of(entry)
        command = await trio.to_thread.run_sync(self.entries.command_of, entry)
        variables = script_variables(self._config, command) | entry.variables()
        async with contextlib.AsyncExitStack() as stack:
            stack.enter_context(self._expected.running())
            runs = stack.enter_context(runs_file(self._config.control_socket))
            stack.callback(lambda: self._add_runs(entry, read_runs(runs)))
            variables[RUNS_FILE] = str(runs)
            launch = Launch(command, entry.folder, variables, ends_with_daemon=True)
            try:
                process = await stack.enter_async_context(open_script(launch, log))
            except (OSError, ValueError) as error:
                log_failed_start(log, command[0], error)
                return f"its command cannot start: {error}"
            self._local.report("queue.started", {"number": entry.number, "log": str(log)})
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._give_up_if_stuck, entry)
                nursery.start_soon(self._note_halt)
                code = await process.wait()
                nursery.cancel_scope.cancel()
        return (last_line(log) or f"exit code {code}") if code else ""

    def _add_runs(self, entry: Entry, runs: set[str]) -> None:
        entry.runs += sorted(runs - set(entry.runs), key=lambda run: (len(run), run))
        self._try_to_save()

    async def _why_unfinished(self, entry: Entry) -> str:
        """Wait for the end of the last run of a script that has ended. Returns '' if that comes."""
        if not entry.runs:
            return NOT_ATTACHED
        with trio.move_on_after(END_S + saving_s(self._local.progress)):
            while not self._experiments.is_finished(entry.runs[-1]) and not self._why_halted():
                await self._local.news()
            return ""
        return LEFT_EARLY

    async def _note_halt(self) -> None:
        while not self._why_halted():
            await self._local.news()
        self._was_halted = True

    async def _give_up_if_stuck(self, entry: Entry) -> None:
        # A script that keeps crashing is back for a round now and then. So the time in which the
        # run goes on is subtracted, and does not reset the count.
        stuck_s = 0.0
        failing: set[str] = set()
        while not (failing and stuck_s >= GIVE_UP_S and len(self.entries.open) > 1):
            await trio.sleep(POLL_S)
            failing = self._failing_members()
            stuck_s = stuck_s + POLL_S if failing else max(0.0, stuck_s - POLL_S)
        names = self._local.names_of(failing)
        self._end(entry, "failed", f"its run could not go on, because training fails at {names}")

    def _failing_members(self) -> set[str]:
        """Return the live members that the run waits for, whose scripts have failed or crashed."""
        progress = self._local.progress
        codes = self._notices.read(REASON, progress.run)
        failed = {peer for peer, code in codes.items() if code in FAILURES}
        crashed = {
            peer for peer in self._expected.have_attached() if codes.get(peer) == reasons.NO_SCRIPT
        }
        failing = set(filter(self._local.overlay.members.is_live, failed | crashed))
        return failing if progress.state is State.WAITING else failing & {*progress.waits.awaited}

    def _end(self, entry: Entry, ending: Ending, reason: str = "") -> None:
        if entry.ending is not None:  # it was cancelled just now
            return
        if entry is self.running:
            self._scope.cancel()
        self.entries.end(entry, ending, reason)
        self._try_to_save()  # otherwise `run` tries again
        self._local.report(
            "queue.ended", {"number": entry.number, "state": ending, "reason": reason}
        )
