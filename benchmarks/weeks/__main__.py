"""Eight sites on bad lines train one model, while the things of real weeks happen to them.

    python -m benchmarks.weeks [--minutes 25] [--seed 1] [--calm FILE] [--sites 8]
        [--hidden N N] [--script] [--no-stranger] [--control] [--json]

Each site is a network namespace with a slow line of its own: every second one has 30 Mbit/s, the
others have 4. They train a model of 20 MB with real daemons. Lines are cut, machines suspended,
processes killed, a disk fills up, a clock jumps, and a stranger visits with data that do not fit;
the seed chooses which site each event hits. What ends with an error is started again, as systemd
does it. No command is given.

Exit code 1 if an invariant is broken:

- after no return does any site lose more than 2 points of held-out accuracy;
- at the end, the accuracy is at most 2 points below that of an undisturbed run at the same round
  (mean of all sites);
- a site that was cut off or suspended trains with the others again within 30 s, or within the time
  of one transfer of the model on its line; after anything else, within two minutes;
- in its first ten minutes a daemon may take memory, then at most 20 MB more (use --minutes 60).

With --script, a training script takes the steps, with the default algorithm and the automatic plan.
Its model has 1 MB. No stranger visits, and a return may take two minutes.

With --control, nothing happens at the times of the events, and the same is checked. What breaks
then is due to the slow lines alone.

The undisturbed run has fast lines. It is made after the trial and takes some minutes. With --calm,
its accuracies are kept in a file, and read from there if they are in it: make it once for several
seeds, with --minutes 0. Trials can run beside each other. Needs root, `ip`, `tc` and a C compiler.
"""

from __future__ import annotations

import argparse
import json
import shlex
import statistics
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np

from benchmarks.helpers.processes import machine
from benchmarks.weeks import events
from benchmarks.weeks.invariants import (
    BACK_S,
    RESTARTED_S,
    Event,
    Record,
    back_after_s,
    broken,
    calm_at,
    growth_mb,
    has_settled,
)
from benchmarks.weeks.lines import open_lines
from benchmarks.weeks.sites import Site, open_site
from cli.local.daemons import interrupt_on_sigterm, is_finished, wait_until
from cli.local.run import Peer, all_there

SITES = 8
HIDDEN = [2048, 2304]  # 4,874,506 values of float32, with little to compute
SCRIPT_HIDDEN = [448, 512]
FAST_MBIT, SLOW_MBIT, CALM_MBIT = 30.0, 4.0, 1000.0
CALM_ROUNDS = 60
START_S, ROUND_S = 300.0, 60.0  # at most, on a busy machine
LOOK_S, WEIGH_S = 2.0, 30.0
FOR_EVER = 1_000_000
JOB = """
name = "weeks"
[model]
name = "mlp"
options = {{hidden = {hidden}}}
[data]
source = "digits"
[partition]
kind = "dirichlet"  # each site has few of some digits
parts = {sites}
[optimizer]
lr = 0.02
[training]
rounds = {rounds}
local_steps = 10
batch_size = 16
evaluate_every = 1
[gossip]
wire = "int8"
degree = 4
"""
SCRIPT_JOB = """
name = "weeks"
model.name = "script"
training.min_peers = 1
training.rounds = {rounds}
training.evaluate_every = 1
"""


@dataclass(frozen=True)
class Training:
    """What the sites train."""

    hidden: list[int]
    is_script: bool

    def job(self, sites: int, rounds: int) -> str:
        """The job's file."""
        template = SCRIPT_JOB if self.is_script else JOB
        return template.format(sites=sites, rounds=rounds, hidden=self.hidden)

    def flags(self, part: int, sites: int) -> tuple[str, ...]:
        """The flags of the daemon with this part, counted from 1."""
        if not self.is_script:
            return "--part", f"{part}/{sites}"
        script = Path(__file__).with_name("script.py")
        words = [sys.executable, script, *self.hidden, part - 1, sites]
        return "--approve", "--train", shlex.join(map(str, words))


def main(argv: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.weeks",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("--minutes", type=float, default=25.0, help="the events are spread over this time (25)")
    add("--seed", type=int, default=1)
    add("--calm", type=Path, metavar="FILE", help="accuracies of the undisturbed run")
    add("--keep", type=Path, metavar="DIR", help="a new folder for the sites' data and logs")
    add("--sites", type=int, default=SITES, help=f"two or more ({SITES})")
    add("--hidden", type=int, nargs=2, metavar="N", help="the layers of the model")
    add("--script", action="store_true", help="train a script under a plan")
    add("--no-stranger", action="store_true", help="it may try for a minute to reach the founder")
    add("--control", action="store_true", help="leave out all trouble, but keep the slow lines")
    add("--json", action="store_true", help="print one JSON object")
    arguments = parser.parse_args(argv)
    if arguments.sites < 2:
        parser.error("--sites is 2 or more")
    hidden = arguments.hidden or (SCRIPT_HIDDEN if arguments.script else HIDDEN)
    interrupt_on_sigterm()
    with ExitStack() as stack:
        temporary = tempfile.TemporaryDirectory(prefix="gossipd-weeks-", ignore_cleanup_errors=True)
        folder = (arguments.keep or Path(stack.enter_context(temporary))).absolute()
        found = measure(
            folder,
            arguments.minutes,
            arguments.seed,
            arguments.calm,
            count=arguments.sites,
            training=Training(hidden, arguments.script),
            has_stranger=not (arguments.no_stranger or arguments.script),
            is_control=arguments.control,
        )
    if arguments.json:
        print(json.dumps(found))
    else:
        print("\n".join([f"{key}: {value}" for key, value in found.items() if key != "broken"]))
    for sentence in found["broken"]:
        print(f"BROKEN {sentence}", file=sys.stderr)
    return 1 if found["broken"] else 0


def measure(
    folder: Path,
    minutes: float,
    seed: int,
    calm_file: Path | None,
    *,
    count: int,
    training: Training,
    has_stranger: bool,
    is_control: bool,
) -> dict[str, Any]:
    """All results, for `count` sites. Raises NoNamespaces, PeerFailed, TimeoutError."""
    facts = machine()
    records, happened = (
        disturbed(
            folder / "trial",
            60 * minutes,
            seed,
            count,
            training,
            has_stranger=has_stranger,
            is_control=is_control,
        )
        if minutes
        else ([], [])
    )
    ended = time.time()
    rounds = max((r.rounds[-1].number for r in records if r.rounds), default=CALM_ROUNDS)
    calm = undisturbed(folder / "calm", rounds, calm_file, count, training)
    return {
        "machine": facts,
        "seed": seed,
        "control": is_control,
        "calm_accuracy": calm_at(calm, rounds),
        "sites": {
            record.name: {
                "round": record.rounds[-1].number if record.rounds else 0,
                "accuracy": record.accuracy,
                "growth_mb": growth_mb(record),
            }
            for record in records
        },
        "back_after_s": {
            str(event): back_after_s(records, event)
            for event in happened
            if {*event.sites} <= {record.name for record in records}  # not for the stranger
        },
        "broken": broken(
            records, happened, calm, ended, back_s=RESTARTED_S if training.is_script else BACK_S
        ),
    }


def disturbed(
    folder: Path,
    length_s: float,
    seed: int,
    count: int,
    training: Training,
    *,
    has_stranger: bool,
    is_control: bool,
) -> tuple[list[Record], list[Event]]:
    """The trial."""
    plans, disk, clock = events.plan(count, seed)
    plans = [plan for plan in plans if has_stranger or plan.trouble is not events.visit]
    rates = [SLOW_MBIT if number % 2 else FAST_MBIT for number in range(count)] + [FAST_MBIT]
    with ExitStack() as stack:
        lines = stack.enter_context(open_lines(rates))
        environment = {clock: events.own_clock(folder / f"{clock}")}
        stack.enter_context(events.small_disk(folder / f"{disk}" / "data"))
        sites = [
            stack.enter_context(open_site(n, line, folder, environment.get(n, ())))
            for n, line in enumerate(lines)
        ]
        *members, stranger = sites
        ticket = start(members, FOR_EVER, training)
        stranger.flags = ("--join", ticket, "--data", f"npz:{_strange_data(folder)}")
        began, happened = time.time(), []
        steps = sorted(
            (began + share * length_s, number, is_end)
            for number, plan in enumerate(plans)
            for share, is_end in ((plan.begin, False), (plan.end, True))
        )
        troubles = [ExitStack() for _ in plans]
        begins = [0.0] * len(plans)
        for at, number, is_end in steps:
            watch(members, at)
            plan, trouble = plans[number], troubles[number]
            say(f"{'end of ' if is_end else ''}{plan.kind}: {plan.sites}")
            if not is_end:
                begins[number] = time.time()
                for site in () if is_control else plan.sites:
                    trouble.enter_context(plan.trouble(sites[site]))
                continue
            trouble.close()
            names = tuple(sites[site].name for site in plan.sites)
            happened.append(Event(plan.kind, names, begins[number], time.time(), plan.away))
        watch(members, began + length_s)
        return [site.record for site in members], happened


def undisturbed(
    folder: Path, rounds: int, file: Path | None, count: int, training: Training
) -> list[float]:
    """The mean accuracy of all sites after each round; from the file if it has enough of them, or
    if they do not change any more."""
    if file is not None and file.exists():
        known: list[float] = json.loads(file.read_text())
        if len(known) >= rounds or has_settled(known):
            return known
    with ExitStack() as stack:
        lines = stack.enter_context(open_lines([CALM_MBIT] * count))
        sites = [stack.enter_context(open_site(n, line, folder)) for n, line in enumerate(lines)]
        start(sites, rounds, training)

        def all_finished() -> bool:
            for site in sites:
                site.look()
            return all(is_finished({"state": site.state}) for site in sites)

        limit_s = START_S + ROUND_S * rounds
        wait_until(all_finished, limit_s, "all sites finish undisturbed", poll_s=LOOK_S)
    by_round: dict[int, list[float]] = {}
    for site in sites:
        for row in site.record.rounds:
            if row.accuracy is not None:
                by_round.setdefault(row.number, []).append(row.accuracy)
    found: list[float] = []
    for number in sorted(by_round):  # a turn of several rounds has one evaluation
        found += [statistics.fmean(by_round[number])] * (number - len(found))
    if file is not None:
        file.write_text(json.dumps(found))
    return found


def start(sites: Sequence[Site], rounds: int, training: Training) -> str:
    """Start all daemons, then the job, and wait until all train. Returns a ticket for others.
    Raises PeerFailed, TimeoutError."""
    join: tuple[str, ...] = ()
    for part, site in enumerate(sites, 1):
        site.flags = (*join, *training.flags(part, len(sites)))
        site.start()
        join = ("--join", sites[0].peer.ticket)
    peers = [Peer(site.peer) for site in sites]
    wait_until(lambda: all_there(peers), START_S, "all sites know each other", poll_s=LOOK_S)
    sites[0].peer.call("job.submit", toml=training.job(len(sites), rounds))

    def all_train() -> bool:
        for site in sites:
            site.look()
        return all(site.record.rounds for site in sites)

    took_s = wait_until(all_train, START_S, "all sites train", poll_s=LOOK_S)
    say(f"all sites train after {took_s:.0f} s")
    return sites[0].peer.ticket


def watch(sites: Sequence[Site], until: float) -> None:
    """Record what the sites do until a time."""
    while (now := time.time()) < until:
        for site in sites:
            site.look()
            if not site.record.memory or now - site.record.memory[-1][0] >= WEIGH_S:
                site.weigh()
        time.sleep(min(LOOK_S, max(0.0, until - time.time())))


def say(text: str) -> None:
    """Progress."""
    print(f"{time.strftime('%H:%M:%S')} {text}", file=sys.stderr, flush=True)


def _strange_data(folder: Path) -> Path:
    """Images of another shape."""
    numbers = np.random.default_rng(0)
    x, y = numbers.random((200, 5, 16, 16), dtype=np.float32), numbers.integers(0, 10, 200)
    np.savez(folder / "stranger.npz", x=x, y=y)
    return folder / "stranger.npz"


if __name__ == "__main__":
    sys.exit(main())
