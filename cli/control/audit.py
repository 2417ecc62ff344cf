"""The commands `gossipctl audit`, for the audit log, and `token`, for the control API's tokens."""

from __future__ import annotations

import json
import sys
from typing import TYPE_CHECKING, Any

from cli.control.command import Arguments, Commands, plain, shows, text
from cli.tables import moment, table
from cli.without_daemon import local_data_dir
from gossipd.client import REFUSED, USAGE, ControlError, Target

if TYPE_CHECKING:
    from gossipd.api.tokens import IssuedToken, ListedToken

# Plain words for the actions that an auditor looks for, by the action's name in the log. Other
# actions are shown by that name, which is usually a method of the control API.
WORDS = {
    "job.approve": "approved the job",
    "job.submit": "submitted a job",
    "steps.submit": "submitted a job",
    "submitted": "this is its new run",
    "steps.use": "chose data",
    "steps.state": "opened the chosen data",
    "model.export": "exported the model",
    "model.export_folder": "exported the model",
    "model.delete": "deleted models",
    "network.invite": "made a ticket",
    "steps.invite": "made invitations",
    "job.decline": "declined the job",
    "job.withdraw": "withdrew from the job",
    "data.used": "began to use this site's data",
    "totals.data_changed": "found changed records",
    "job.results": "read the results",
    "job.runs": "read the answers of all runs",
    "steps.status": "saw the answer",
    "job.record": "read the run's provenance, as for a report",
    "model.evaluate": "evaluated the model",
    "model.sites": "read the sites' figures",
    "page.download": "downloaded a file",
    "token.refused": "was refused",
    "average.fetch": "asked for the last mean of a key",
    "average.given": "gave a kept mean to a member",
    "train.allow": "allowed code",
    "model.show": "chose whether members see this site's scores",
    "queue.add": "queued an experiment",
    "queue.retry": "queued a failed experiment again",
    "queue.cancel": "cancelled a queued experiment",
    "script.expect": "started a script",
    "script.prepare": "chose an experiment's offer or parent",
    "script.record_code": "a script attached to the run",
    "script.fetch_model": "a script asked for a missed model",
    "script.allow_keys": "let possible credentials go to all members",
    "script.errors": "read the errors of scripts",
    "script.send_error": "sent the leader a script's error",
    "script.keep_errors": "stopped sending errors unread",
}


def add_commands(commands: Commands) -> None:
    """Declare the commands of this module."""
    audit = commands.add(
        "audit",
        "show and check who did what; needs no daemon. With --json, as JSON Lines",
        _audit,
        "gossipctl audit",
        "gossipctl audit --json > audit.jsonl",
    )
    audit.add_argument("--has", metavar="HASH", help="also check that this entry is still there")
    group = commands.group("token", "give each person a token for the TCP port")
    issue = group.add(
        "issue",
        "make a token; it is shown only once",
        shows("token.issue", _token, "name", "read_only"),
        "gossipctl token issue maria",
    )
    issue.add_argument("--read-only", action="store_true", help="a token that changes nothing")
    group.add("list", "list the named tokens", shows("token.list", _tokens), "gossipctl token list")
    revoke = group.add(
        "revoke",
        "end a token",
        shows("token.revoke", plain, "name"),
        "gossipctl token revoke maria",
    )
    for command in (issue, revoke):
        command.add_argument("name", help="of the person, for the audit log")


def _audit(target: Target, arguments: Arguments) -> None:
    """Run `gossipctl audit`: print the log, and check that its chain of hashes is unbroken."""
    from daemon.storage import audit  # imported here: --help should not wait for it

    if (data_dir := local_data_dir(target, arguments)) is None:
        raise ControlError(USAGE, "audit reads a data directory of this machine; give --data-dir")
    try:
        entries, problems = audit.read(data_dir)
    except OSError as error:
        raise ControlError(REFUSED, f"cannot read the audit log: {error}") from None
    if arguments.has is not None and all(entry["hash"] != arguments.has for entry in entries):
        problems.append("no entry has the given hash")
    if arguments.json:
        sys.stdout.writelines(json.dumps(entry) + "\n" for entry in entries)
    elif entries:
        print(text(entries, _entries, arguments))
    if problems:
        listed = "; ".join(problems[:10])
        raise ControlError(
            REFUSED, f"the audit log is not whole: {listed}. Compare it with a backup"
        )
    verdict = f"the chain is whole, up to {entries[-1]['hash']}" if entries else "there is no entry"
    print(verdict, file=sys.stderr)


def _entries(entries: list[dict[str, Any]]) -> str:
    rows = []
    # An action that fails is followed by an entry "failed", which has the action's entry number.
    failed = {
        str(entry["details"].get("entry")) for entry in entries if entry["action"] == "failed"
    }
    for entry in entries:
        action = str(entry["action"])
        what = f"{WORDS[action]} ({action})" if action in WORDS else action
        if str(entry["number"]) in failed:
            what = f"tried {action}, which failed"
        # Leave out empty details. But a setting may have been changed to 0 or false, so show it.
        details = ", ".join(
            f"{key}={value}"
            for key, value in entry["details"].items()
            if value or action == "settings"
        )
        rows.append((entry["number"], entry["time"], entry["who"], what, entry["job"], details))
    return table(("ENTRY", "WHEN", "WHO", "WHAT", "JOB", "DETAILS"), rows)


def _token(answer: IssuedToken) -> str:
    """Return the new token as the output, and print a warning, if any, to standard error."""
    if answer["warning"]:
        print(f"gossipctl: {answer['warning']}", file=sys.stderr)
    return str(answer["token"])


def _tokens(tokens: list[ListedToken]) -> str:
    rows = [
        (
            token["name"],
            "read" if token["read_only"] else "do everything",
            moment(token["issued_at"]),
        )
        for token in tokens
    ]
    return table(("NAME", "MAY", "ISSUED"), rows) if rows else "there is no named token"
