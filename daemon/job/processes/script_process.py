"""Starts the owner's script as a child process, and restarts it after a crash.

The command in `learner.script` runs whenever the learner waits for a script. After a finished run,
it also starts with a leader's script that uses `average`, because that call may come before the
next run, and waits for this script.

Rules kept here:
- a script that crashes after its first turn has begun is started again, after a growing delay;
- a script that ends with exit code 0, or before its first turn, is not restarted: it has finished,
  or it has a mistake that its owner must correct. It starts again with `gossipctl train start`, or
  with the next job, such as the first run with other hyperparameters;
- a script that has to end gets time to save. All of its processes end with it.
"""

from __future__ import annotations

import contextlib
import logging
import os
import subprocess
from collections.abc import Callable
from typing import BinaryIO

import trio

from daemon.config.remembered import NO_SCRIPT_DIR
from daemon.config.settings import Config
from daemon.job.life import Activity, State
from daemon.job.posting.board import JobBoard
from daemon.job.posting.notices import Notices
from daemon.job.processes.process_log import bound_log, last_line
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.topics import AVERAGES, SCRIPT, STARTING
from gossipd.cores import script_thread_variables
from gossipd.messages import ASK_OPERATOR, NO_MESSAGE, Message, Remedy
from gossipd.script_path import script_path_variables
from gossipd.system import shell
from gossipd.system.files import is_disk_full, replace
from gossipd.system.processes import Kind, ProcessTree, open_log, popen_arguments

log = logging.getLogger("gossipd.train")

# The delay before a restart doubles up to the maximum. It is reset after a script has run for
# STABLE_S.
FIRST_RESTART_S = 0.5
MAX_RESTART_S = 60.0
STABLE_S = 120.0
# How long a script may take to save after it was told to finish, and to end after SIGTERM.
SAVE_S = 30.0
TERMINATE_S = 5.0
COMMAND_NOT_FOUND = 127  # the exit code that a shell gives a command that cannot be started


class ScriptProcess:
    """Starts and ends the training script of one peer."""

    def __init__(
        self,
        local: LocalPeer,
        board: JobBoard,
        config: Config,
        notices: Notices,
        *,
        may_run: Callable[[], bool],
    ) -> None:
        """`may_run` returns whether the job may run here."""
        self._may_run = may_run
        self._local = local
        self._board = board
        self._notices = notices
        self._followed_start = 0  # the last result of `_leaders_start` that has started the script
        self._config = config
        self._log = config.data_dir / "script.log"
        # `_problem` says why the script is not restarted, and `_crash` why it is being restarted.
        self._problem = NO_MESSAGE
        self._crash = NO_MESSAGE
        # An *attempt* begins with each call of `retry`: whenever training restarts, as for a new
        # job. A script can outlive the attempt for which it was started.
        self._attempt = 0
        self._scope = trio.CancelScope()  # cancelling this scope ends the running process
        self._ended = trio.Event()  # set while no script runs
        self._ended.set()

    def while_missing(self, reason: str) -> Activity:
        """Return what the status shows while the learner waits for a script, with advice for the
        owner.
        """
        if self._problem:
            return Activity(State.FAILED, self._problem)
        if self._config.learner.script:
            return Activity(State.NO_SCRIPT, self._crash or "the training script is starting")
        folder = str(self._config.data_dir)
        if shell.IS_WINDOWS:  # cmd and PowerShell set variables in different ways
            hint = f"gossipd run --data-dir {shell.quote(folder)} YOUR_SCRIPT.py"
        else:
            hint = f"GOSSIPD_DATA_DIR={folder} python YOUR_SCRIPT.py"
        remedy = Remedy(
            f"unless one is still loading, start yours: {hint} (gossipd manual scripts)",
            page="unless one is still loading, start yours",
        )
        return Activity(State.NO_SCRIPT, Message(reason, remedy))

    def retry(self) -> None:
        """Allow the script to start again, even if it has ended by itself or has failed."""
        self._problem = NO_MESSAGE
        self._crash = NO_MESSAGE
        self._attempt += 1
        self._local.touch()

    async def run(self) -> None:
        """Run the script whenever the learner waits for one, until cancelled."""
        wait_s = FIRST_RESTART_S
        while self._config.learner.script:
            while not self._is_needed():
                await self._local.news()
            self._followed_start = self._leaders_start() or self._followed_start
            began = trio.current_time()
            attempt_at_start = self._attempt
            code, attempt_at_last_turn = await self._run_once()
            had_turn = attempt_at_last_turn is not None
            # The end of a script that was started for an earlier attempt is expected. It has
            # crashed only if it has failed after a turn in the current attempt.
            has_crashed = code != 0 and attempt_at_last_turn == self._attempt
            is_of_earlier_attempt = attempt_at_start != self._attempt
            if is_of_earlier_attempt and not has_crashed:
                continue
            # Only `retry` lets such a script start again.
            if code == 0 or not had_turn:
                self._problem = self._why_ended(code)
                self._local.report(
                    "script.ended", {"exit_code": code, "reason": str(self._problem)}
                )
                continue
            wait_s = FIRST_RESTART_S if trio.current_time() - began > STABLE_S else wait_s
            reason = last_line(self._log) or f"exit code {code}"
            self._local.report("script.died", {"reason": reason, "restart_in_s": wait_s})
            self._crash = Message(
                f"the training script has crashed and starts again: {reason}", f"see {self._log}"
            )
            await trio.sleep(wait_s)
            wait_s = min(2 * wait_s, MAX_RESTART_S)

    def _is_needed(self) -> bool:
        state = self._local.progress.state
        is_missing = state is State.NO_SCRIPT and not self._problem
        is_awaited = state.is_finished and self._leaders_start() > self._followed_start
        return (is_missing or is_awaited) and self._may_run()

    def _leaders_start(self) -> int:
        """Return the Unix time at which another member, the leader, has started a script that has
        no run yet and may wait in `average`; otherwise 0."""
        posted = self._board.posted
        leader = "" if posted is None else posted.brief()["author"]
        if leader not in self._notices.read_newest(AVERAGES) or leader == self._local.overlay.my_id:
            return 0
        for notice, text in self._notices.read_signed(SCRIPT):
            if (notice.peer, text) == (leader, STARTING):
                return notice.proof.at
        return 0

    async def end(self, *, save_s: float = SAVE_S) -> None:
        """Give the script `save_s` to end by itself, and then end it."""
        with trio.move_on_after(save_s):
            await self._ended.wait()
        self._scope.cancel()
        await self._ended.wait()

    def _why_ended(self, code: int) -> Message:
        again = Remedy(
            "gossipctl train start runs it again", page=f"{ASK_OPERATOR} to run it again"
        )
        if code == 0:
            return Message("the training script has ended", again)
        line = last_line(self._log) or f"exit code {code}"
        return Message(
            f"the training script failed before its first turn: {line}", f"see {self._log}", again
        )

    async def _run_once(self) -> tuple[int, int | None]:
        """Run the script. Returns its exit code, and the last attempt in which it has begun a turn
        or None. The code is 0 if `end` has ended the script.
        """
        code = 0
        attempt_at_last_turn: int | None = None

        async def watch() -> None:
            nonlocal attempt_at_last_turn
            while True:
                # The network has accepted the script's model, so its turns have begun.
                if self._local.progress.state.has_joined:
                    attempt_at_last_turn = self._attempt
                await self._local.news()

        try:
            process, tree = await self._start()
        except (OSError, ValueError) as error:
            with contextlib.suppress(OSError):  # the disk is full; the status has the exit code
                self._log.write_text(f"{self._config.learner.script}: {error}\n", encoding="utf-8")
            return COMMAND_NOT_FOUND, None
        self._ended = trio.Event()
        try:
            async with trio.open_nursery() as nursery:
                self._scope = nursery.cancel_scope
                nursery.start_soon(watch)
                nursery.start_soon(bound_log, self._log)
                code = await process.wait()
                nursery.cancel_scope.cancel()
        finally:
            await _end(process, tree)
            self._ended.set()
        return code, attempt_at_last_turn

    async def _start(self) -> tuple[trio.Process, ProcessTree]:
        """Start the script in a process tree of its own, with its output in a new log file."""
        config = self._config
        if (folder := config.learner.script_dir) and not await trio.Path(folder).is_dir():
            raise FileNotFoundError(NO_SCRIPT_DIR.format(folder))
        with self._new_log() as output:
            command, options = popen_arguments(
                shell.split(config.learner.script),
                Kind.TREE,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                env={**os.environ, **self._environment()},
                cwd=config.learner.script_dir or None,
            )
            process = await trio.lowlevel.open_process(command, **options)
        try:
            tree = ProcessTree(process.pid)
        except OSError:
            process.kill()
            raise
        self._local.report("script.started", {"pid": process.pid, "log": str(self._log)})
        return process, tree

    def _new_log(self) -> BinaryIO:
        """Open an empty log. The previous one is kept next to it, because it may have the traceback
        of a crash. If the disk has no room for a new file, the script's output is dropped.
        """
        with contextlib.suppress(OSError):  # there is no previous log yet
            replace(self._log, self._log.with_name(f"{self._log.name}.1"))
        try:
            self._log.write_bytes(b"")
        except OSError as error:
            if not is_disk_full(error):
                raise
            log.warning("the disk is full, so the script runs without %s", self._log)
            return open(os.devnull, "wb")
        return open_log(self._log)

    def _environment(self) -> dict[str, str]:
        part = self._local.progress.part
        posted = self._board.posted
        variables = {
            "GOSSIPD_DATA_DIR": str(self._config.data_dir),
            "GOSSIPD_SOCKET": str(self._config.control_socket),
            "GOSSIPD_SUPERVISED": "1",
            **script_path_variables(),
        }
        if self._config.job:
            variables["GOSSIPD_JOB"] = self._config.job
        if threads := self._config.learner.threads:
            # Several processes are slow if each of them uses all cores.
            variables["OMP_NUM_THREADS"] = str(threads)
        else:
            variables |= script_thread_variables(shell.split(self._config.learner.script))
        if part is not None and posted is not None:
            variables["GOSSIPD_DATA_PART"] = f"{part + 1}/{posted.job.partition.parts}"
        return variables


async def _end(process: trio.Process, tree: ProcessTree) -> None:
    with trio.CancelScope(shield=True):
        for end in (tree.terminate, tree.kill):
            end()
            with trio.move_on_after(TERMINATE_S):
                await process.wait()
