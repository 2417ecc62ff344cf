"""The commands `gossipctl job` and `gossipctl data`.

The owners agree on one scale for each numeric column in two steps. With `data share`, each owner
sends the rounded scales of its own data, which the API calls `figures`. `data agree` pools them,
and submits the job again with the result.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from cli.confirmation import Confirmation, add_shown_flag, job_confirmation
from cli.control.approval import approve, confirmation_of, show_code
from cli.control.catalogue import add_actions
from cli.control.command import (
    SHORT,
    Arguments,
    Commands,
    chosen_run,
    plain,
    present,
    shows,
    takes_run,
)
from cli.control.queue import add_queue_action
from cli.control.run_names import finding_run
from cli.control.runs import add_run_actions
from cli.control.script_errors import add_errors_action
from cli.control.sending import confirm
from cli.control.withdrawal import add_withdrawal_actions
from cli.job_files import job_in
from cli.printable import printable_answer
from cli.tables import number, table
from daemon.job_commands import text_with_job
from gossipd.client import REFUSED, ControlError, Target, call
from gossipd.fingerprints import fingerprint

if TYPE_CHECKING:
    from gossipd.api.approval import NoJob, ShownJob
    from gossipd.api.data import AgreedScales, OwnScales
    from gossipd.api.jobs import JobOrder


def add_commands(commands: Commands) -> None:
    """Declare the commands of this module."""
    group = commands.group("job", "show, submit, approve or join the network's jobs")
    add_actions(group)
    show = group.add(
        "show", "show the current job, or that of an earlier run", finding_run(_show),
        "gossipctl job show", "gossipctl job show 3",
    )  # fmt: skip
    takes_run(show)
    approval = group.add(
        "approve", "let another member's job train on your data", approve,
        "gossipctl job approve", "gossipctl job approve --yes",
        "gossipctl job approve --code 0123456789abcdef",
    )  # fmt: skip
    approval.add_argument("--yes", action="store_true", help="do not ask; not for a job with code")
    approval.add_argument(
        "--code",
        metavar="HASH",
        help="do not ask: you have read the job's code, which has this hash",
    )
    add_shown_flag(approval, "--yes or --code")
    approval.add_argument("--later", action="store_true", help="approve later versions, too, as"
        " long as the model, the data and the privacy stay the same")  # fmt: skip
    approval.add_argument(
        "--members",
        metavar="NAMES",
        help="with secure aggregation: only these members count, by name or id, with commas;"
        " default: all that are shown",
    )
    approval.add_argument(
        "--least-records",
        type=int,
        metavar="N",
        help="also approve the lower threshold N that the study asks for, for this run",
    )
    approval.add_argument("--full", action="store_true", help="show all details before asking")
    add_withdrawal_actions(group)
    code = group.add(
        "code", "show the code that a job brings or offers", finding_run(show_code),
        "gossipctl job code", "gossipctl job code > net.py",
    )  # fmt: skip
    takes_run(code)
    submit = group.add(
        "submit", "submit a job to all peers of the network", _submit,
        "gossipctl job submit job.toml", "gossipctl job submit job.toml --fresh",
    )  # fmt: skip
    submit.add_argument("file", type=Path, help="a job file (TOML)")
    submit.add_argument(
        "--fresh",
        action="store_true",
        help="start from the initial model, not from the trained one",
    )
    submit.add_argument(
        "--replace",
        action="store_true",
        help="settings that the file does not name get their defaults; otherwise they stay",
    )
    add_run_actions(group)
    add_queue_action(group)
    add_errors_action(group)
    for name, help in (
        ("pause", "pause the job at all peers"),
        ("stop", "end the job's training at all peers, with a checkpoint"),
        ("resume", "continue at all peers after pause or stop"),
    ):
        group.add(name, help, shows(f"job.{name}", ordered), f"gossipctl job {name}")
    _add_scales(commands)


def _add_scales(commands: Commands) -> None:
    group = commands.group("data", "agree on one scale for the numbers of all owners")
    share = group.add(
        "share", "show the rounded figures of your numbers, and send them if you agree", _share,
        "gossipctl data share", "gossipctl data share --yes",
    )  # fmt: skip
    agree = group.add(
        "agree", "submit the job again with the scale of all owners' figures", _agree,
        "gossipctl data agree", "gossipctl data agree --yes",
    )  # fmt: skip
    for command in (share, agree):
        command.add_argument("--yes", action="store_true", help="do not ask")
        add_shown_flag(command, "--yes")


def ordered(answer: JobOrder) -> str:
    """Format the answer of `gossipctl job pause`, `stop` and `resume`."""
    return f"all peers are told: {answer['order']}"


def _submit(target: Target, arguments: Arguments) -> None:
    flags = {name: True for name in ("fresh", "replace") if getattr(arguments, name)}
    params = job_in(arguments.file) | flags
    present(lambda: call(target, "job.submit", params), plain, arguments)


def _show(target: Target, arguments: Arguments) -> None:
    answer = call(target, "job.show", chosen_run(arguments))
    # With --json, a program reads it, and not the owner.
    if not arguments.json and answer["job"] is not None:
        confirmation_of(target, answer).note_shown()
    present(lambda: answer, partial(job, chosen=target.job), arguments)


def job(answer: ShownJob | NoJob, chosen: str = "") -> str:
    """Format the answer of `gossipctl job show` as TOML, below comments on the job's state.

    `chosen` is the value of --job, which the suggested commands repeat.
    """
    # Imported here: few commands need them.
    from dataclasses import asdict

    from learner.job.sections.plan import PlanSettings
    from learner.schema import toml_value

    if answer["job"] is None:
        return "there is no job yet; submit one with: gossipctl job submit job.toml"
    author = f", submitted by {answer['author'][:SHORT]}" if answer["author"] else ""
    lines = [f"# version {answer['version']}, digest {answer['digest']}{author}"]
    # "unapproved" and "refused" are reasons in words, or ''.
    if answer.get("withdrawal"):
        lines.append(f"# NOT TRAINED HERE: {answer['unapproved']}")
    elif answer.get("unapproved"):
        lines.append(f"# WAITS FOR YOU: {answer['unapproved']}; gossipctl job approve")
    if answer["refused"]:
        lines.append(f"# NOT TRAINED HERE: {answer['refused']}")
    if fallback := answer.get("fallback"):  # why gossipd has not chosen its default algorithm
        lines.append(f"# {fallback}")
    if answer["job"].get("experiment", {}).get("script"):
        lines.append("# OFFERS A SCRIPT; read it with: gossipctl job code")
    elif brought := answer.get("code"):
        lines.append(f"# BRINGS CODE, {brought['file']}; read it with: gossipctl job code")
        del answer["job"]["model"]["code"]
    lines = [text_with_job(comment, chosen) for comment in lines]
    top_level = {k: v for k, v in answer["job"].items() if not isinstance(v, dict)}
    lines += [f"{key} = {toml_value(value)}" for key, value in top_level.items()]
    for name, section in answer["job"].items():
        # A job that has a plan, although [plan] has only its defaults, has left it to gossipd.
        if name == "plan" and answer.get("has_plan") and section == asdict(PlanSettings()):
            lines += ["", "# The job leaves its plan to gossipd, as with plan.auto = true."]
        elif isinstance(section, dict):
            lines += ["", f"[{name}]", *(f"{k} = {toml_value(v)}" for k, v in section.items())]
    return "\n".join(lines)


def _share(target: Target, arguments: Arguments) -> None:
    scales_answer = call(target, "data.figures")
    if not scales_answer["figures"]:
        least = scales_answer["least"]  # the fewest rows from which a scale is shared
        message = f"no column has numbers in {least} rows (or groups) or more; nothing is sent"
        raise ControlError(REFUSED, message)
    who_gets_them = "Pooled, they go into the job, which also members outside a closed study get."
    question = "Send these rounded figures to the other members?"
    params = {"run": scales_answer["run"], "figures": scales_answer["figures"]}
    confirmation = _confirmation(
        target, "data share", scales_answer, params, "the job or your figures"
    )
    confirm(f"{figures(scales_answer)}\n\n{who_gets_them}", question, confirmation, arguments)
    present(lambda: call(target, "data.share", params), lambda _: "sent", arguments)
    confirmation.note_confirmed()


def _agree(target: Target, arguments: Arguments) -> None:
    agreement = call(target, "data.scales")
    if not agreement["changed"]:
        what = "the job has this scale already" if agreement["owners"] else (
            "no owner has sent figures yet: gossipctl data share"
        )  # fmt: skip
        raise ControlError(REFUSED, what)
    proposal = agreement["run"], agreement["changed"]
    confirmation = _confirmation(target, "data agree", agreement, proposal, "the job or the scale")
    question = "Submit the job with this scale? Training begins anew."
    confirm(scales(agreement), question, confirmation, arguments)
    params = {"run": agreement["run"], "shown": agreement["fingerprint"]}
    present(lambda: call(target, "data.agree", params), lambda _: "submitted", arguments)
    confirmation.note_confirmed()


def _confirmation(
    target: Target, command: str, answer: OwnScales | AgreedScales, content: object, what: str
) -> Confirmation:
    look_again = text_with_job(f"gossipctl {command}", target.job)
    return job_confirmation(
        command, target, answer, current=fingerprint(content), what=what, look_again=look_again
    )


def figures(answer: OwnScales) -> str:
    """Format a table of each column's scale in this owner's data and in the job."""
    shown = printable_answer(answer)
    rows = [
        (_column(name, shown), _scale(own), _scale(shown["in_job"][name]))
        for name, own in shown["figures"].items()
    ]
    text = table(("COLUMN", "YOURS", "THE JOB'S"), rows)
    if withheld := shown.get("withheld"):
        few = f"fewer than {shown['least']} rows (or groups) have numbers"
        text += f"\n\nWithheld, because {few}: {', '.join(withheld)}"
    return text


def scales(answer: AgreedScales) -> str:
    """Format a table of the scales that would change: the job's current one, and the pooled one."""
    shown = printable_answer(answer)
    rows = [
        (_column(name, shown), _scale(both["job"]), _scale(both["agreed"]))
        for name, both in shown["changed"].items()
    ]
    head = f"Figures of {len(shown['owners'])} owners:"
    return f"{head}\n{table(('COLUMN', 'NOW', 'AGREED'), rows)}"


def _column(name: str, answer: OwnScales | AgreedScales) -> str:
    return f"logarithm of {name}" if name in answer.get("logarithms", ()) else name


def _scale(pair: Sequence[float]) -> str:
    typical, spread = pair
    return f"{number(typical)} ± {number(spread)}"
