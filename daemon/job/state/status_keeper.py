"""Computes a job's status whenever one of its inputs changes, and publishes the change.

The status is a state, such as "training", with a reason for the owner. `daemon.job.life.status_of`
computes it from four inputs. The supervisor sets the obstacle and the failure. The training task
sets the activity and the pause, in nested *scopes*:

    with local.doing(BOOTSTRAPPING):      # its end restores the outer activity
        await fetch_models()

    with local.doing(LAUNCHING) as scope:
        ...
        scope.change(TRAINING)            # the outer activity does not show in between

Work that goes on beside any activity, such as a large file, adds a *remark* to the reason.

Rules kept here:
- a scope that ends by an error or a cancellation publishes nothing. The learner is about to end,
  and clients must not see the outer activities pass by;
- a remark is added to the status as it was last computed, so it brings no outer activity to light
  either. If its block is cancelled, it disappears without being published;
- a failure is forgotten once another status has replaced it;
- a new run clears all inputs, so the tasks of the old run cannot show their activities any more.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace

import trio

from daemon.job.life import Activity, Failure, State, Status, status_of
from daemon.job.state.progress import Progress
from gossipd.messages import Message

NEW_JOB = Status(State.IDLE, Message("a new job has arrived"))


class Scope:
    """The activity of one block of code; None if the block has none of its own."""

    def __init__(self, activity: Activity | None, on_change: Callable[[], None]) -> None:
        self.activity = activity
        self.pause = ""
        self._on_change = on_change

    def change(self, activity: Activity | None) -> None:
        """Go on with another activity, also after a pause."""
        if self.pause or activity != self.activity:
            self.activity = activity
            self.pause = ""
            self._on_change()

    def hold(self, pause: str) -> None:
        """Show a `pause`, such as "by this peer's owner", until `change` or the scope's end."""
        self.pause = pause
        self._on_change()


class StatusKeeper:
    """The only writer of `Progress.status`."""

    def __init__(
        self,
        progress: Progress,
        *,
        reword: Callable[[Message], Message],
        on_change: Callable[[Status, Status], None],
    ) -> None:
        """`reword` adapts a reason to this job, as by adding `--job` to its commands. `on_change`
        gets the old and the new status.
        """
        self._progress = progress
        self._reword = reword
        self._on_change = on_change
        self._obstacle: Status | None = None
        self._failure: Failure | None = None
        self._scopes: list[Scope] = []  # the outermost first
        self._remarks: dict[object, str] = {}
        self._computed = progress.status  # the status without the remarks
        self._never_runs = False

    def never_runs(self, status: Status) -> None:
        """Keep `status` for all runs, in a process that starts no learner. Publishes nothing."""
        self._never_runs = True
        self._obstacle = status
        self._computed = status
        self._progress.status = status

    def begin_run(self) -> None:
        """Set the status to NEW_JOB. Only the run's next status is published."""
        if not self._never_runs:
            self._obstacle = None
            self._failure = None
            self._scopes.clear()
            self._remarks.clear()
            self._computed = NEW_JOB
            self._progress.status = NEW_JOB

    def on_obstacle(self, obstacle: Status | None) -> None:
        """Set the reason why no learner is started, or None when a learner is started."""
        self._obstacle = obstacle
        self._update()

    def on_failure(self, failure: Failure) -> None:
        """Set the error with which a learner has ended."""
        self._failure = failure
        self._update()

    @contextmanager
    def doing(self, activity: Activity | None) -> Iterator[Scope]:
        """Show `activity` for the duration of a `with` block."""
        scope = Scope(activity, self._update)
        self._scopes.append(scope)
        try:
            self._update()
            yield scope
        finally:
            if scope in self._scopes:  # else a new run has begun
                self._scopes.remove(scope)
        self._update()

    @contextmanager
    def remarking(self) -> Iterator[Callable[[str], None]]:
        """Yield a function that sets a remark, which is shown until the block ends."""
        key = object()
        self._remarks[key] = ""

        def remark(text: str) -> None:
            if key in self._remarks:  # else a new run has begun
                self._remarks[key] = text
                self._publish()

        try:
            yield remark
        except trio.Cancelled:
            if self._remarks.pop(key, ""):
                self._progress.status = self._with_remarks()
            raise
        finally:
            if self._remarks.pop(key, ""):
                self._publish()

    def _update(self) -> None:
        pause, activity = self._innermost()
        status = status_of(self._obstacle, self._failure, pause, activity)
        if status is None:  # no input applies between two learners, so the last status stays
            return
        if self._failure is not None and status is not self._failure.status:
            self._failure = None
        self._computed = replace(status, reason=self._reword(status.reason))
        self._publish()

    def _with_remarks(self) -> Status:
        reason = self._computed.reason
        if remarks := "; ".join(filter(None, self._remarks.values())):
            reason = reason.prefixed(f"{remarks}; ") if reason else Message(remarks)
        return replace(self._computed, reason=reason)

    def _publish(self) -> None:
        status = self._with_remarks()
        before = self._progress.status
        if status != before:
            self._progress.status = status
            self._on_change(before, status)

    def _innermost(self) -> tuple[str, Activity | None]:
        """Return the pause and the activity of the innermost scope that has either."""
        for scope in reversed(self._scopes):
            if scope.pause or scope.activity is not None:
                return scope.pause, scope.activity
        return "", None
