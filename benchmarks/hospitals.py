"""Hospitals train together by the commands of docs/no-code/table-on-several-machines.md. What each
owner is told stands beside what its exported models score on records that no daemon has seen.

    python -m benchmarks.hospitals --data DIR [--set NAME] [--predict COLUMN …] [--time COLUMN]
        [--into FOLDER] [--rounds N]

DIR, or DIR/NAME (default: heart), has a table for each site, and test.csv. If that has a column
`site` with the tables' names, the models are also scored on the site's own rows, which is what its
figures estimate. The site with the largest table drafts the job, which the laboratory then trains
on the same tables. FOLDER keeps the exported models and each site's report. The exit code is 1 if
status, compare, sites and the exported file disagree about the last model, or if that is worse
than the laboratory's.
"""

from __future__ import annotations

import argparse
import csv
import json
import math
import signal
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.helpers.job_files import set_rounds
from benchmarks.real_tables.joint import trained
from cli.local.daemons import (
    LocalPeer,
    PeerFailed,
    interrupt_on_sigterm,
    is_finished,
    local_peer,
    wait_until,
)
from cli.tables import table
from gossipd.tasks.metrics import is_larger_better, shown, title_of
from gossipd_study.commands.comparison import FILES
from gossipd_study.commands.verdict import comparison, interval
from gossipd_study.results.prediction import answered
from learner.data.dataset import load
from learner.job.columns import OwnTable
from learner.job.reading import job_from_toml
from learner.model import checkpoint
from learner.session.files import meaning_of

TEST, SITE, LABORATORY = "test.csv", "site", "laboratory.safetensors"
MODELS = ("alone", "last", "best", "at home")
LIMIT_S = 600.0
FEWER = 5  # with the default limit, small sites show nothing
# What gossipd asks owners to write, by data set: a cholesterol of 0 was not measured.
MISSING = {"heart": {"chol": [0]}}
MAX_BELOW = 0.01  # of the daemons' main figure under the laboratory's, relative to it


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.hospitals",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--data", type=Path, required=True, metavar="DIR")
    parser.add_argument("--set", default="heart", metavar="NAME")
    parser.add_argument("--predict", nargs="+", metavar="COLUMN", help="default: the last column")
    parser.add_argument("--time", metavar="COLUMN", help="predict the time to an event")
    parser.add_argument("--into", type=Path, metavar="FOLDER")
    parser.add_argument("--rounds", type=int, default=0, help="default: as drafted")
    given = parser.parse_args(arguments)
    data = (given.data if (given.data / TEST).exists() else given.data / given.set).resolve()
    tables = sorted(set(data.glob("*.csv")) - {data / TEST}, key=lambda path: -path.stat().st_size)
    if not (data / TEST).exists() or len(tables) < 2:
        parser.error(f"{data} needs {TEST} and the tables of two sites or more")
    interrupt_on_sigterm()
    with tempfile.TemporaryDirectory(prefix="hospitals-") as temporary, ExitStack() as stack:
        folder = Path(temporary)
        into = (given.into or folder).resolve()
        into.mkdir(parents=True, exist_ok=True)
        predict = given.predict or _rows(tables[0])[0][-1:]
        peers = train(tables, predict, folder, stack, given.time, given.rounds)
        found = {peer.name: ask(peer, into) for peer in peers}
        gossipctl(peers[0], "sites")
        show_fewer(peers, folder)
        for peer in peers:
            gossipctl(peer, "report", "--output", str(into / peer.name / "report.html"), quiet=True)
        for peer in (peers[0], peers[-1]):
            gossipctl(peer, "sites")
        main = found[peers[0].name]["main"]
        rows = [row for site in found for row in scored(site, found[site], main, data / TEST, into)]
        problems = [text for peer in peers for text in disagreements(peer, found[peer.name], into)]
        joint = {"daemons": _file(into, peers[0].name, "last"), "laboratory": into / LABORATORY}
        in_the_laboratory(folder / "job.toml", tables, joint["laboratory"])
        tested = {
            where: answered(str(file), str(data / TEST), _own(data / TEST))["metrics"]
            for where, file in joint.items()
        }
    live, simulated = (metrics[main]["model"] for metrics in tested.values())
    if (simulated - live) * (1 if is_larger_better(main) else -1) > MAX_BELOW * abs(simulated):
        problems.append(f"the daemons' {title_of(main)} is worse than the laboratory's")
    figures = [
        (title_of(name), *(f"{metrics[name]['model']:.3f}" for metrics in tested.values()))
        for name in tested["daemons"]
    ]
    head = (
        "SITE",
        "MODEL",
        f"TOLD: {title_of(main)}",
        "RECORDS",
        "TEST: OWN ROWS",
        "TEST: ALL",
        "VERDICT",
    )
    print(f"\n{table(head, rows)}\n")
    print(table(("TEST: ALL", "DAEMONS", "LABORATORY"), figures), *problems, sep="\n")
    return int(bool(problems))


def train(
    tables: Sequence[Path],
    predict: Sequence[str],
    folder: Path,
    stack: ExitStack,
    time: str | None = None,
    rounds: int = 0,
) -> list[LocalPeer]:
    """The first site drafts the job and founds the network, and all train until the end."""
    draft = ["init", str(folder), "--data", str(tables[0]), "--owners", str(len(tables))]
    draft += [word for column in predict for word in ("--predict", column)]
    draft += ["--time", time] if time else []
    subprocess.run([sys.executable, "-m", "cli.gossipd", *draft], check=True, capture_output=True)
    set_rounds(folder / "job.toml", rounds)
    peers: list[LocalPeer] = []
    for path in tables:
        config = folder / f"{path.stem}.toml"
        if peers:
            codes = "".join(f"{name} = {code}\n" for name, code in _own(path)["missing"].items())
            config.write_text(f"[data.missing]\n{codes}")
            flags = ["--config", str(config), "--data", str(path), "--join", peers[0].ticket]
        else:
            (folder / "gossipd.toml").rename(config)
            flags = ["--config", str(config), "--job", str(folder / "job.toml")]
        peers.append(stack.enter_context(local_peer(path.stem, folder / path.stem, flags)))
        peers[-1].approve()
    wait_until(lambda: have_finished(peers), LIMIT_S, "training has finished", poll_s=1.0)
    return peers


def have_finished(peers: Sequence[LocalPeer]) -> bool:
    """Raises PeerFailed for a site that cannot train: the others would wait for it."""
    states = {peer.name: peer.call("train.status") for peer in peers}
    for name, status in states.items():
        if status["state"] == "failed":
            raise PeerFailed(f"{name} cannot train: {status['reason']}")
    return all(map(is_finished, states.values()))


def in_the_laboratory(job_file: Path, tables: Sequence[Path], into: Path) -> None:
    """Train the daemons' job on their tables in one process, and export the joint model."""
    job = job_from_toml(job_file.read_text(), source=job_file.name)
    sites = [load(job.data, f"csv:{path}", "", job.seed, OwnTable(**_own(path))) for path in tables]
    checkpoint.export(into, trained(job, sites), meaning_of(job, sites[0]))


def ask(peer: LocalPeer, into: Path) -> dict[str, Any]:
    """Print what an owner is told, and export its models. Returns the answer of `compare`."""
    gossipctl(peer, "status")
    own = into / peer.name
    said = gossipctl(peer, "compare", "--json", "--export", str(own), quiet=True)
    found: dict[str, Any] = json.loads(said)
    print(f"\n{peer.name}$ gossipctl compare\n{comparison(json.loads(said))}", flush=True)
    gossipctl(peer, "sites", "--show", quiet=True, may_refuse=True)
    gossipctl(peer, "model", "export", str(_file(into, peer.name, "last")))
    gossipctl(peer, "model", "export", "--best", str(_file(into, peer.name, "best")))
    return found


def show_fewer(peers: Sequence[LocalPeer], folder: Path) -> None:
    """All owners lower their limit to FEWER records, and show their figures if they can now."""
    print(f"\nAll owners set share.least_records = {FEWER}.")
    for peer in peers:
        with (folder / f"{peer.name}.toml").open("a") as file:
            file.write(f"[share]\nleast_records = {FEWER}\n")
        peer.process.send_signal(signal.SIGHUP)
        wait_until(partial(_has_reloaded, peer), LIMIT_S, "the settings are read again")
        gossipctl(peer, "sites", "--show", quiet=True, may_refuse=True)


def _has_reloaded(peer: LocalPeer) -> bool:
    return bool(peer.events("config.reloaded"))


def gossipctl(peer: LocalPeer, *words: str, quiet: bool = False, may_refuse: bool = False) -> str:
    """The output of a command, which is printed unless it is `quiet`. Warnings are always printed.
    Raises CalledProcessError."""
    command = [sys.executable, "-m", "cli.gossipctl", "--data-dir", str(peer.data_dir), *words]
    done = subprocess.run(command, capture_output=True, text=True, timeout=2 * LIMIT_S)
    output = done.stderr if quiet else done.stdout + done.stderr
    if said := output.rstrip():
        print(f"\n{peer.name}$ gossipctl {' '.join(words)}\n{said}", flush=True)
    if not (may_refuse and done.returncode == 1):
        done.check_returncode()
    return done.stdout


def scored(
    site: str, found: dict[str, Any], main: str, test: Path, into: Path
) -> list[tuple[Any, ...]]:
    """A row for each of a site's models: what it was told, and the scores on the test records."""
    head, *records = _rows(test)
    own = [row for row in records if SITE in head and row[head.index(SITE)] == site]
    own_test = into / site / TEST
    with own_test.open("w", newline="") as file:
        csv.writer(file).writerows([head, *own])

    def score(model: str, path: Path) -> str | None:
        metrics = answered(str(_file(into, site, model)), str(path), _own(test))["metrics"]
        return shown(main, metrics[main]["model"]) if main in metrics else None

    rows = []
    for model in MODELS:
        told = found["models"].get(model)
        rows.append(
            (
                site,
                model,
                interval(main, told["figures"].get(main)) if told else "not chosen",
                told["counts"]["records"] if told else None,
                f"{score(model, own_test) or '–'} of {len(own)}" if own else None,
                score(model, test),
                found["verdict"] if model == "last" else "",
            )
        )
    return rows


def disagreements(peer: LocalPeer, found: dict[str, Any], into: Path) -> list[str]:
    """Where another place has another main figure of the last model than `compare`."""
    main = found["main"]
    told = found["models"]["last"]["figures"][main]["value"]
    site = next(site for site in peer.call("model.sites")["sites"] if site["self"])
    facts = answered(str(_file(into, peer.name, "last")), "", {})["facts"]
    others = {
        "status": peer.call("train.status")["last"]["figures"].get(main),
        "sites": site["main"]["last"]["value"],
        "the file": facts["figures"].get(main, told),  # it may be withheld
    }
    return [
        f"{peer.name}: compare has {told}, but {place} has {value}"
        for place, value in others.items()
        if value is None or not math.isclose(value, told, abs_tol=1e-4)
    ]


def _own(table: Path) -> dict[str, Any]:
    """What the owner of a table says of it."""
    return {"missing": MISSING.get(table.parent.name, {})}


def _file(into: Path, site: str, model: str) -> Path:
    return into / site / FILES.get(model, f"{model}.safetensors")


def _rows(path: Path) -> list[list[str]]:
    with path.open(newline="", encoding="utf-8-sig") as file:
        return list(csv.reader(file))


if __name__ == "__main__":
    sys.exit(main())
