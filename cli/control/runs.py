"""The commands `gossipctl job runs`, `job begin` and `job repeat`, and the roster in the status."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from cli.confirmation import add_shown_flag
from cli.control.command import Arguments, Commands, present, shows
from cli.control.run_names import HELP, find_run, listed_runs
from cli.control.run_table import owner_table, run_table
from cli.tables import pairs
from cli.without_daemon import also_without_daemon
from gossipd.client import REFUSED, ControlError, Target, call
from gossipd.system import shell

if TYPE_CHECKING:
    from gossipd.api.jobs import BegunStudy, RepeatedJob, ResubmittedJob
    from gossipd.api.runs import DescribedRun, DescribedRuns
    from gossipd.api.training import Roster

STILL_MEMBER = (
    "{} is still a member, so {}the next repeat adds it again; to exclude it: gossipctl revoke {}"
)


def add_run_actions(group: Commands) -> None:
    """Declare the commands of this module under `gossipctl job`."""
    listing = group.add(
        "runs",
        "compare the runs: what differs between them, and their results",
        also_without_daemon(_runs),
        "gossipctl job runs",
        "gossipctl job runs 3",
    )
    listing.add_argument(
        "chosen", nargs="?", metavar="RUN", help=f"show the owners of a script's run: {HELP}"
    )
    begin = group.add(
        "begin", "let a study begin without some of its sites", _begin,
        "gossipctl job begin", "gossipctl job begin --without Zurich",
    )  # fmt: skip
    repeat = group.add(
        "repeat", "train the job anew, with today's sites and data", _repeat,
        "gossipctl job repeat", "gossipctl job repeat --continue --without Zurich",
    )  # fmt: skip
    repeat.add_argument(
        "--continue",
        dest="continues",
        action="store_true",
        help="start from the last model, which contains what its sites have contributed",
    )
    repeat.add_argument(
        "--with",
        dest="add",
        action="extend",
        type=lambda text: text.split(","),
        metavar="NAMES",
        help="add these sites to the roster, with commas, even if they have not joined yet",
    )
    for command, help in (
        (begin, "these sites, with commas; default: all that are missing now"),
        (repeat, "take these sites off the roster, with commas"),
    ):
        command.add_argument(
            "--without", action="extend", type=lambda text: text.split(","), metavar="NAMES",
            help=help,
        )  # fmt: skip
        add_shown_flag(command)


def _runs(target: Target, arguments: Arguments) -> None:
    if arguments.chosen is None:
        shows("job.runs", runs)(target, arguments)
    elif (run := find_run(listed_runs(target), arguments.chosen)) is not None:
        present(lambda: run, owner_table, arguments)
    else:
        message = f"there is no run {arguments.chosen}; gossipctl job runs shows them"
        raise ControlError(REFUSED, message, {"kind": "unknown_run"})


def _begin(target: Target, arguments: Arguments) -> None:
    params = {"without": arguments.without}
    if arguments.shown:
        params["shown"] = arguments.shown
    present(lambda: call(target, "job.begin", params), begun, arguments)


def _repeat(target: Target, arguments: Arguments) -> None:
    params = {"continues": arguments.continues, "without": arguments.without}
    if arguments.add:
        params["add"] = arguments.add
    if arguments.shown:
        params["shown"] = arguments.shown
    present(lambda: call(target, "job.repeat", params), repeated, arguments)


def runs(answer: DescribedRuns) -> str:
    """Format the answer of `gossipctl job runs`: a table for the runs of training scripts, and a
    paragraph for each other run.
    """
    of_scripts = [run for run in answer["runs"] if "row" in run]
    others = [run for run in answer["runs"] if "row" not in run]
    if not of_scripts:
        return "\n\n".join(_run(run, run["number"]) for run in others) or "there is no job yet"
    # The other runs are named by their ids here, because a number would be taken for a row of the
    # table. The answer has the newest run first, and the table needs the oldest first.
    return "\n\n".join([*(_run(run, run["run"]) for run in others), run_table(of_scripts[::-1])])


def _run(run: DescribedRun, name: int | str) -> str:
    """Format one run that is not of a training script as a paragraph."""
    title = f"Run {name}"
    if run["at"]:
        title += ", " + time.strftime("%d %B %Y", time.localtime(run["at"])).lstrip("0")
    if not run["is_finished"]:
        title += ": not finished yet" if run["is_current"] else ": replaced before its end"
    rows = [
        ("question", run["question"]),
        ("sites", ", ".join(run["sites"])),
        ("changed", " ".join(run["changes"])),
        ("answer", " ".join(run["answer"])),
        ("warning", " ".join(run["warnings"])),
    ]
    if run["is_finished"] or run["has_model"]:
        rows.append(("report", f"gossipctl report {run['run']}"))
    if run["has_model"]:
        rows.append(("model", f"gossipctl model export FILE {run['run']}"))
    return f"{title}\n{pairs([(label, text) for label, text in rows if text])}"


def begun(answer: BegunStudy) -> str:
    """Format the answer of `gossipctl job begin`."""
    first = f"version {answer['version']} begins without {', '.join(answer['without'])}"
    again = f"it goes on with only {len(answer['sites'])} sites, so their owners approve it again"
    lines = [first, again] if answer["asks_again"] else [first]
    return "\n".join([*lines, *_next_steps(answer)])


def repeated(answer: RepeatedJob) -> str:
    """Format the answer of `gossipctl job repeat`."""
    start = "again, from the last model" if answer["continues"] else "anew, from fresh weights"
    lines = [f"version {answer['version']} trains {start}"]
    lines += [f"{key}: {', '.join(answer[key])}" for key in ("added", "dropped") if answer[key]]
    # A site that was taken off the roster is still a member of the network. It can still train,
    # unless the study is closed.
    trains = "" if answer.get("closed") else "it trains if its owner approves, and "
    for site in answer["still_members"]:
        lines.append(STILL_MEMBER.format(site, trains, shell.quote(site)))
    # The sites in "away" are offline.
    would_enough_remain = len(answer["sites"]) - len(answer["away"]) >= answer["fewest_sites"]
    if would_enough_remain and (away := ",".join(answer["away"])):
        again = "gossipctl job repeat --continue" if answer["continues"] else "gossipctl job repeat"
        lines.append(f"away: {away}; to drop them: {again} --without {shell.quote(away)}")
    return "\n".join([*lines, *_next_steps(answer)])


def _next_steps(answer: ResubmittedJob) -> list[str]:
    # A study waits for its sites. Any other job waits for a minimum number of peers.
    whom = ", ".join(answer["sites"]) or f"{answer['min_peers']} peers"
    waits = answer["sites"] or answer["min_peers"] > 1
    lines = [f"it waits until {whom} are ready; see: gossipctl status"] if waits else []
    lines += [
        answer[key]
        for key in ("secure_aggregation", "budget", "withdrawal", "warning")
        if answer.get(key)
    ]
    if approval := answer.get("approval"):  # why the run waits for this peer's own owner
        lines.append(f"ATTENTION: {approval}")
    return lines


def roster(study_roster: Roster | None) -> list[tuple[str, str]]:
    """Return (name, text) lines for a status: one for all sites that are ready, and one for each
    other site or member, with its state.
    """
    if not study_roster:
        return []
    sites = study_roster["sites"]
    ready = ", ".join(site["name"] for site in sites if site["state"] == "ready")
    rows = [("sites ready", ready)] if ready else []
    for site in sites:
        if site["state"] == "ready":
            continue
        text = f"{site['name']}: {site['state']}"
        if site["detail"]:
            text += f" ({site['detail']})"
        # "expected" means that the run waits for this site.
        rows.append(("missing" if site["expected"] else "begins without", text))
    for other in study_roster.get("others", ()):
        state = "trains too" if other["state"] == "ready" else other["state"]
        rows.append(("not on the roster", f"{other['name']}: {state}"))
    if shown := study_roster.get("fingerprint"):
        rows.append(("fingerprint", f"{shown} (for --shown of job begin and job repeat)"))
    return rows
