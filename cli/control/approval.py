"""What an owner reads of a job, and of the code that it brings, before approving it."""

from __future__ import annotations

import sys
from difflib import unified_diff
from typing import Any

from cli.control.command import SHORT, Arguments, chosen_run, present
from cli.control.privacy import secure_sums
from cli.control.study import described
from cli.printable import printable, printable_answer, printable_lines
from cli.tables import pairs
from gossipd.bases.pin import megabytes
from gossipd.client import REFUSED, USAGE, ControlError, Target, call
from gossipd.inputs.columns import UNSEEN
from learner.job.columns import group_column

YES, LATER = ("y", "yes"), ("l", "later")
QUESTION = (
    "Train this job on your data? y: yes; l: yes, and later versions with the same model, data and"
    " privacy; n: no. Type the letter here [y/l/N]:\n"
)
MEMBERS = "Let these members count? Type the letter here [y/N]:\n"
CODE = (
    "This code of the job would run on your machine, with your data before it. It could hide them"
    " in the model, which others get."
)
TRUST = "Approve it only if you understand it or trust its author."
NOT_CONFINED = "your files"  # in `not_prevented`
CAN_READ = (
    "It can read the system's software, Python with its packages, and the following, also where"
    " links in them lead:"
)
CLOSED = "It cannot read your other files or use the network."
UNCHANGED = "Nor can it change files outside its own folders, or reach your other programs."
STILL_OPEN = (
    "It can find out whether a file exists, with its size and dates, and use all cores, memory and"
    " disk space."
)
OLD_LIMITS = (
    "The running daemon is of an earlier version, which does not keep it from changing your"
    " files or reaching your other programs; restart the daemon before you approve."
)
MOST_CHANGES, MOST_COLUMNS = 12, 30
BASE_RATE = (
    "your site's base rate (how frequent or high the outcome is) to the other members and to all"
    " who get the model, because each site has its own intercept"
)
OPEN = "none: neighbours can learn about single records from the models (docs/privacy.md)"
SUM_ONLY = "no differential privacy: nothing limits what the sums tell about single records"


def approve(target: Target, arguments: Arguments) -> None:
    """`gossipctl job approve`, and what `job join` asks."""
    answer = call(target, "job.show")
    if chosen := getattr(arguments, "members", None):
        answer = _with_members(answer, chosen)
    if not waits_for_owner(answer):
        waits = "there is no job yet" if answer["job"] is None else "the job needs no approval"
        present(lambda: answer, lambda _: waits, arguments)
        return
    later, ask = getattr(arguments, "later", False), {"run": answer["run"], **_members(answer)}
    if code := getattr(arguments, "code", None):
        ask["code"] = code
    elif not getattr(arguments, "yes", False):
        asked, brought = question(target, answer), answer["unapproved"] and answer.get("code")
        if not sys.stdin.isatty():
            print(asked.rpartition("\n\n")[0])
            how = f"--code {brought['hash'][:16]}" if brought else "--yes"
            raise ControlError(USAGE, f"to approve it: gossipctl job approve {how}")
        said = input(asked).strip().lower()
        if said not in (*YES, *LATER):
            raise ControlError(REFUSED, f"not approved; {what_stays(answer)}")
        later = later or said in LATER
        ask |= what_was_read(answer)
    ask |= {"later": True} if later else {}
    names = [printable(one["name"]) for one in (answer.get("sums") or {}).get("members", ())]
    done = f"approved; these members count: {', '.join(names)}" if names else "approved"
    present(
        lambda: call(target, "job.approve", ask),
        lambda found: done + (f"\nATTENTION: {found['warning']}" if "warning" in found else ""),
        arguments,
    )


def waits_for_owner(answer: dict[str, Any]) -> bool:
    """Whether an answer of `job.show` has a job or members to approve."""
    return bool(answer.get("unapproved") or (answer.get("sums") or {}).get("question"))


def what_stays(answer: dict[str, Any]) -> str:
    """What holds if the owner does not approve."""
    is_whole = answer["unapproved"]
    return "the job waits, and nothing is sent" if is_whole else "the same members count as before"


def what_was_read(answer: dict[str, Any]) -> dict[str, Any]:
    """The arguments of `job.approve` for an owner who has answered `question`."""
    return _members(answer) | ({"code": answer["code"]["hash"]} if answer.get("code") else {})


def _members(answer: dict[str, Any]) -> dict[str, Any]:
    """Those that were shown, so that a member that joins meanwhile does not count."""
    sums = answer.get("sums")
    return {"members": [member["peer"] for member in sums["members"]]} if sums else {}


def _with_members(answer: dict[str, Any], chosen: str) -> dict[str, Any]:
    """The answer of `job.show` with only the members of `--members`. Raises ControlError."""
    if not (sums := answer.get("sums")):
        raise ControlError(USAGE, "--members is for jobs with privacy.secure_aggregation")
    found = {one["peer"]: one for one in sums["members"] if one["self"]}
    for word in map(str.strip, chosen.split(",")):
        fits = [one for one in sums["members"] if one["name"] == word]
        if not fits and len(word) >= SHORT:
            fits = [one for one in sums["members"] if one["peer"].startswith(word)]
        if len(fits) != 1:
            known = ", ".join(one["name"] for one in sums["members"])
            raise ControlError(USAGE, f"--members: {word!r} is not one of: {known}")
        found[fits[0]["peer"]] = fits[0]
    if len(found) < sums["smallest"]:
        needed = f"the job needs {sums['smallest']}, you included"
        raise ControlError(USAGE, f"--members: these are {len(found)}, and {needed}")
    names = ", ".join(f"{one['name']} ({peer[:SHORT]})" for peer, one in found.items())
    only = {"members": [*found.values()], "question": f"Only these members will count: {names}."}
    return {**answer, "sums": sums | only}


def show_code(target: Target, arguments: Arguments) -> None:
    """`gossipctl job code`."""
    answer = call(target, "job.show", chosen_run(arguments))
    brought = answer.get("code")
    if not brought:
        raise ControlError(REFUSED, "the job brings no code")
    present(lambda: brought, lambda _: _text_of(brought).removesuffix("\n"), arguments)


def _text_of(brought: dict[str, Any]) -> str:
    """Raises ControlError if the code is not here."""
    if brought["text"] is None:
        reason = "no neighbour has given the job's code yet; try again in a minute"
        raise ControlError(REFUSED, reason)
    return str(brought["text"])


def code_to_read(brought: dict[str, Any], risk: str = CODE) -> str:
    """The whole code, the `risk` of running it, and its limits. Lines that are new since the last
    version begin with +, and those that are gone with -."""
    now = _text_of(brought).splitlines()
    if brought["before"] is None:
        changed, shown = "", [f"  {line}" for line in now]
    else:
        before = brought["before"].splitlines()
        found = unified_diff(before, now, n=len(before) + len(now), lineterm="")
        marked = list(found)[3:] or [f" {line}" for line in now]
        shown = [f"{line[0]} {line[1:]}" for line in marked]
        count = sum(line[0] != " " for line in shown)
        changed = f", {count} lines changed (+ and -) since the code that you approved"
    head = f"{brought['file']}, {len(now)} lines{changed}:"
    return "\n".join([head, "", *shown, "", risk, *_limits(brought), TRUST])


def _limits(brought: dict[str, Any]) -> list[str]:
    """Lines that say what the code can do on this machine, and what it cannot."""
    free = brought["not_prevented"]
    gaps = f"This machine cannot keep it from {' and '.join(free)}."
    if NOT_CONFINED in free:
        return [f"{gaps} It can do all that you can."]
    if "reads" not in brought:
        return [gaps if free else CLOSED, OLD_LIMITS]
    places = [f"  {printable(place)}" for place in brought["reads"]]
    return [CAN_READ, *places, gaps if free else f"{CLOSED} {UNCHANGED}", STILL_OPEN]


def question(target: Target, answer: dict[str, Any]) -> str:
    """The text that asks the owner to approve the job of an answer of `job.show`."""
    if not answer["unapproved"]:
        return f"{pairs(_hidden(printable_answer(answer['sums'])))}\n\n{MEMBERS}"
    text = consent(printable_answer(answer), call(target, "node.status"))
    if answer.get("code"):
        text = f"{printable_lines(code_to_read(answer['code']))}\n\n{text}"
    return f"{text}\n\n{QUESTION}"


def consent(answer: dict[str, Any], status: dict[str, Any]) -> str:
    """What the owner of the data is asked to approve."""
    job = answer["job"]
    training, privacy = job["training"], job["privacy"]
    work = f"{training['local_epochs']} passes" if training["local_epochs"] else (
        f"{training['local_steps']} step{'s' * (training['local_steps'] != 1)}"
        f"{' or more' if training.get('passes') else ''}"
    )  # fmt: skip
    if training.get("round_s"):
        work = f"{training['round_s']:g} s"
    author = f"{answer.get('author_name') or 'a member'} ({(answer['author'] or '')[:SHORT]})"
    limit = f"ε = {privacy['epsilon']:g}, δ = {privacy['delta']:g} for each record"
    if group_column(job["data"].get("columns") or {}) or job["data"].get("groups"):
        limit += ", not for each patient or group: with n records, one has up to n times that"
    sends = f"the model after each round, to neighbours (now {len(status['neighbours'])})"
    if sums := answer.get("sums"):
        sends = "your update after each round, masked, in slices to all members"
    trains = f"{job['model']['name']}, {training['rounds']} rounds of {work}"
    if has_no_model := job.get("statistics", {}).get("only"):
        trains, sends = "no model", "your part of the totals, to the study's sites"
    unlimited = SUM_ONLY if sums or has_no_model else OPEN
    totals = enumerate(answer.get("totals", ()))
    return pairs(
        [
            ("job", job["name"]),
            *described(job.get("study")),
            ("asks you", author if answer["author"] else None),
            ("changed", _changed(answer.get("changes"))),
            ("trains", trains),
            ("starts from", None if has_no_model else _start(answer)),
            *_base(answer.get("base")),
            ("on", answer["private_data"] or job["data"]["source"]),
            *_columns(job["data"].get("columns") or {}),
            ("sends", sends),
            *(("" if number else "totals", line) for number, line in totals),
            ("tells", None if has_no_model else _told(job)),
            ("shows", BASE_RATE if job["model"].get("site_intercepts") else None),
            ("never sends", "your records"),
            ("privacy", limit if privacy["mechanism"] != "none" else unlimited),
            ("budget", answer.get("budget")),
            *_hidden(sums),
        ]
    )


def _start(answer: dict[str, Any]) -> str | None:
    if answer.get("version", 1) == 1:
        return None
    if answer["job"]["training"].get("start") == "fresh":
        return "fresh weights"
    return "the last version's model if it fits, with the records of all sites that trained it"


def _hidden(sums: dict[str, Any] | None) -> list[tuple[str, str]]:
    """What secure aggregation hides, and among whom it would."""
    return secure_sums(sums and sums | {"whom": sums["question"]})


def _base(base: dict[str, Any] | None) -> list[tuple[str, str | None]]:
    """The pretrained model. Only its files are checked; the rest is what the author says."""
    if base is None:
        return []
    sources = ", else ".join(base["sources"])
    return [
        ("base", f"the pretrained model {base['name']}, {megabytes(base['size_bytes'])}"),
        ("its licence", f"{base['licence']}, says the job" if base["licence"] else "none is named"),
        ("its origin", f"{base['origin']}, says the job"),
        ("taken from", f"{sources}; checked by SHA-256" if sources else "it is here already"),
        ("ATTENTION", base["lacks"] or None),
    ]


def _told(job: dict[str, Any]) -> str | None:
    """What others learn of the number of records (`learner.job.sizes`)."""
    if job["privacy"]["mechanism"] != "none":
        return None
    if job["algorithm"]["weighting"] == "samples" or job.get("study", {}).get("sites"):
        return "the other members how many records you train on and hold out"
    return "the other members about how many records you train on"


def _columns(columns: dict[str, dict[str, Any]]) -> list[tuple[str, str | None]]:
    """What the model predicts of a table, and from what."""
    used = {name: column for name, column in columns.items() if column["kind"] not in UNSEEN}
    predicted = [name for name, column in used.items() if column.get("predict")]
    read = [name for name in used if name not in predicted]
    if len(read) > MOST_COLUMNS:
        read[MOST_COLUMNS:] = [f"and {len(read) - MOST_COLUMNS} more (gossipctl job show)"]
    return [("predicts", ", ".join(predicted) or None), ("from", ", ".join(read) or None)]


def _changed(changes: list[str] | None) -> str | None:
    """What is new since the owner approved a job of this network, None if that was never."""
    if changes is None:
        return None
    more = len(changes) - MOST_CHANGES
    shown = changes[:MOST_CHANGES] + [f"and {more} more settings"] * (more > 0)
    return "since the last job that you approved: " + ("; ".join(shown) or "nothing")
