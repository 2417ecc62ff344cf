"""`gossipctl studies`: what the home page does. It needs no running daemon."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING

from cli.confirmation import Confirmation, add_shown_flag
from cli.control.command import Arguments, Commands, Run, present
from cli.printable import printable_lines
from cli.tables import table
from gossipd.client import REFUSED, USAGE, ControlError, Target, data_dir_of
from gossipd.system import shell
from gossipd.system.users import browser_user
from gossipd_study.commands.dashboard import link

# `gossipd_study.home` is imported where it is used: --help should not wait for it.
if TYPE_CHECKING:
    from gossipd.api.home import DeletedDirectory, DeletionPlan, HomeDirectory
    from gossipd_study.home.daemons import Directory
    from gossipd_study.home.studies import Home


def add_commands(commands: Commands) -> None:
    """Declare the commands of this module."""
    group = commands.group(
        "studies",
        "all your studies on this machine, running or stopped",
        _at_home(_list),
        "gossipctl studies",
    )
    group.add("list", "list them, with their next steps", _at_home(_list), "gossipctl studies list")
    enter = group.add(
        "open",
        "resume one, and print a link to its page",
        _at_home(_open),
        "gossipctl studies open 3f9a1c07b2de",
    )
    join = group.add(
        "join",
        "print a link to a page for a further invitation",
        _at_home(_join),
        "gossipctl studies join - < mail.txt",
    )
    join.add_argument("ticket", metavar="TICKET", help="-: read the invitation from standard input")
    new = group.add(
        "new", "print a link to a page for a new study", _at_home(_new), "gossipctl studies new"
    )
    new.add_argument("--same-sites", metavar="ID", help="with the sites of this study")
    delete = group.add(
        "delete",
        "withdraw from the studies of a data directory, and delete it",
        _at_home(_delete),
        "gossipctl studies delete 3f9a1c07b2de",
    )
    delete.add_argument("--yes", action="store_true", help="without it, only say what would go")
    add_shown_flag(delete, "--yes")
    delete.add_argument("--untold", action="store_true", help="also if no other site can be told")
    discard = group.add(
        "discard",
        "delete only the draft of a further study with the same sites",
        _at_home(_discard),
        "gossipctl studies discard 3f9a1c07b2de",
    )
    for command in (enter, delete, discard):
        command.add_argument("directory", metavar="ID", help="from 'gossipctl studies'")


def _at_home(act: Callable[[Home, Arguments], None]) -> Run:
    def run(target: Target, arguments: Arguments) -> None:
        from daemon.config.remembered import recall
        from gossipd_study.home.studies import Home
        from learner.schema import SchemaError

        if target.url:
            raise ControlError(USAGE, "studies works only on this machine; leave --url out")
        flags = {"node.data_dir": str(data_dir_of(arguments.data_dir))}
        try:
            act(Home(recall(None, flags=flags, environ=os.environ).config), arguments)
        except BrokenPipeError:
            raise
        except (OSError, SchemaError) as error:
            raise ControlError(REFUSED, str(error)) from None

    return run


def _list(home: Home, arguments: Arguments) -> None:
    present(home.listed, listed, arguments)


def listed(directories: list[HomeDirectory]) -> str:
    """Format the answer of `gossipctl studies`."""
    parts = []
    for entry in directories:
        rows = [
            (study["title"] or "New study", study["state"], study["next_step"])
            for study in entry["studies"]
        ]
        daemon = "running" if entry["is_running"] else "not running"
        if problem := entry["problem"]:
            body = f"{problem}\nto give it up: gossipctl studies delete {entry['directory']}"
        else:
            body = table(("STUDY", "STATE", "NEXT STEP"), rows)
        parts.append(f"{entry['directory']}: {entry['path']} ({daemon})\n{body}")
    return "\n\n".join(parts) or "you have no study yet; to join or begin one: gossipd open"


def _open(home: Home, arguments: Arguments) -> None:
    _print_link(home.find(arguments.directory), arguments.job or "", arguments)


def _join(home: Home, arguments: Arguments) -> None:
    invitation = sys.stdin.read() if arguments.ticket == "-" else arguments.ticket
    _print_link(home.begin(invitation), "", arguments)


def _new(home: Home, arguments: Arguments) -> None:
    from gossipd_study.home.studies import add_study

    if arguments.same_sites:
        directory = home.find(arguments.same_sites)
        _print_link(directory, add_study(directory), arguments)
    else:
        _print_link(home.begin(), "", arguments)


def _print_link(directory: Directory, job: str, arguments: Arguments) -> None:
    from gossipd_study.home.studies import enter

    present(lambda: enter(directory, job, browser_user()), link, arguments)


def _delete(home: Home, arguments: Arguments) -> None:
    from gossipd_study.home import deletion

    directory = home.find(arguments.directory)
    plan = deletion.plan(directory)
    confirmation = Confirmation(
        [("studies delete", str(directory.path))],
        plan["fingerprint"],
        "the list of what goes",
        shell.join(["gossipctl", "studies", "delete", arguments.directory]),
    )
    if not arguments.yes:
        confirmation.note_shown()
        print(printable_lines(_planned(plan, directory)), file=sys.stderr)
        how = f"to delete all this for good, add --yes {confirmation.flag}"
        raise ControlError(USAGE, f"nothing is deleted yet; {how}")
    confirmation.check(arguments.shown)

    def delete() -> DeletedDirectory:
        notes = deletion.withdraw(directory, untold=arguments.untold)
        deletion.remove(directory)
        confirmation.note_confirmed()
        return {"notes": notes}

    present(delete, lambda answer: "\n".join(["deleted", *answer["notes"]]), arguments)


def _discard(home: Home, arguments: Arguments) -> None:
    from gossipd_study.home import deletion

    deletion.discard(home.find(arguments.directory))
    _list(home, arguments)


def _planned(plan: DeletionPlan, directory: Directory) -> str:
    program = f"gossipctl --data-dir {shell.quote(str(directory.path))}"
    saves = [f"{program} audit --json > audit.jsonl"]
    for report in plan["reports"]:
        job = f" --job {report['job']}" if report["job"] else ""
        saves.append(f"{program}{job} report {report['run']}")
    parts = {"What goes:": plan["goes"], "What stays:": plan["stays"], "Save first:": saves}
    lists = ["\n  ".join([title, *lines]) for title, lines in parts.items()]
    return "\n".join([*lists, *plan["warnings"]])
