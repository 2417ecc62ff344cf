"""Do one run: open the lines, start the processes, and turn their traces into figures.

Models are scored after all processes have ended, so that this costs no measured time.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from statistics import mean, median
from typing import Any

from benchmarks.helpers.namespaces import Host
from benchmarks.helpers.processes import machine_ticks
from benchmarks.helpers.round_costs import with_program
from benchmarks.quality.__main__ import ROOT
from benchmarks.real_lines.lines import (
    UPLOAD_STEPS,
    dropping_link,
    open_lines,
    upload_mbit,
    uploaded_mb,
)
from benchmarks.real_lines.programs import START, Setup
from benchmarks.real_lines.runs import CASES, FLOWER, RELEASE, ROUND_STEPS, Figures, Run
from benchmarks.real_lines.tasks import TASKS, load_weights, model_bytes, script_of
from benchmarks.real_lines.timing import Trace
from benchmarks.rounds.flower import OFFLINE
from cli.local.daemons import (
    JOB_S,
    LocalPeer,
    PeerFailed,
    end_process,
    is_finished,
    local_peer,
    wait_until,
)
from learner.lab.run import torch_threads

RELEASE_COMMIT = "4993cb2be"
PORT = 7400  # each host has its own namespace, so it is always free
START_S = 600.0  # for many processes that import PyTorch at the same time
POLL_S = 0.5
MAX_EVENTS = 5000
LOAD_KERNELS = "from learner.kernels.loading import load; load()"


@dataclass(frozen=True, slots=True)
class Program:
    """A running script, client or server. Its output is beside its `trace`."""

    process: subprocess.Popen[bytes]
    trace: Path

    def has_ended(self) -> bool:
        """Raises PeerFailed if it has failed."""
        if self.process.poll():
            output = self.trace.with_suffix(".log").read_text()[-2000:]
            raise PeerFailed(f"{self.trace.stem} has failed:\n{output}")
        return self.process.returncode == 0


def measure(run: Run, data: Path, folder: Path, *, has_curves: bool = True) -> Figures:
    """Do a run in an empty folder. Unless it `has_curves`, only gossipd's final models are scored,
    which saves minutes. Raises NoNamespaces, PeerFailed, TimeoutError."""
    if run.way == FLOWER:
        return _measure_flower(run, data, folder)
    return _measure_gossipd(run, data, folder, has_curves=has_curves)


def _measure_gossipd(run: Run, data: Path, folder: Path, *, has_curves: bool) -> Figures:
    case = CASES[run.case]
    source = _unpack_release(folder / "release") if run.way == RELEASE else ROOT
    # Otherwise only the first run with each source would wait for the compiler.
    subprocess.run([*with_program(source), sys.executable, "-P", "-c", LOAD_KERNELS], check=True)
    with ExitStack() as stack:
        if run.is_reference:
            hosts = [Host("127.0.0.1", ())] * run.owners
        else:
            hosts, _ = stack.enter_context(open_lines(upload_mbit(run)))
        peers = _start_daemons(stack, hosts, source, folder, is_secure=case.is_secure)
        programs = []
        for owner, (host, peer) in enumerate(zip(hosts, peers, strict=True)):
            prefix = [*host.prefix, *with_program(source), f"GOSSIPD_DATA_DIR={peer.data_dir}"]
            prefix.append(f"PYTHONPATH={source}{os.pathsep}{ROOT}")  # ROOT for the benchmark
            setup = Setup(run, str(data), str(folder / f"script{owner}.trace"), owner)
            programs.append(_start(stack, prefix, setup))
        wait_until(
            lambda: programs[0].has_ended() or bool(peers[0].call("metrics.get")["history"]),
            START_S,
            "the first round",
            poll_s=POLL_S,
        )
        used_before, all_before = machine_ticks()
        every_s = run.steps * run.step_ms / 1000 / max(1, case.drops)
        with dropping_link(hosts[0], hosts[-1], drops=case.drops, every_s=every_s):
            _await_end(run, programs)
        used_after, all_after = machine_ticks()
        line_mb = [] if run.is_reference else [uploaded_mb(host) for host in hosts]
        wait_until(
            lambda: all(is_finished(peer.call("train.status")) for peer in peers), JOB_S, "the end"
        )
        histories = [peer.call("metrics.get", limit=run.steps)["history"] for peer in peers]
        statuses = [peer.call("node.status") for peer in peers]
        events = [
            event
            for peer in peers
            for prefix in ("link.down", "member.suspect", "member.dead")
            for event in peer.events(prefix, limit=MAX_EVENTS)
        ]

    (folder / "metrics.json").write_text(json.dumps(histories))
    (folder / "events.json").write_text(json.dumps(events))
    traces = [Trace.read(program.trace) for program in programs]
    to_unix_s = time.time() - time.monotonic()
    began_at = to_unix_s + min(trace.first_step_at for trace in traces)
    ended_at = to_unix_s + min(trace.ended_at for trace in traces)
    kinds = [event["kind"] for event in events if began_at <= event["at"] <= ended_at]
    exchange_bytes = max(map(_median_upload_bytes, histories))
    if not has_curves:
        traces = [replace(trace, snapshots=trace.snapshots[-1:]) for trace in traces]
    return replace(
        _figures(run, data, traces, models=traces, line_mb=line_mb),
        messages_mb=[sum(row.get("bytes_sent") or 0 for row in rows) / 1e6 for rows in histories],
        control_kbit=max(s["traffic"]["control_sent"] / s["uptime_s"] for s in statuses) * 8 / 1000,
        plans=[_count_plans(rows) for rows in histories],
        missing=sum(row.get("missing") or 0 for rows in histories for row in rows),
        exchange_bits=32 * exchange_bytes / model_bytes(run.task),
        planned_bits=_planned_bits(histories),
        taking_part=min(map(mixed_rounds, histories)) * ROUND_STEPS / run.steps,
        lost_links=kinds.count("link.down"),
        suspicions=len(kinds) - kinds.count("link.down"),
        busy=(used_after - used_before) / max(1, all_after - all_before),
    )


def _exchanges(history: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the rounds that have ended with an exchange, without the final merge."""
    return [row for row in history if "exchange_round" not in row and row.get("merged") is None]


def _median_upload_bytes(history: list[dict[str, Any]]) -> float:
    return float(median(row.get("bytes_sent") or 0 for row in _exchanges(history)))


def mixed_rounds(history: list[dict[str, Any]]) -> int:
    """Count the rounds whose steps were averaged with those of other owners."""
    rows = [row for row in _exchanges(history) if row.get("mixed") and row.get("own_weight") != 0]
    return sum(row["plan"]["rounds"] if row.get("plan") else 1 for row in rows)


def _unpack_release(folder: Path) -> Path:
    """Unpack the release without its benchmarks, which would hide this one."""
    folder.mkdir()
    archive = subprocess.check_output(["git", "-C", ROOT, "archive", RELEASE_COMMIT])
    command = ["tar", "-x", "--anchored", "--exclude=benchmarks", "-C", str(folder)]
    subprocess.run(command, input=archive, check=True)
    return folder


def _start_daemons(
    stack: ExitStack, hosts: Sequence[Host], source: Path, folder: Path, *, is_secure: bool
) -> list[LocalPeer]:
    """Start a network in which all have approved a job that says only `min_peers`, and perhaps
    asks for secure aggregation."""
    peers: list[LocalPeer] = []
    for owner, host in enumerate(hosts):
        flags = ["--listen", f"{host.address}:0"]
        if peers:
            flags += ["--join", peers[0].ticket]
        prefix = [*host.prefix, *with_program(source)]
        name = f"owner{owner}"
        peers.append(stack.enter_context(local_peer(name, folder / name, flags, prefix=prefix)))
    job = {"model": {"name": "script"}, "training": {"min_peers": len(hosts)}}
    if is_secure:
        job["privacy"] = {"secure_aggregation": True}
    peers[0].call("job.submit", job=job)
    for peer in peers:
        peer.approve()
    return peers


def _planned_bits(histories: list[list[dict[str, Any]]]) -> float:
    bits = [row["plan"]["bits"] for rows in histories for row in rows if row.get("plan")]
    return mean(bits) if bits else 0.0


def _count_plans(history: list[dict[str, Any]]) -> dict[str, int]:
    """Count the exchanges that had a plan. Plans that differ only in their bits count together."""
    groups: dict[tuple[bool, int, int], list[float]] = {}
    for row in history:
        plan = row.get("plan")
        if plan and row.get("merged") is None:  # the merge's row repeats the last plan
            key = (not plan["bits"], plan["rounds"], plan.get("fragments", 1))
            groups.setdefault(key, []).append(plan["bits"])
    counts = {}
    for (is_whole, rounds, fragments), bits in groups.items():
        size = "whole" if is_whole else f"{mean(bits):.2f}"
        counts[f"{size}/{rounds}/{fragments}"] = len(bits)
    return counts


def _measure_flower(run: Run, data: Path, folder: Path) -> Figures:
    # The processes inherit only Python's settings, and so no proxy.
    settings = {name: value for name, value in os.environ.items() if name.startswith("PYTHON")}
    settings |= OFFLINE | {"HOME": str(folder), "PYTHONPATH": str(ROOT)}
    environment = ["env", "-i", *(f"{name}={value}" for name, value in settings.items())]
    with ExitStack() as stack:
        hosts, server_host = stack.enter_context(open_lines(upload_mbit(run)))
        address = f"{server_host.address}:{PORT}"
        setup = Setup(run, str(data), str(folder / "server.trace"), None, address)
        server = _start(stack, [*server_host.prefix, *environment], setup)
        listeners = [*server_host.prefix, "ss", "-Hlt", f"sport = {PORT}"]
        wait_until(
            lambda: server.has_ended() or bool(subprocess.check_output(listeners)),
            START_S,
            "Flower's server listens",
            poll_s=POLL_S,
        )
        clients = []
        for owner, host in enumerate(hosts):
            setup = replace(setup, trace=str(folder / f"client{owner}.trace"), owner=owner)
            clients.append(_start(stack, [*host.prefix, *environment], setup))
        _await_end(run, [server, *clients])
        line_mb = [uploaded_mb(host) for host in hosts]
    model = Trace.read(server.trace)
    traces = [replace(Trace.read(client.trace), ended_at=model.ended_at) for client in clients]
    return _figures(run, data, traces, models=[model], line_mb=line_mb)


def _start(stack: ExitStack, prefix: Sequence[str], setup: Setup) -> Program:
    trace = Path(setup.trace)
    command = [*prefix, sys.executable, "-P", "-c", START, json.dumps(asdict(setup))]
    with trace.with_suffix(".log").open("w") as log:
        # Linux may share the CPU between sessions first, so that all scripts would count as one.
        process = subprocess.Popen(
            command, stdout=log, stderr=log, cwd=trace.parent, start_new_session=True
        )
    stack.callback(end_process, process)
    return Program(process, trace)


def _await_end(run: Run, programs: Sequence[Program]) -> None:
    """Wait for all programs."""

    def have_ended() -> bool:
        ended = [program.has_ended() for program in programs]  # each one may raise
        return all(ended)

    # Enough for two whole models to each other owner in every ten steps.
    upload_steps = 2 * run.owners * UPLOAD_STEPS * max(CASES[run.case].slowness) / 10
    limit_s = START_S + run.steps * (1 + upload_steps * run.step_ms / 1000)
    wait_until(have_ended, limit_s, "the scripts end", poll_s=POLL_S)


def _figures(
    run: Run, data: Path, traces: list[Trace], *, models: list[Trace], line_mb: list[float]
) -> Figures:
    """The times come from the owners' `traces`, and the scores from the snapshots of `models`."""
    if idle := [owner for owner, trace in enumerate(traces) if not trace.steps]:
        raise PeerFailed(f"the run has ended before owner {idle[0]} took a step")
    began_at = min(trace.first_step_at for trace in traces)
    curves = []
    script = script_of(run, data, 0)
    for trace in models:
        curve = []
        for at, weights in trace.snapshots:
            load_weights(script.model, weights)
            with torch_threads(1):
                curve.append((round(at - began_at, 2), script.score()))
        curves.append(curve)
    scores = [score for curve in curves if (score := curve[-1][1]) is not None]
    worst = max if TASKS[run.task].scores_loss else min
    return Figures(
        total_s=max(trace.ended_at for trace in traces) - began_at,
        share=min(trace.steps_s / (trace.ended_at - began_at) for trace in traces),
        step_ms=max(1000 * trace.steps_s / trace.steps for trace in traces),
        steps=min(trace.steps for trace in traces),
        score=worst(scores) if scores and len(scores) == len(curves) else None,
        curves=curves,
        line_mb=line_mb,
    )
