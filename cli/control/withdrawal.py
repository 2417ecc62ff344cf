"""The commands `gossipctl job decline`, and `job withdraw`, which ends an earlier approval.

Both tell the other members, and can delete the copies that gossipd has made of the owner's data.
"""

from __future__ import annotations

import sys
from functools import partial
from typing import TYPE_CHECKING

from cli.confirmation import Confirmation, add_shown_flag, job_confirmation
from cli.control.approval import YES, approve_command
from cli.control.command import Arguments, Commands, present
from cli.printable import printable
from cli.without_daemon import also_without_daemon, local_data_dir
from daemon.job_commands import text_with_job
from gossipd.client import REFUSED, ControlError, Target, call
from gossipd.fingerprints import fingerprint

if TYPE_CHECKING:
    from gossipd.api.jobs import DataCopies, Withdrawal

NOT_SENT = (
    "the others do not know it yet: they learn it when this daemon runs (gossipd start) and reaches"
    " one of them"
)
OTHER_COPIES = (
    "this site takes no part in the job, but nothing is deleted, because the copies changed after"
    " you looked; look again: {}"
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
        add_shown_flag(command, "--delete")


def _withdraw(action: str, target: Target, arguments: Arguments) -> None:
    """Run the command; `action` is "decline" or "withdraw".

    It withdraws first and asks about deleting the copies afterwards, so that the peer sends nothing
    while the question is open.
    """
    method = f"job.{action}"
    view = partial(withdrawn, until=approve_command(target))
    if arguments.delete:
        copies = call(target, "job.copies")
        deletion = _deletion(action, target, copies, arguments)
        try:
            deletion.check(arguments.shown)
        except ControlError:
            call(target, method, {"delete": False})  # an owner's no is never refused
            raise ControlError(REFUSED, OTHER_COPIES.format(deletion.look_again)) from None
        params = {"delete": True, "shown": copies["fingerprint"]}
        present(lambda: call(target, method, params), view, arguments)
        deletion.note_confirmed()
        return

    answer = call(target, method, {"delete": False})
    present(lambda: answer, view, arguments)
    if arguments.json or not answer["copies"]:
        return
    deletion = _deletion(action, target, answer, arguments)
    deletion.note_shown()
    if sys.stdin.isatty() and _wants_deletion():
        params = {"delete": True, "shown": answer["fingerprint"]}
        for description in call(target, method, params)["deleted"]:
            print(f"deleted: {printable(description)}")
        deletion.note_confirmed()
    else:
        print(f"to delete these copies, give this command again with --delete {deletion.flag}")


def _deletion(
    action: str, target: Target, copies: DataCopies, arguments: Arguments
) -> Confirmation:
    # Without a daemon, each command has a reader with a socket of its own.
    if (data_dir := local_data_dir(target, arguments)) is not None:
        target = target._replace(socket_path=data_dir / "control.sock")
    current = fingerprint({"shown": copies["fingerprint"]})
    look_again = text_with_job(f"gossipctl job {action}", target.job)
    return job_confirmation(
        "--delete", target, copies, current=current, what="the copies", look_again=look_again
    )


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
