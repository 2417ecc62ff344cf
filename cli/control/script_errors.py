"""The command `gossipctl job errors`, by which an owner shows the leader why a script failed."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from cli.confirmation import Confirmation, add_shown_flag
from cli.control.command import Arguments, Commands, present
from cli.control.run_names import find_run, listed_runs
from cli.control.sending import confirm
from daemon.job_commands import text_with_job
from gossipd.client import REFUSED, ControlError, Target, call
from gossipd.printable import printable
from gossipd.run_words import is_id

if TYPE_CHECKING:
    from gossipd.api.scripts import OwnError, ScriptErrors

NO_ERRORS = "no script that this daemon has started has failed, and no owner has sent an error"
NOTHING_TO_SEND = "there is no error to send; this daemon knows only those of --train"
RISK = "An error can quote your records. Only {leader} can read what you send."
LATER_ONES = (
    "The first error of each later run goes to the leader unread, except with differential privacy"
    " or secure aggregation. To end that: gossipctl job errors --send never"
)


def add_errors_action(group: Commands) -> None:
    """Declare the command in the group `job`."""
    command = group.add(
        "errors", "show why scripts have failed, or send the leader your error", _errors,
        "gossipctl job errors", "gossipctl job errors --send", "gossipctl job errors --send always",
    )  # fmt: skip
    command.add_argument(
        "--send",
        nargs="?",
        const="once",
        choices=("once", "always", "never"),
        help="show your last error, and send it if you agree; always: later ones too",
    )
    command.add_argument("--yes", action="store_true", help="do not ask: you have read it")
    add_shown_flag(command, "--yes")


def _errors(target: Target, arguments: Arguments) -> None:
    answer = call(target, "script.keep_errors" if arguments.send == "never" else "script.errors")
    own = answer["own"]
    if arguments.send in (None, "never"):
        if own is not None:
            _confirmation(target, own).note_shown()
        names = {} if arguments.json else _run_names(target, answer)
        present(lambda: answer, partial(_view, target.job, names), arguments)
        return
    if own is None:
        raise ControlError(REFUSED, NOTHING_TO_SEND)
    later = arguments.send == "always"
    notes = [RISK.format(leader=printable(own["leader"])), *([LATER_ONES] if later else [])]
    confirmation = _confirmation(target, own)
    text = "\n".join([*_indented(own["lines"]), "", text_with_job(" ".join(notes), target.job)])
    confirm(text, "Send it?", confirmation, arguments)
    answer = call(target, "script.send_error", {"shown": own["shown"], "later": later})
    confirmation.note_confirmed()
    present(lambda: answer, lambda _: "sent", arguments)


def _confirmation(target: Target, own: OwnError) -> Confirmation:
    return Confirmation(
        [("job errors", own["run"])],
        own["shown"],
        what="the error or the leader",
        look_again=text_with_job("gossipctl job errors", target.job),
        why_look="an error can quote your records",
    )


def _run_names(target: Target, answer: ScriptErrors) -> dict[str, str]:
    """Name the errors' runs as `gossipctl job runs` does, by their ids."""
    ids = [error["run"] for error in [*answer["received"], answer["own"]] if error]
    runs = listed_runs(target) if ids else []
    names = {}
    for run_id in ids:
        run = find_run(runs, run_id) if is_id(run_id) else None
        if run is not None and run.get("row"):
            names[run_id] = f"run {run['row']}"
        elif run is not None and run["is_current"]:
            names[run_id] = "the current run"
        else:
            names[run_id] = f"run {printable(run_id)}"
    return names


def _view(chosen_job: str, names: dict[str, str], answer: ScriptErrors) -> str:
    parts = [
        "\n".join([f"{error['name']}, in {names[error['run']]}:", *_indented(error["lines"])])
        for error in answer["received"]
    ]
    if own := answer["own"]:
        how = text_with_job("gossipctl job errors --send", chosen_job)
        note = f"{own['leader']} has it" if own["is_sent"] else f"to show it to the leader: {how}"
        lines = [f"this peer, in {names[own['run']]}:", *_indented(own["lines"]), note]
        parts.append("\n".join(lines))
    later = [text_with_job(LATER_ONES, chosen_job)] if answer["sends_later_ones"] else []
    return "\n\n".join([*(parts or [NO_ERRORS]), *later])


def _indented(lines: list[str]) -> list[str]:
    return [f"  {printable(line)}" for line in lines]
