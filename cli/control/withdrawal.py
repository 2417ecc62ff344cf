"""The commands `gossipctl job decline`, and `job withdraw`, which ends an earlier approval.

Both tell the other members, and can delete the copies that gossipd has made of the owner's data.
"""

from __future__ import annotations

import sys
from functools import partial
from typing import TYPE_CHECKING

from cli.control.approval import YES, approve_command
from cli.control.command import Arguments, Commands, present
from cli.printable import printable
from cli.without_daemon import also_without_daemon
from gossipd.client import Target, call

if TYPE_CHECKING:
    from gossipd.api.jobs import Withdrawal

NOT_SENT = (
    "the others do not know it yet: they learn it when this daemon runs (gossipd start) and reaches"
    " one of them"
)
LEAVING_KEEPS_APPROVAL = (
    "this withdraws nothing: a job that you have approved goes on when you return; to end your"
    " approval: {program} job withdraw"
)


def add_withdrawal_actions(group: Commands) -> None:
    """Declare the commands of this module under `gossipctl job`."""
    for name, help in (
        ("decline", "say no to the job, and tell the others"),
        ("withdraw", "end your approval of the job, and tell the others"),
    ):
        command = group.add(
            name,
            help,
            also_without_daemon(partial(_withdraw, name)),
            f"gossipctl job {name}",
            f"gossipctl job {name} --delete",
        )
        command.add_argument(
            "--delete",
            action="store_true",
            help="also delete gossipd's copies of your data; default: ask in a terminal",
        )


def _withdraw(action: str, target: Target, arguments: Arguments) -> None:
    """Run the command; `action` is "decline" or "withdraw".

    It withdraws first and asks about deleting the copies afterwards, so that the peer sends nothing
    while the question is open.
    """
    answer = call(target, f"job.{action}", {"delete": arguments.delete})
    present(lambda: answer, partial(withdrawn, until=approve_command(target)), arguments)
    if arguments.json or not answer["copies"]:
        return
    if sys.stdin.isatty() and _wants_deletion():
        for description in call(target, f"job.{action}", {"delete": True})["deleted"]:
            print(f"deleted: {printable(description)}")
    else:
        print("to delete these copies, give this command again with --delete")


def _wants_deletion() -> bool:
    try:
        return input("Delete these copies of your data? [y/N] ").strip().lower() in YES
    except EOFError:
        return False


def withdrawn(answer: Withdrawal, until: str = "gossipctl job approve") -> str:
    """Format the answer of both commands. `until` is the command that approves the job again."""
    verb = "declined" if answer["withdrawal"] == "declined" else "withdrawn from"
    lines = [
        f"this site has {verb} {answer['name']}; that holds until: {until}",
        "the others are told" if answer["is_sent"] else NOT_SENT,
    ]
    if "warning" in answer:
        lines.append(f"ATTENTION: {answer['warning']}")
    lines += ["what stays:", *(f"  {sentence}" for sentence in answer["stays"])]
    lines += [f"deleted: {description}" for description in answer["deleted"]]
    lines += [f"gossipd still has {description}" for description in answer["copies"]]
    if not answer["deleted"] and not answer["copies"]:
        lines.append("gossipd has no copy of your data to delete")
    return "\n".join(lines)
