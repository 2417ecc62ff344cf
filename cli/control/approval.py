"""Asks the owner in a terminal to approve a job, and sends the approval to the daemon.

`answer` is the result of `job.show`. Its key `unapproved` says why the job waits for approval, and
is empty if it does not. The texts that are shown come from `daemon.advice.consent`.

Besides the job itself, an approval can cover three more things:
- later versions of the job;
- with secure aggregation (the key `sums`), the members that count towards the smallest group;
- a lower threshold for small cells.

The flags that approve without a question count only for what was shown (`cli.confirmation`).
"""

from __future__ import annotations

import shutil
import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, NoReturn

from cli.confirmation import Confirmation, job_confirmation
from cli.control.command import SHORT, Arguments, chosen_run, present
from cli.control.privacy import secure_sums
from cli.printable import printable, printable_answer, printable_lines
from cli.tables import pairs
from cli.terminal import painted
from daemon.advice.consent import (
    ASKS_JOB,
    ASKS_MEMBERS,
    LATER_VERSIONS,
    approval_fingerprint,
    code_to_read,
    on_growth,
    open_threshold,
    shown_data,
    shown_members,
    terms,
    threshold_choice,
    waits_for_owner,
    what_was_read,
)
from daemon.advice.consent_summary import summary, warnings, what_leaves
from daemon.job_commands import text_with_job
from daemon.member_names import KnownMember, MemberNames, NameRefused
from gossipd.client import REFUSED, USAGE, ControlError, Target, call
from gossipd.system import shell

if TYPE_CHECKING:
    from gossipd.api.approval import BroughtCode, SecureSums, ShownJob
    from gossipd.api.node import NodeStatus

YES = ("y", "yes")
LATER = ("l", "later")
DETAILS = ("d", "details")
QUESTION = (
    f"{ASKS_JOB} y: yes; l: yes, and {LATER_VERSIONS}; n: not now. For all details: d."
    " Type the letter here [y/l/N]:\n"
)
CHANGED_MEANWHILE = (
    "your data have changed meanwhile, so the job still waits: gossipctl job approve"
)
TO_DECLINE = "to tell the others no: gossipctl job decline"
TONES = {"+ ": "good", "- ": "problem", "  ": ""}  # by the beginning of a line of code
CONTINUED = "… "  # begins each further part of a long line
INDENT = "  "  # as in `printable_lines`
MEMBERS = f"{ASKS_MEMBERS} Type the letter here [y/N]:\n"


@dataclass(frozen=True, slots=True)
class _Flags:
    """The flags of `gossipctl job approve`."""

    members: str | None  # the members that are to count, separated by commas
    is_full: bool  # show all details
    least_records: int | None  # approve this lower threshold too
    later: bool  # approve later versions too
    yes: bool  # approve without a question
    code_hash: str | None  # approve without a question, if the job's code has this hash
    shown: str | None  # the fingerprint of what the owner was shown

    @classmethod
    def of(cls, arguments: Arguments) -> _Flags:
        # `gossipctl job join` approves too, and lacks most of these flags.
        return cls(
            members=getattr(arguments, "members", None),
            is_full=getattr(arguments, "full", False),
            least_records=getattr(arguments, "least_records", None),
            later=getattr(arguments, "later", False),
            yes=getattr(arguments, "yes", False),
            code_hash=getattr(arguments, "code", None),
            shown=getattr(arguments, "shown", None),
        )

    @property
    def skips_question(self) -> bool:
        """Whether the flags give the owner's consent. Warnings then go to standard error."""
        return bool(self.yes or self.code_hash)


def approve_command(target: Target) -> str:
    """Return the command line that approves the job which `target` names."""
    return text_with_job("gossipctl job approve", target.job)


def confirmation_of(target: Target, answer: ShownJob) -> Confirmation:
    """Return what an approval of the job would confirm now."""
    confirmation = job_confirmation(
        "job approve",
        target,
        {"name": answer["job"].get("name", ""), **answer},
        current=approval_fingerprint(answer),
        what="the job, its members or your data",
        look_again=approve_command(target),
        asks=waits_for_owner(answer),
    )
    return replace(confirmation, why_look=answer.get("weakening", ""))


def approve(target: Target, arguments: Arguments) -> None:
    """Run `gossipctl job approve`. Raises ControlError if the owner does not approve."""
    answer = call(target, "job.show")
    if answer["job"] is None:
        present(lambda: answer, lambda _: "there is no job yet", arguments)
        return
    flags = _Flags.of(arguments)
    confirmation = confirmation_of(target, answer)  # with all members, of which a flag may choose
    if flags.members:
        answer = _with_members(answer, flags.members)

    # Only a job that belongs to an experiment has a number above 0. Each further run of it is a new
    # version, so --later is useful there even if this run is approved already.
    extends_approval = flags.later and bool(answer["job"].get("experiment", {}).get("number"))
    if not (waits_for_owner(answer) or flags.least_records or extends_approval):
        if flags.skips_question:
            # An unattended command may come before the next version. It ends a look at this one.
            with suppress(ControlError):
                confirmation.check(flags.shown)
                confirmation.note_confirmed()
        elif flags.is_full and not arguments.json:
            confirmation.note_shown()
        _say_nothing_to_approve(target, answer, flags, arguments)
        return

    if flags.skips_question or flags.shown:
        confirmation.check(flags.shown)
    params = _get_consent(target, answer, flags, confirmation)
    success_text = _success_text(answer, lowers_threshold="least_records" in params)
    # The question would have warned that later versions may have added records.
    if flags.later and flags.skips_question and (growth := on_growth(answer)):
        print(f"ATTENTION: This also approves later versions. {growth}", file=sys.stderr)
    present(
        lambda: call(target, "job.approve", params),
        lambda approval: (
            success_text + (f"\nATTENTION: {approval['warning']}" if "warning" in approval else "")
        ),
        arguments,
    )
    confirmation.note_confirmed()
    if flags.skips_question and not arguments.json:  # programs may compare the standard output
        name = printable(answer["job"].get("name", ""))
        print(f"this approval is for the job {name}, run {answer['run']}", file=sys.stderr)

    if with_further_change(target):
        if flags.skips_question:
            raise ControlError(REFUSED, text_with_job(CHANGED_MEANWHILE, target.job))
        arguments.shown = None  # the next question shows the change
        approve(target, arguments)


def _say_nothing_to_approve(
    target: Target, answer: ShownJob, flags: _Flags, arguments: Arguments
) -> None:
    if flags.is_full and not arguments.json:
        # Show the job's terms as they are, without the changes since an earlier version.
        unchanged = answer | {"changes": None, "amendments": []}
        print(_approval_text(target, unchanged, is_full=True), end="\n\n")
    note = "the job needs no approval"
    if flags.later:
        note += ", so --later has changed nothing; give it with the next approval"
    if answer.get("outside"):
        note = "this peer is not a site of this closed study; ask its founder to add it"
    present(lambda: answer, lambda _: note, arguments)


def _get_consent(
    target: Target, answer: ShownJob, flags: _Flags, confirmation: Confirmation
) -> dict[str, Any]:
    """Get the owner's consent, from --code, --yes or a question, and return the parameters of
    `job.approve`. Raises ControlError if there is no consent.
    """
    if flags.skips_question and (change := answer.get("data_change")):
        print(f"ATTENTION: {printable(change['text'])}", file=sys.stderr)
    # The approval names what was shown, so that it covers nothing that has changed since then.
    params: dict[str, Any] = {"run": answer["run"], **shown_members(answer), **shown_data(answer)}
    if flags.least_records:
        params["least_records"] = flags.least_records
        if flags.skips_question and (request := answer.get("lower_threshold")):
            print(f"ATTENTION: {printable(request['text'])}", file=sys.stderr)

    later = flags.later
    if flags.code_hash:
        params["code"] = flags.code_hash
    elif not flags.yes:
        confirmation.note_shown()
        if not sys.stdin.isatty():
            _stop_without_terminal(target, answer, flags, confirmation)
        reply = ask_owner(target, answer, input, is_full=flags.is_full)
        if reply not in (*YES, *LATER):
            stays = text_with_job(what_stays(answer), target.job)
            raise ControlError(REFUSED, f"not approved; {stays}")
        later = later or reply in LATER
        params |= what_was_read(answer)
        if not flags.least_records:
            params |= ask_about_threshold(answer, input)
    if later:
        params["later"] = True
    return params


def _stop_without_terminal(
    target: Target, answer: ShownJob, flags: _Flags, confirmation: Confirmation
) -> NoReturn:
    """Describe the job, and raise a ControlError that names the flags which approve it."""
    # Leave out the last paragraph, which is the question.
    print(question(target, answer, is_full=flags.is_full).rpartition("\n\n")[0])
    job_code = answer.get("code") if answer["unapproved"] else None
    how = "--yes"
    if job_code:
        how = f"--code {job_code['hash'] if 'script' in job_code else job_code['hash'][:16]}"
    how += f" {confirmation.flag}"
    if flags.members and (sums := answer["sums"]):  # only these were shown
        how += f" --members {shell.quote(','.join(member['peer'] for member in sums['members']))}"
    if request := answer.get("lower_threshold"):
        how += f"; to lower your threshold too, add --least-records {request['asked']}"
    raise ControlError(
        USAGE, f"--full shows all details; to approve it: {approve_command(target)} {how}"
    )


def _success_text(answer: ShownJob, *, lowers_threshold: bool) -> str:
    sums = answer.get("sums")
    names = [printable(member["name"]) for member in sums["members"]] if sums else []
    text = f"approved; these members count: {', '.join(names)}" if names else "approved"
    request = answer.get("lower_threshold")
    if request and lowers_threshold:
        text += f"; the threshold {request['asked']} holds if all owners approve it"
    elif request and answer["unapproved"]:
        text += f"; your site keeps its threshold of {request['own']}"
    return text


def with_further_change(target: Target) -> ShownJob | None:
    """Return a new answer of `job.show` if the owner's data have changed again while the owner was
    approving, so that another approval is needed. Otherwise return None.
    """
    answer = call(target, "job.show")
    return answer if answer["job"] is not None and answer.get("data_change") else None


def what_stays(answer: ShownJob) -> str:
    """Describe what happens if the owner does not approve."""
    if answer.get("withdrawal"):
        return printable(answer["unapproved"])
    if answer["unapproved"]:
        return f"the job waits, and nothing is sent ({TO_DECLINE})"
    return "the same members count as before"


def _with_members(answer: ShownJob, chosen: str) -> ShownJob:
    """Return a copy of the answer in which only this peer and the members named by `--members`
    count for secure aggregation. Raises ControlError.
    """
    if not (sums := answer.get("sums")):
        raise ControlError(USAGE, "--members is for jobs with privacy.secure_aggregation")
    selected = {member["peer"]: member for member in sums["members"] if member["self"]}
    shown = {member["peer"]: member for member in sums["members"]}
    # A user may also name a site, but the sites need not be looked up: the daemon gives a member
    # the name of a site only if it is certified for that site.
    known = MemberNames(KnownMember(peer, member["name"]) for peer, member in shown.items())
    for word in map(str.strip, chosen.split(",")):
        try:
            peer = known.find(word)
        except NameRefused as error:
            choices = ", ".join(member["name"] for member in shown.values())
            reason = str(error) if error.candidates else f"{word!r} is not one of: {choices}"
            raise ControlError(USAGE, f"--members: {reason}") from None
        selected[peer] = shown[peer]
    if len(selected) < sums["smallest"]:
        needed = f"the job needs {sums['smallest']}, you included"
        raise ControlError(USAGE, f"--members: these are {len(selected)}, and {needed}")
    names = ", ".join(f"{member['name']} ({peer[:SHORT]})" for peer, member in selected.items())
    restricted_sums = sums.copy()
    restricted_sums["members"] = [*selected.values()]
    restricted_sums["question"] = f"Only these members will count: {names}."
    return {**answer, "sums": restricted_sums}


def show_code(target: Target, arguments: Arguments) -> None:
    """Run `gossipctl job code`: print the source code that comes with the job."""
    answer = call(target, "job.show", chosen_run(arguments))
    brought = None if answer["job"] is None else answer.get("code")
    if not brought and (answer["job"] or {}).get("experiment", {}).get("script"):
        answer = call(target, "job.show", {**chosen_run(arguments), "with_offer": True})
        brought = None if answer["job"] is None else answer["code"]
    if answer["job"] is None or not brought:
        raise ControlError(REFUSED, "the job brings no code")
    if not arguments.json and brought["text"] is not None:
        confirmation_of(target, answer).note_shown(is_partial=True)
    present(lambda: brought, lambda _: _text_of(brought).removesuffix("\n"), arguments)


def _text_of(brought: BroughtCode) -> str:
    """Raises ControlError if the job's code has not arrived yet."""
    if brought["text"] is None:
        problem = brought["script"]["problem"] if "script" in brought else ""
        reason = "no neighbour has given the job's code yet; try again in a minute"
        raise ControlError(REFUSED, problem or reason)
    return str(brought["text"])


def ask_owner(
    target: Target, answer: ShownJob, read: Callable[[str], str], *, is_full: bool = False
) -> str:
    """Ask the owner with `read`, a function like `input`, and return the reply in lower case. If
    the owner asks for details, show them and ask again.
    """
    reply = read(question(target, answer, is_full=is_full)).strip().lower()
    while reply in DETAILS:
        reply = read(question(target, answer, is_full=True)).strip().lower()
    return reply


def ask_about_threshold(answer: ShownJob, read: Callable[[str], str]) -> dict[str, int]:
    """If the job asks for a lower threshold, ask the owner about it. Returns further arguments for
    `job.approve`; none if the owner keeps the threshold.
    """
    request = open_threshold(answer)
    if request is None:
        return {}
    reply = read(
        f"{printable(request['text'])}\n{threshold_choice(request)}? y: yes; n: take part and keep"
        f" {request['own']}. Type the letter here [y/N]:\n"
    )
    return {"least_records": request["asked"]} if reply.strip().lower() in YES else {}


def question(target: Target, answer: ShownJob, *, is_full: bool = False) -> str:
    """Build the text that describes the job and asks the owner to approve it."""
    # The job itself is approved, and only the members for secure aggregation are not.
    if not answer["unapproved"] and waits_for_owner(answer):
        return f"{pairs(_secure_sum_lines(printable_answer(answer['sums'])))}\n\n{MEMBERS}"
    text = _approval_text(target, answer, is_full=is_full)
    if brought := answer.get("code"):
        _text_of(brought)  # raises if the code has not arrived yet
        text = f"{code_for_screen(code_to_read(brought))}\n\n{text}"
    if growth := on_growth(answer):
        text += f"\n\nYou can also approve later versions. {growth}"
    return f"{text}\n\n{QUESTION}"


def code_for_screen(listing: str) -> str:
    """Escape and indent a listing of code. On a terminal, also colour its changed lines, and break
    long ones so that each part has its sign."""
    if not sys.stdout.isatty():
        return printable_lines(listing)
    width = max(shutil.get_terminal_size().columns - len(f"{INDENT}+ {CONTINUED}"), 1)
    rows = []
    for line in map(printable, listing.split("\n")):
        sign = line[:2]
        if sign not in TONES:
            rows.append(line)
            continue
        code = line[2:]
        for start in range(0, max(len(code), 1), width):
            row = f"{sign}{CONTINUED if start else ''}{code[start : start + width]}"
            rows.append(painted(row, TONES[sign]))
    return f"\n{INDENT}".join(rows)


def _approval_text(target: Target, answer: ShownJob, *, is_full: bool) -> str:
    shown = printable_answer(answer)
    if is_full:
        return f"{in_short(shown)}\n\n{consent(shown, call(target, 'node.status'))}"
    return in_short(shown)


def in_short(answer: ShownJob) -> str:
    """Format the approval's warnings and summary."""
    paragraphs = [f"ATTENTION: {warning}" for warning in warnings(answer)]
    paragraphs += ["Who gets what:", *(f"- {sentence}" for sentence in summary(answer))]
    if items := what_leaves(answer):
        paragraphs += ["What can leave this machine:", *(f"- {item}" for item in items)]
    return "\n".join(paragraphs)


def consent(answer: ShownJob, status: NodeStatus) -> str:
    """Format all details of what the owner of the data is asked to approve."""
    parts = terms(answer, len(status["neighbours"])).values()
    return pairs(
        [*(line for part in parts for line in part), *_secure_sum_lines(answer.get("sums"))]
    )


def _secure_sum_lines(sums: SecureSums | None) -> list[tuple[str, str]]:
    """Return table lines that say what secure aggregation hides, and among which members."""
    if not sums:
        return []
    # `secure_sums` prints "whom", the members that count now. Replace that by "question", which
    # names those that will count after the approval.
    return secure_sums(sums | {"whom": sums["question"]})
