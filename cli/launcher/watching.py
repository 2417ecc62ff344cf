"""Shows a daemon's progress, warnings and changing partners while its script runs.

A separate thread polls the control API, so a slow daemon never delays a signal for the script.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Iterator

from cli.launcher.daemon_warnings import logged_warnings, warning_of
from cli.launcher.display import Display, Progress
from cli.launcher.partners import Partners
from cli.tables import number, size
from daemon.job.life import State
from gossipd.api.events import WARNINGS, Event
from gossipd.api.training import TimeUse, TrainStatus
from gossipd.client import UNREACHABLE, ControlError, Target
from gossipd.daemon import Daemon
from gossipd.daemon_process import DaemonLog
from gossipd.quantities import plan_in_words

# How often the daemon is polled: for a progress bar, and for plain lines.
BAR_POLL_S = 0.5
LINES_POLL_S = 2.0
# A wait for partners is shown only in a round that has lasted this long. Each round waits a little,
# and showing that would make the bar flicker.
BRIEF_WAIT_S = 2.0
CALL_TIMEOUT_S = 5.0  # short, because the launcher cannot end during a call
MAX_EVENTS = 5000  # more than a daemon keeps of all frequent kinds
# The kinds of `train.warning` that the script prints itself, on the same terminal.
PRINTED_BY_SCRIPT = ("optimizers", "tensors", "best")
MISSED_EVENTS = "some of the daemon's events may be missing here; its log has all warnings"
DEPARTURES = ("member.dead", "member.left", "member.revoked")
ABSENT_STATES = (State.OFF, State.IDLE, State.STOPPED, State.FAILED, State.NO_SCRIPT, State.PAUSED)
# In these states a run begins or has ended, so the partners are forgotten.
RUN_BOUNDARIES = (State.STARTING, State.FINISHED, State.FINISHED_ALONE)


@contextlib.contextmanager
def watching(target: Target, display: Display, log: DaemonLog | None) -> Iterator[None]:
    """Show what the daemon does during the block. Raises ControlError.

    `log` is the daemon's log if the launcher has started it. For a daemon that was running before,
    `log` is None, and its earlier events are not shown.
    """
    watcher = Watcher(Daemon(target._replace(timeout_s=CALL_TIMEOUT_S)), display, log)
    if log is None:
        watcher.skip_events()
    has_ended = threading.Event()

    def watch() -> None:
        watcher.update()
        while not has_ended.wait(BAR_POLL_S if display.has_bar else LINES_POLL_S):
            watcher.update()
        watcher.update()  # show what has happened since the last poll, before the launcher ends

    thread = threading.Thread(target=watch, daemon=True)
    thread.start()
    try:
        yield
    finally:
        has_ended.set()
        thread.join()


class Watcher:
    """Polls one daemon, and shows what has changed in its training."""

    def __init__(self, daemon: Daemon, display: Display, log: DaemonLog | None) -> None:
        self._daemon = daemon
        self._display = display
        self._log = log
        self._last_seq = 0  # the number of the last handled event
        self._round_began_at = time.monotonic()
        self._run = ""  # the id of the run to which `_run_name` belongs
        self._run_name = ""
        # The peers with which this one has exchanged in this run, to tell who joins or leaves.
        self._partners = Partners()
        self._departed: set[str] = set()  # the ids of peers that have left the network
        self._names: dict[str, str] = {}  # by peer id
        self._advised: set[str] = set()  # the advice that was shown in this run

    def skip_events(self) -> None:
        """Leave out the events up to now. Raises ControlError."""
        events = self._daemon.call("events.list", limit=1)["events"]
        self._last_seq = events[-1]["seq"] if events else 0

    def update(self) -> None:
        """Show what has happened since the last call."""
        try:
            answer = self._daemon.call("events.list", since=self._last_seq, limit=MAX_EVENTS)
            self._show_log(with_events=False)
            # "left_out" counts the events beyond the limit.
            if self._last_seq and answer["left_out"]:
                self._display.say(MISSED_EVENTS)
            for event in answer["events"]:
                self._last_seq = event["seq"]
                self._on_event(event)
            status = self._daemon.call("train.status")
            self._show_departures(status)
            self._show_limits(status)
            is_slow = time.monotonic() - self._round_began_at > BRIEF_WAIT_S
            self._display.show(progress_of(status, self._name_of_run(status), is_slow=is_slow))
        except ControlError as error:
            # The daemon may have crashed. Its last events can then be read only in its log.
            if error.exit_code == UNREACHABLE:
                self._show_log(with_events=True)
            self._display.show(Progress(wait="the daemon does not answer"))

    def _show_log(self, *, with_events: bool) -> None:
        """Show the log's new warnings. Those that are also events come through the API, so they are
        shown only `with_events`."""
        if self._log is not None:
            for warning in logged_warnings(self._log.read(), with_events=with_events):
                self._display.warn(warning)

    def _on_event(self, event: Event) -> None:
        kind = event["kind"]
        data = event["data"]
        if kind == "train.warning" and data.get("kind") in PRINTED_BY_SCRIPT:
            return
        if kind in WARNINGS:
            name = self._name_of(data["peer"]) if "peer" in data else ""
            self._display.warn(warning_of(kind, data, name))
        elif kind == "gap":  # stands for events that the daemon no longer has
            self._display.say(MISSED_EVENTS)
        elif kind in DEPARTURES:
            self._departed.add(data["peer"])
        elif kind == "member.returned":
            self._departed.discard(data["peer"])
        elif kind == "train.state" and data["state"] in RUN_BOUNDARIES:
            self._partners = Partners()
            self._advised.clear()
        elif kind == "train.round" and data.get("merged") is None and "exchange_round" not in data:
            # A round with the key "exchange_round" has had no exchange yet.
            self._round_began_at = time.monotonic()
            # A lower number means a new run. The same number does not: a peer that has lost its
            # partners repeats its round.
            if data["round"] < self._partners.round:
                self._partners = Partners()
            # `add_round` returns the peers that have joined in this round.
            for peer in self._partners.add_round(data):  # type: ignore[arg-type]
                self._display.say(f"{self._name_of(peer)} takes part from round {data['round']}")

    def _show_departures(self, status: TrainStatus) -> None:
        is_under_way = status["state"] in (State.TRAINING, State.WAITING)
        if not is_under_way or status["round"] >= status["rounds"]:
            return
        neighbours = status["neighbour_states"]
        absent = {peer for peer in neighbours if neighbours[peer]["state"] in ABSENT_STATES}
        absent |= self._departed - set(neighbours)
        # An absent partner is reported once a round has ended without it. While this peer waits, no
        # round ends, so it is reported at once.
        is_waiting = status["state"] == State.WAITING
        for peer, last_round in self._partners.remove(absent, is_waiting=is_waiting).items():
            self._display.say(f"{self._name_of(peer)} takes no part after round {last_round}")

    def _show_limits(self, status: TrainStatus) -> None:
        """Say once in each run what slows it down. After the last round, the script reports that
        itself.
        """
        time_use = status["time"]
        if not time_use or status["state"] != State.TRAINING or status["merged"] is not None:
            return
        # `too_slow` is a warning, and `limit` names the bottleneck. Each is empty if there is none.
        too_slow = time_use["too_slow"]
        if too_slow and too_slow not in self._advised:
            self._advised.add(too_slow)
            self._display.warn(too_slow)
        limit = time_use["limit"]
        if limit and limit not in self._advised:
            self._advised.add(limit)
            share = f"steps take {100 * (time_use['steps_share'] or 0):.0f} % of the time"
            self._display.say(f"{share}, limited by {limit}; {time_use['advice']}")

    def _name_of(self, peer: str) -> str:
        if peer not in self._names:
            members = self._daemon.call("overlay.members")
            self._names = {member["peer"]: member["name"] for member in members}
        return self._names.get(peer) or peer[:8]

    def _name_of_run(self, status: TrainStatus) -> str:
        """Return the name that the script has given its run, or else the job's."""
        brief = status["job"]
        if brief is None:
            return ""
        if brief["run"] != self._run:
            job = self._daemon.call("job.show")["job"] or {}
            self._run_name = job.get("experiment", {}).get("run") or brief["name"]
            self._run = brief["run"]
        return self._run_name


def progress_of(status: TrainStatus, run: str, *, is_slow: bool) -> Progress:
    """Build the progress line from the daemon's answer to `train.status`.

    `run` is the run's name. `is_slow` says that the current round has lasted BRIEF_WAIT_S.
    """
    is_training = status["state"] == State.TRAINING
    wait = _wait_of(status) if is_slow or not is_training else ""

    # There are no figures before the run's length is known and its training has begun.
    if not status["rounds"] or not (status["round"] or is_training):
        return Progress(run, wait=wait)
    figures = [f"round {status['round']} of {status['rounds']}"]
    if is_training and status.get("loss") is not None:
        figures.append(f"loss {number(status['loss'])}")
    if not wait and (partners := status.get("mixed")) is not None:
        figures.append("1 partner" if partners == 1 else f"{partners} partners")
    if is_training and (time_use := status.get("time")):
        figures += _time_figures(time_use, is_brief=bool(wait))
    return Progress(run, status["round"] / status["rounds"], ", ".join(figures), wait)


def _time_figures(time_use: TimeUse, *, is_brief: bool) -> list[str]:
    """Format how the time is used. The most important figure comes first, because a terminal's row
    may be too short for all."""
    if time_use["steps_share"] is None:
        return []
    figures = [f"{100 * time_use['steps_share']:.0f} % in steps"]
    if is_brief:
        return figures
    if time_use["limit"]:
        figures.append(f"limited by {time_use['limit']}")
    if time_use["bytes_sent"]:
        figures.append(f"{size(time_use['bytes_sent'])} sent")
    if time_use["plan"]:
        figures.append(plan_in_words(time_use["plan"]))
    return figures


def _wait_of(status: TrainStatus) -> str:
    """Describe what the peer waits for; '' if it trains without waiting."""
    state = status["state"]
    if state == State.TRAINING:
        names = status["waiting"]["now"]
        return f"waiting for {', '.join(names)}" if names else ""
    if state == State.NO_SCRIPT:  # the daemon's reason would say how to start a script
        return "waiting for the script to call gossipd.attach"
    if state == State.IDLE and status["job"] is None:
        return "waiting for the network's job"
    return f"{state}: {status['reason']}" if status["reason"] else state
