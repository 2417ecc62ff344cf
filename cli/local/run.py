"""Runs `gossipd local JOB.toml`: trains a job with real daemons on this machine, and reports.

Rules kept here:
- there is one daemon per part of the data. All are connected before the job is submitted, so that
  they start together;
- with a training script, the command ends when the scripts have ended, and reports their last run;
- the peers measure all results, except for the final consensus distance, which is computed here
  from the exported models.
"""

from __future__ import annotations

import dataclasses
import importlib.util
import json
import math
import statistics
import sys
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from cli.arguments import job_of
from cli.launcher.display import open_display
from cli.launcher.watching import watching
from cli.local.daemons import (
    LocalPeer,
    PeerFailed,
    distance_of_exports,
    interrupt_on_sigterm,
    is_finished,
    local_peer,
    wait_until,
)
from cli.local.report import draw, report
from cli.local.scripts import RunningScript, Script, running_scripts
from cli.tables import number, percent
from daemon.job.life import State
from gossipd.client import TIMED_OUT, USAGE, ControlError
from gossipd.installing import install_command
from gossipd.printable import printable, unescaped
from gossipd.starting import saving_s
from gossipd.system.files import remove_tree
from gossipd.system.names import is_name, portable
from gossipd.system.output import write_or_drop
from gossipd.system.watchdog import open_watchdog
from learner.job.byzantine.attacks import parse_attack, why_cannot_act
from learner.job.defaults import as_submitted
from learner.job.edges import peer_names
from learner.job.reading import for_script, job_from_table, read_table
from learner.job.settings import Job
from learner.schema import Problem, SchemaError

POLL_S = 0.3
# How many daemons start at the same time. More would only compete for the CPU while they import
# PyTorch.
STARTERS = 4
# How long a script of --train may go on after its run, to save its model, beside `saving_s`.
# `gossipd start` gives it the same time.
SAVE_S = 30.0
MAX_HISTORY = 10_000  # rows per answer of metrics.get


@dataclass(frozen=True, slots=True)
class Setup:
    """What to run."""

    job: Job  # as it will be submitted
    names: tuple[str, ...]  # of the peers
    attack: str = ""
    liars: int = 0  # so many of the last peers are Byzantine, and use `attack`
    script: Script | None = None  # what each peer runs, if the job needs a script

    @property
    def parts(self) -> int:
        """The number of parts of the data; 0 if each peer uses all."""
        return self.job.partition.parts if self.job.partition.kind != "none" else 0

    def lies(self, index: int) -> bool:
        """Whether this peer is Byzantine."""
        return index >= len(self.names) - self.liars


@dataclass(slots=True)
class Peer:
    """One daemon with its metrics."""

    daemon: LocalPeer
    lies: bool = False
    now: dict[str, Any] = field(default_factory=dict)  # the newest metrics
    history: list[dict[str, Any]] = field(default_factory=list)  # of all rounds, oldest first
    script_run: dict[str, Any] = field(default_factory=dict)  # its last run, as in job.runs

    @property
    def name(self) -> str:
        """The peer's name in the report."""
        return self.daemon.name

    @property
    def finished(self) -> bool:
        """Whether this peer's training is finished."""
        return is_finished(self.now)

    def refresh(self) -> None:
        """Fetch new metrics. Raises PeerFailed if the peer cannot train or has ended."""
        since = self.history[-1]["round"] + 1 if self.history else 0
        answer = self.daemon.ask("metrics.get", since=since, limit=MAX_HISTORY)
        if answer is None:
            return
        self.now = answer["current"]
        # The row of the merge is left out of the history; `now` has the figures after it.
        self.history += [row for row in answer["history"] if row.get("merged") is None]
        if self.now["state"] == State.FAILED:
            raise PeerFailed(f"{self.name}: {self.now['reason']}")

    def last(self, key: str) -> Any:
        """The newest value of a metric that is not None."""
        if (current := self.now.get(key)) is not None:
            return current
        return next((r[key] for r in reversed(self.history) if r.get(key) is not None), None)

    def total(self, key: str) -> int:
        """The sum of a metric over all rounds."""
        return sum(row.get(key) or 0 for row in self.history)


def run_local(
    job: Job,
    *,
    source: str,
    peers: int | None = None,
    as_json: bool = False,
    png: Path | None = None,
    export: Path | None = None,
    limit_s: float = 600.0,
    data_dir: str = "",
    attack: str = "",
    liars: int = 1,
    script: Script | None = None,
) -> int:
    """Run a job and print the results. Returns the exit code (5: not finished within the limit).

    `source` names the job in error messages. `data_dir` is the folder with torchvision data sets.
    Raises SchemaError if the job does not suit the other arguments."""
    if job.trains_script and not script:
        hint = "write --train 'python train.py'"
        raise SchemaError([Problem("command line", "--train", "the job needs a script", hint)])
    if not job.trains_script:
        script = None
    setup = setup_for(job, peers=peers, source=source, attack=attack, liars=liars if attack else 0)
    setup = dataclasses.replace(setup, script=script)
    interrupt_on_sigterm()
    folder = Path(tempfile.mkdtemp(prefix="gossipd-local-"))
    try:
        check_outputs(png, export)
        summary = run(setup, folder, export=export, limit_s=limit_s, data_dir=data_dir,
            quiet=as_json)  # fmt: skip
        print(json.dumps(summary) if as_json else report(summary, of_script=job.trains_script))
        if png:
            draw(summary, png)
    except (PeerFailed, ControlError, TimeoutError) as error:
        separator = "" if str(error).endswith("\n") else " "
        print(f"gossipd local: {error}{separator}(logs are in {folder})", file=sys.stderr)
        return error.exit_code if isinstance(error, ControlError) else 1
    except KeyboardInterrupt:
        remove_tree(folder, ignore_errors=True)
        print("gossipd local: interrupted; every process was stopped", file=sys.stderr)
        return 130
    remove_tree(folder, ignore_errors=True)
    if not summary["finished"]:
        print(f"gossipd local: not finished within {limit_s:g} s; raise --limit", file=sys.stderr)
        return TIMED_OUT
    return 0


def script_job(peers: int, file: Path | None = None) -> Job:
    """Return the job for a script, with one part for each of `peers`, unless the job's `file` sets
    the parts. Without a file, the script decides the algorithm and the length, as with `gossipd
    run`. Raises SchemaError."""
    if file is not None:
        if not job_of(file, has_script=True).trains_script:  # also reports the file's mistakes
            hint = 'write model.name = "script"'
            raise SchemaError([Problem(str(file), "model.name", "is a built-in model", hint)])
        written = for_script(read_table(file))
        written.setdefault("partition", {}).setdefault("parts", peers)
        return job_from_table(written, source=str(file))
    table = {
        "model": {"name": "script"},
        "partition": {"parts": peers},
        "training": {"min_peers": peers},
    }
    return job_from_table(table, source="command line")


def setup_for(
    job: Job, *, peers: int | None, source: str, attack: str = "", liars: int = 0
) -> Setup:
    """Choose the peers: by default one for each part of the data. Raises SchemaError.

    Their names come from the job's list of edges, or else are peer0, peer1, …. The job is changed
    so that training waits until all peers are connected.
    """
    names = peer_names(job.gossip.edges, peers or job.partition.parts)
    count = peers or len(names)
    problems = []
    if count != len(names):
        hint = f"leave out --peers, or write {len(names)}"
        problems.append(Problem(source, "gossip.edges", f"name {len(names)} peers", hint))
    if count > job.partition.parts and job.partition.kind != "none":
        message = f"is {job.partition.parts}, too few for {count} peers"
        problems.append(Problem(source, "partition.parts", message, "each peer needs its own part"))
    if liars >= count:
        message = f"{liars} of {count} peers would be malicious"
        problems.append(Problem("command line", "--liars", message, "some must be honest"))
    if attack:
        try:
            parse_attack(attack)
        except ValueError as error:
            problems.append(Problem("command line", "--lie", str(error)))
        if reason := why_cannot_act(attack, trains_script=job.trains_script):
            problems.append(Problem("command line", "--lie", reason))
    if problems:
        raise SchemaError(problems)
    training = dataclasses.replace(job.training, min_peers=count)
    return Setup(dataclasses.replace(job, training=training), names, attack, liars)


def check_outputs(png: Path | None, export: Path | None) -> None:
    """Check before the run that its results can be written. Raises ControlError."""
    if png and importlib.util.find_spec("matplotlib") is None:
        raise ControlError(USAGE, f"pictures need matplotlib: {install_command('plot')}")
    try:
        if export:
            export.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise ControlError(USAGE, f"cannot write into {export}: {error}") from None


# The run.


def run(
    setup: Setup, folder: Path, *, export: Path | None, limit_s: float, data_dir: str, quiet: bool
) -> dict[str, Any]:
    """Start the daemons, train, stop them, and return the summary. Raises PeerFailed, ControlError,
    TimeoutError."""
    began = time.monotonic()
    line = ProgressLine(shown=not quiet and sys.stderr.isatty())
    with ExitStack() as stack:
        stack.callback(line.clear)
        line.show(f"starting {len(setup.names)} daemons")
        peers = start(setup, folder, stack, data_dir=data_dir)
        # The stack unwinds in reverse order, so this runs before it waits for any daemon.
        stack.callback(end_together, peers)
        is_done = True  # false if the time limit comes before the scripts have ended
        if setup.script is None:
            watch(peers, setup.job, began + limit_s, line)
        else:
            line.clear()
            is_done = run_scripts(setup, setup.script, peers, began + limit_s, quiet=quiet)
        distance = export_all(peers, export or folder)
    summary = summarise(setup, peers, distance, time.monotonic() - began)
    summary["finished"] &= is_done
    return summary


@dataclass(frozen=True, slots=True)
class ProgressLine:
    """A progress line that overwrites itself; only on a terminal."""

    shown: bool

    def show(self, text: str) -> None:
        """Replace the line by this text."""
        if self.shown:
            write_or_drop(unescaped(sys.stderr), f"\r\x1b[K{printable(text)}")

    def clear(self) -> None:
        """Remove the line."""
        self.show("")


def start(setup: Setup, folder: Path, stack: ExitStack, *, data_dir: str) -> list[Peer]:
    """Start all daemons, connect them and submit the job. Raises PeerFailed, TimeoutError."""
    config = folder / "gossipd.toml"
    # The job is the user's own file. So allow all code and files that it names (`local_names`), and
    # let its code run even on a system without a sandbox.
    allowed = json.dumps(setup.job.local_names())
    config.write_text(f'[learner]\nallow = {allowed}\ncode = "ask-unconfined"\n', "utf-8")
    common_flags = ["--config", str(config), "--profile", "local"]
    common_flags += ["--datasets", str(Path(data_dir).absolute())]

    def start_peer(index: int, *flags: str) -> Peer:
        part = ["--part", f"{index + 1}/{setup.parts}"] if setup.parts else []
        # The folder has a number and not a name, because the path of a Unix socket must be short.
        home = folder / str(index)
        daemon = local_peer(
            setup.names[index], home, [*common_flags, *part, *lie(setup, index), *flags]
        )
        return Peer(stack.enter_context(daemon), setup.lies(index))

    first = start_peer(0)
    with ThreadPoolExecutor(STARTERS) as pool:
        join = ("--join", first.daemon.ticket)
        others = [pool.submit(start_peer, index, *join) for index in range(1, len(setup.names))]
    peers = [first, *(future.result() for future in others)]
    wait_until(lambda: all_there(peers), 30 + len(peers), "all daemons know each other")
    first.daemon.call("job.submit", job=as_submitted(setup.job))
    # A job with code or a base needs the approval of each other peer's owner.
    if setup.job.brings_code or setup.job.model.base:
        for peer in peers[1:]:
            peer.daemon.approve()
    return peers


def lie(setup: Setup, index: int) -> list[str]:
    """Return the flags that make peer `index` Byzantine and name its accomplices, if it lies."""
    if not setup.lies(index):
        return []
    others = [n for i, n in enumerate(setup.names) if setup.lies(i) and i != index]
    return ["--lie", setup.attack, *(flag for name in others for flag in ("--lie-with", name))]


def all_there(peers: Sequence[Peer]) -> bool:
    """Whether every daemon sees all others as members."""
    answers = [peer.daemon.ask("overlay.members") or [] for peer in peers]
    return all(
        sum(member["state"] == "alive" for member in members) == len(peers) for members in answers
    )


def watch(peers: Sequence[Peer], job: Job, until: float, line: ProgressLine) -> None:
    """Show the progress until all have finished or the monotonic time `until` is reached. Raises
    PeerFailed."""
    while True:
        for peer in peers:
            peer.refresh()
        line.show(progress(peers, job))
        if all(peer.finished for peer in peers) or time.monotonic() > until:
            return
        time.sleep(POLL_S)


def run_scripts(
    setup: Setup, script: Script, peers: Sequence[Peer], until: float, *, quiet: bool
) -> bool:
    """Run the scripts, and fetch the metrics of their last run. Returns False if the monotonic time
    `until` came first. Raises PeerFailed, ControlError."""
    daemons = [peer.daemon for peer in peers]
    with ExitStack() as stack:
        watchdog = stack.enter_context(open_watchdog())
        if not quiet:
            display = stack.enter_context(open_display("gossipd local"))
            stack.enter_context(watching(daemons[0].target, display, log=None))
        scripts = stack.enter_context(
            running_scripts(script, daemons, watchdog, parts=setup.parts, quiet=quiet)
        )
        # `is_shown` is true for a script in place of a job file, and false for one of --train.
        is_done = _await_scripts(scripts, peers, until, may_cut_short=not script.is_shown)
    for peer in peers:
        peer.refresh()
        # What a script reports of the final model is stored with its run, and not with a round.
        runs = (peer.daemon.ask("job.runs") or {}).get("runs", ())
        peer.script_run = next((run for run in runs if run["is_current"]), {})
    return is_done


def _await_scripts(
    scripts: Sequence[RunningScript], peers: Sequence[Peer], until: float, *, may_cut_short: bool
) -> bool:
    """Wait until the scripts have ended and their run is finished. Returns False if the monotonic
    time `until` comes first.

    A script may loop forever after its run. So with `may_cut_short`, stop waiting when it has had
    time to save, and return True, unless the script may start another run.
    """
    finished_at = math.inf  # since when all peers have finished; infinity while any peer has not
    while time.monotonic() < until:
        have_ended = [script.has_ended() for script in scripts]
        trainings = [peer.daemon.ask("train.status") or {} for peer in peers]
        for script, training, has_ended in zip(scripts, trainings, have_ended, strict=True):
            if training.get("state") == State.FAILED:
                raise PeerFailed(f"{script.name}: {training['reason']}")
            if has_ended and training.get("state") == State.NO_SCRIPT:
                finding = f"the script of {script.name} has ended, but its peer waits for one"
                hint = "it must call gossipd.attach for each run (gossipd manual scripts)"
                raise PeerFailed(f"{finding}; {hint}")
        # A script may start another run, so peers that had finished can be training again.
        if not all(map(is_finished, trainings)):
            finished_at = math.inf
        elif all(have_ended):
            return True
        elif may_cut_short:
            finished_at = min(finished_at, time.monotonic())
            save_s = SAVE_S + saving_s(peers[0].daemon.target)
            if time.monotonic() - finished_at > save_s and not _has_named_runs(peers[0]):
                return True
        time.sleep(POLL_S)
    return False


def _has_named_runs(peer: Peer) -> bool:
    """Whether the script has a config or names its runs, and so may start another run."""
    job = peer.daemon.call("job.show")["job"]
    # Only the job of such a script has an experiment's number above 0.
    return bool(job.get("experiment", {}).get("number"))


def progress(peers: Sequence[Peer], job: Job) -> str:
    """Format the round of the slowest peer, and one figure."""
    words = [f"round {min(peer.now.get('round', 0) for peer in peers)} of {job.training.rounds}"]
    honest = [peer for peer in peers if not peer.lies]
    if (accuracy := mean(peer.last("accuracy_after") for peer in honest)) is not None:
        words.append(f"accuracy {percent(accuracy)}")
    elif (loss := mean(peer.last("test_loss") for peer in honest)) is not None:
        words.append(f"test loss {number(loss)}")
    elif (distance := mean(peer.last("consensus_distance") for peer in peers)) is not None:
        words.append(f"consensus distance {number(distance, 3)}")
    return ", ".join(words)


def export_all(peers: Sequence[Peer], folder: Path) -> float | None:
    """Write every model as NAME.safetensors. Returns the consensus distance of the honest peers.
    Raises ControlError."""
    files = [f"{peer.name.replace('/', '_')}.safetensors" for peer in peers]
    # `portable` rewrites a name that this system does not allow for a file.
    paths = [folder.absolute() / (file if is_name(file) else portable(file)) for file in files]
    for peer, path in zip(peers, paths, strict=True):
        peer.daemon.export_model(path)
    return distance_of_exports([p for p, peer in zip(paths, peers, strict=True) if not peer.lies])


def end_together(peers: Sequence[Peer]) -> None:
    """Ask all to end, so that they stop at the same time instead of one after another."""
    for peer in peers:
        peer.daemon.ask_to_end()


# The results.


def summarise(
    setup: Setup, peers: Sequence[Peer], distance: float | None, seconds: float
) -> dict[str, Any]:
    """Collect all results in a dictionary, which --json prints and `report` formats."""
    names = {peer.daemon.peer_id: peer.name for peer in peers}
    rows = [row for peer in peers for row in peer.history]
    # A row's `at` is the end of its round, so this is the start of the earliest round.
    began = min((row["at"] - row["round_s"] for row in rows), default=0.0)
    honest = [peer for peer in peers if not peer.lies]
    return {
        "job": setup.job.name,
        # A script may have chosen another number of rounds than the job file.
        "rounds": (setup.script and peers[0].now.get("rounds")) or setup.job.training.rounds,
        "finished": all(peer.finished for peer in peers),
        "attack": setup.attack,
        "mean_accuracy": mean(peer.last("accuracy_after") for peer in honest),
        "mean_test_loss": mean(peer.last("test_loss") for peer in honest),
        "consensus_distance": distance,
        "training_s": max((row["at"] for row in rows), default=0.0) - began,
        "seconds": seconds,
        "peers": [_peer_summary(peer, names) for peer in peers],
    }


def _peer_summary(peer: Peer, names: dict[str, str]) -> dict[str, Any]:
    weights = peer.last("weights") or {}  # its mixing weights, by the partner's id
    return {
        "name": peer.name,
        "peer": peer.daemon.peer_id,
        "lies": peer.lies,
        "state": peer.now.get("state"),
        "part": peer.now.get("part"),
        "round": peer.now.get("round"),
        "loss": peer.last("loss"),
        "accuracy": peer.last("accuracy_after"),
        "test_loss": peer.last("test_loss"),
        "reported": peer.last("reported"),
        "final_metrics": peer.script_run.get("metrics") or {},
        "earlier_metrics": peer.script_run.get("earlier_metrics") or {},
        "last": peer.now.get("last"),
        "shortfall": peer.now.get("shortfall", ""),
        "consensus_distance": peer.last("consensus_distance"),
        "own_weight": peer.last("own_weight"),
        "weights": {names.get(other, other): weight for other, weight in weights.items()},
        "missing": peer.total("missing"),
        "bytes_sent": peer.total("bytes_sent"),
        "history": peer.history,
    }


def mean(values: Any) -> float | None:
    """The mean of all finite values, or None."""
    known = [value for value in values if value is not None and math.isfinite(value)]
    return statistics.fmean(known) if known else None
