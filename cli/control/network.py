"""The commands about membership in a network, such as `gossipctl join`, invite and revoke."""

from __future__ import annotations

import argparse
import sys
import time
from functools import partial
from typing import TYPE_CHECKING

from cli.arguments import standard_input
from cli.control.command import SHORT, Arguments, Commands, plain, present, shows
from cli.control.withdrawal import LEAVING_KEEPS_APPROVAL
from cli.printable import printable_answer, printable_lines
from cli.tables import moment, table
from gossipd.client import REFUSED, ControlError, Target, call

if TYPE_CHECKING:
    from gossipd.api.network import (
        IssuedTicket,
        JoinedNetwork,
        Leaving,
        ListedTicket,
        NamedPeer,
        NewTicket,
        RotatedKey,
        TakenOver,
    )

TTL_S = 3600.0  # the default validity of a ticket
RETRY_S = 5.0  # between attempts to join; a relay allows this rate for one address


def add_commands(commands: Commands) -> None:
    """Declare the commands of this module."""
    join = commands.add(
        "join", "join a network with a ticket, or connect to a member", _join,
        "gossipctl join gossipd-…", "gossipctl join wss://192.0.2.7:7400",
        "gossipctl join - < ticket.txt",
    )  # fmt: skip
    join.add_argument(
        "address",
        metavar="TICKET",
        help="a ticket (the whole mail will do), or wss://host:port; - reads it from stdin",
    )
    _add_tickets(commands)
    revoke = commands.add(
        "revoke", "exclude a member from the network",
        shows("network.revoke", plain, "peer", "reason"),
        "gossipctl revoke bob --reason 'lost laptop'",
    )  # fmt: skip
    revoke.add_argument("peer", help="id, beginning of the id, site, or name")
    revoke.add_argument("--reason", default="", help="shown to all members")
    deputy = commands.add(
        "deputy", "let a member take over if this founder's machine is lost",
        shows("network.deputize", deputized, "peer"), "gossipctl deputy lake",
    )  # fmt: skip
    deputy.add_argument("peer", help="id, beginning of the id, site, or name")
    commands.add(
        "takeover", "take over from the founder, as its deputy",
        shows("network.take_over", taken_over), "gossipctl takeover",
    )  # fmt: skip
    for name, help, method, view in (
        ("rotate", "replace this peer's key; it gets a new id", "network.rotate", rotated),
        ("leave", "leave the network and stop the daemon; approvals stay", "overlay.leave", left),
        ("stop", "stop the daemon, as `leave` does", "node.stop", plain),
    ):
        commands.add(name, help, shows(method, view), f"gossipctl {name}")


def _add_tickets(commands: Commands) -> None:
    invite = commands.add(
        "invite", "create a ticket with which others can join the network", _invite,
        "gossipctl invite", "gossipctl invite --site Zurich", "gossipctl invite --ttl 7d --uses 20",
    )  # fmt: skip
    invite.add_argument(
        "--ttl",
        type=_duration_s,
        default=TTL_S,
        metavar="TIME",
        help="validity: 30m, 1h, 7d (default: 1h, or 14d for a site)",
    )
    invite.add_argument(
        "--site",
        metavar="NAME",
        help="for this site of a study; its peer takes the place of the site's former member",
    )
    invite.add_argument(
        "--uses", type=int, default=1, help="number of peers that can use it (default: 1)"
    )
    invite.add_argument("--role", choices=("member", "issuer"), default="member",
        help="an issuer can also invite others (default: member)")  # fmt: skip
    invite.add_argument(
        "--mail", action="store_true", help="print a text to send, with the steps for the receiver"
    )
    invite.add_argument("--remote", action="store_true", help="for a peer on another machine: let"
        " this daemon listen for others, if it does not yet")  # fmt: skip
    tickets = commands.group(
        "tickets", "list the tickets that were made here and can still be used",
        shows("network.tickets", listed), "gossipctl tickets",
    )  # fmt: skip
    cancel = tickets.add(
        "cancel", "let nobody use a ticket any more",
        shows("network.cancel", lambda _: "cancelled", "ticket"), "gossipctl tickets cancel 1f3a",
    )  # fmt: skip
    cancel.add_argument("ticket", help="the ticket, or the beginning of its id")


def _duration_s(text: str) -> float:
    """Seconds, from text such as 90, 90s, 30m, 1h or 7d."""
    units = {"s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}
    unit = units.get(text[-1:])
    try:
        return float(text[:-1] if unit else text) * (unit or 1.0)
    except ValueError:
        raise argparse.ArgumentTypeError(
            f"{text!r} is not a duration; write 30m, 1h or 7d"
        ) from None


def _join(target: Target, arguments: Arguments) -> None:
    text = arguments.address
    if text == "-":  # from a pipe, read a whole mail; from a terminal, one line
        text = sys.stdin.readline() if sys.stdin.isatty() else standard_input("paste the ticket")
    # A text without a ticket is taken for a member's address.
    address = ticket_in(text) or text.partition("\n")[0].strip()
    present(partial(_join_when_online, target, address), joined, arguments, doing="joining")


def _join_when_online(target: Target, address: str) -> JoinedNetwork:
    """While the ticket's issuer is offline, retry until the ticket expires. Raises ControlError."""
    from overlay.enrolment.tickets import read_ticket  # only this command needs it

    has_warned = False
    while True:
        try:
            return call(target, "overlay.join", {"address": address})
        except ControlError as error:
            data = error.data if isinstance(error.data, dict) else {}
            # "away" means that a member or relay has answered, but cannot reach the issuer. After
            # that, "unreachable" is retried too, because that member or relay may be restarting.
            is_interrupted = has_warned and data.get("outcome") == "unreachable"
            if data.get("why") != "away" and not is_interrupted:
                raise
            if time.time() >= read_ticket(address).expires_at:
                raise ControlError(REFUSED, "the ticket has expired: ask for a new one") from None
            if not has_warned:
                reason = printable_lines(str(error))
                print(f"gossipctl: {reason}. This command keeps trying", file=sys.stderr)
                has_warned = True
        time.sleep(RETRY_S)


def ticket_in(text: str) -> str:
    """Find a ticket in a text, such as a mail, and return it on one line, the form that daemons of
    all releases read. Return '' if the text has no complete ticket.
    """
    from overlay.enrolment.tickets import read_ticket, write_ticket  # only this command needs it

    try:
        return write_ticket(read_ticket(text))
    except ValueError:
        return ""


def joined(answer: JoinedNetwork) -> str:
    """Format the answer of `gossipctl join`."""
    network = answer["network"][:SHORT]
    if answer.get("site"):
        return f"this peer stands for {answer['site']} in network {network}"
    if answer.get("warning"):
        return f"connected to network {network}, but {answer['warning']}"
    if answer["peer"] is None:  # the member to which this peer has linked
        return f"joined network {network}; no member answers yet, see: gossipctl status"
    return f"connected to {answer['peer'][:SHORT]} of network {network}"


def _invite(target: Target, arguments: Arguments) -> None:
    params = {"ttl_s": arguments.ttl, "uses": arguments.uses, "role": arguments.role}
    if arguments.site is not None:
        params["site"] = arguments.site
        # `is` tells the default from a typed --ttl 1h, which is another float object. Without the
        # parameter, the daemon uses its longer default for sites.
        if arguments.ttl is TTL_S:
            del params["ttl_s"]
    # With "remote", a daemon that listens only on this machine begins to listen for others.
    if arguments.remote or arguments.mail or _is_for_another_machine(target):
        params["remote"] = True
    answer = call(target, "network.invite", params)
    view = invitation
    if arguments.mail:
        # Imported here: it reads the version, which is slow.
        from daemon.advice.invitation import mail

        view = partial(mail, job=printable_answer(call(target, "job.show")["job"]))
    present(lambda: answer, view, arguments)
    if arguments.mail:
        print("gossipctl: attach the file that `make wheel` builds", file=sys.stderr)
    if answer["warning"]:
        print(f"gossipctl: {printable_lines(answer['warning'])}", file=sys.stderr)


def _is_for_another_machine(target: Target) -> bool:
    """If the daemon listens only on this machine, ask whether the ticket is for another one.

    Without a terminal, this returns False, and the daemon's answer has a warning instead.
    """
    if not (sys.stdin.isatty() and sys.stdout.isatty()):
        return False
    from overlay.addresses import is_loopback, split_address  # only this command needs it

    info = call(target, "node.info")
    # A daemon without encryption makes no tickets, so there is nothing to ask.
    if not (info.get("encrypted") and is_loopback(split_address(info["listen"])[0])):
        return False
    print("This daemon listens for peers on this machine only.", file=sys.stderr)
    reply = input("Is the ticket for another machine? [Y/n] ").strip().lower()
    return reply in ("", "y", "yes")


def listed(answer: list[ListedTicket]) -> str:
    """Format the answer of `gossipctl tickets`."""
    rows = [
        (ticket["id"][:SHORT], _admits(ticket), f"{len(ticket['used'])} of {ticket['uses']}",
         moment(ticket["expires_at"]), ", ".join(user["name"] for user in ticket["used"]))
        for ticket in answer
    ]  # fmt: skip
    head = ("TICKET", "ROLE", "USED", "VALID UNTIL", "BY")
    return table(head, rows) if rows else "no ticket can be used; to make one: gossipctl invite"


def _admits(ticket: ListedTicket | NewTicket) -> str:
    return str(ticket["role"]) + (f" for {ticket['site']}" if ticket.get("site") else "")


def invitation(answer: IssuedTicket) -> str:
    """Format the answer of `gossipctl invite`: only the ticket, for the sake of shell scripts."""
    return str(answer["ticket"])


def deputized(answer: NamedPeer) -> str:
    """Format the answer of `gossipctl deputy`."""
    return (
        f"{answer['name']} gets the network's key; gossipctl members shows when it is there. To"
        " take over, its owner types: gossipctl takeover"
    )


def taken_over(answer: TakenOver) -> str:
    """Format the answer of `gossipctl takeover`."""
    return (
        f"this peer is a {answer['role']} now, and can invite and revoke members; if the old"
        " founder's machine was lost: gossipctl revoke PEER"
    )


def left(answer: Leaving) -> str:
    """Format the answer of `gossipctl leave`."""
    return f"{plain(answer)}\n{LEAVING_KEEPS_APPROVAL.format(program='gossipctl')}"


def rotated(answer: RotatedKey) -> str:
    """Format the answer of `gossipctl rotate`."""
    return f"the new id of this peer is {answer['spelled']}"
