"""The command `gossipctl privacy`, which shows what neighbours can learn about this peer's records.

It shows two things. The *meter* attacks this peer's own messages: given a training record and a
held-out one, it guesses which is which (membership inference). And for private jobs, the daemon
counts ε for each run, which the owner may limit over all jobs.

In the answer of `privacy.show`, "job" has the job's ε and δ, and "owner" the owner's limits. The
owner *declares* an ε that the daemon could not count, such as what was spent after the backup from
which it was restored. That is added to the counted ε.
"""

from __future__ import annotations

import math
import textwrap
import time
from typing import TYPE_CHECKING, Any, NamedTuple

from cli.control.command import SHORT, Arguments, Commands, plain, present, shows
from cli.tables import pairs, size, table
from cli.without_daemon import also_without_daemon
from daemon.advice.consent import on_sums
from gossipd.client import USAGE, ControlError, Target, call
from gossipd.quantities import counted

if TYPE_CHECKING:
    from gossipd.api.approval import SecureSums
    from gossipd.api.privacy import MeterReading, PrivacyAccount, PrivacyStatus, SentList

    class SpentPrivacy(PrivacyStatus):
        """The answer of `privacy.show`, with the ε that was spent."""

        spent: float | None  # by all jobs
        spent_by_job: float | None  # by the current run only; --json prints this key


NOT_YET = (
    "What {} about single records was not measured yet. This happens every tenth round, if there"
    " are held-out records, but not for {} of a training script."
)
# The caveat below the meter's result.
LIMITS = (
    "It is one attack, on single records; a better one may find more. See gossipd manual privacy."
)
HOUR_S = 3600
# What the ε of a private job does not include, for each cause that the daemon lists in `uncounted`.
UNCOUNTED = {
    "script": "the steps of a training script without gossipd.private.attach",
    "import": "what an imported model had learnt before",
}
MAX_SENT = 10_000  # the most entries that the daemon returns
WITHOUT_GRADIENTS = (
    "The attack uses the models only. This job also sends mean gradients, which tell at least\n"
    "as much, so the true figure may be higher."
)
WIDTH = 80  # the columns of a wrapped text in the table
PARAGRAPH_WIDTH = 90


class _PlanOption(NamedTuple):
    """An option of `gossipctl privacy plan`. Its value must be above 0 and below `upper_bound`."""

    name: str
    kind: type
    help: str
    rule: str = "1 or more"  # the allowed values, for the error message
    upper_bound: float = math.inf


PLAN_OPTIONS = (
    _PlanOption("records", int, "training records; default: this peer's"),
    _PlanOption(
        "epsilon", float, "the limit; default: the job's", rule="a number above 0, such as 3"
    ),
    _PlanOption(
        "delta",
        float,
        "the probability with which it may fail; default: the job's",
        rule="above 0 and below 1, such as 1e-5",
        upper_bound=1,
    ),
    _PlanOption("batch-size", int, "records in a step; default: the job's"),
    _PlanOption("steps", int, "steps in a round; default: the job's"),
)


def add_commands(commands: Commands) -> None:
    """Declare the commands of this module."""
    group = commands.group(
        "privacy", "what neighbours can learn about your records, and the limits", _show,
        "gossipctl privacy", "gossipctl privacy sent --days 7", "gossipctl privacy plan",
    )  # fmt: skip
    sent = group.add(
        "sent", "what other peers were given, by hour", _sent,
        "gossipctl privacy sent --days 7", "gossipctl --json privacy sent --days 365",
    )  # fmt: skip
    sent.add_argument("--days", type=float, default=30.0, help="default: 30")
    planned = group.add(
        "plan", "how many rounds your records afford in private training", _plan,
        "gossipctl privacy plan", "gossipctl privacy plan --records 2000 --epsilon 1",
    )  # fmt: skip
    for option in PLAN_OPTIONS:
        planned.add_argument(f"--{option.name}", type=option.kind, help=option.help)
    confirm = group.add(
        "confirm", "after a restore from a backup: say what was spent since",
        shows("privacy.confirm", plain, "epsilon"),
        "gossipctl privacy confirm 0", "gossipctl privacy confirm 1.5",
    )  # fmt: skip
    confirm.add_argument(
        "epsilon", type=float, help="ε spent after the backup; 0 if the old daemon did not run then"
    )
    reset = group.add(
        "reset", "count from 0 again, for new data with other records", _reset,
        "gossipctl privacy reset --new-data",
    )  # fmt: skip
    reset.add_argument("--new-data", action="store_true", help="say that no record is an old one")


def _show(target: Target, arguments: Arguments) -> None:
    present(
        lambda: _with_spent(call(target, "privacy.show")), privacy, arguments, doing="computing"
    )


def _with_spent(answer: PrivacyStatus) -> SpentPrivacy:
    """Raises ControlError if ε cannot be computed."""
    of_all_runs = []
    of_this_run = []
    # Each entry is a series of DP-SGD steps.
    for taken in answer["taken"]:
        steps = (taken["noise"], taken["rate"], taken["steps"])
        of_all_runs.append(steps)
        if taken["run"] == answer["run"]:
            of_this_run.append(steps)
    spent = 0.0
    spent_by_job = 0.0
    if of_all_runs:
        # Each ε holds at its own δ: the owner's δ for all jobs, and the job's δ for this run.
        job_limits = answer["job"] or answer["owner"]
        spent, spent_by_job = epsilons(
            (of_all_runs, answer["owner"]["delta"]), (of_this_run, job_limits["delta"])
        )
    return {**answer, "spent": spent, "spent_by_job": spent_by_job}


def epsilons(*parts: tuple[list[tuple[float, float, int]], float]) -> list[float]:
    """Compute ε for each argument, which is a list of (noise, sampling rate, steps) and a δ.

    A child process does the computation (`SpentEpsilon`), so that gossipctl loads neither torch nor
    opacus. Raises ControlError.
    """
    from cli.programs import ask  # imported here: few commands need them
    from learner.questions import SpentEpsilon

    return ask(SpentEpsilon(list(parts)))


def privacy(answer: SpentPrivacy) -> str:
    """Format the answer of `gossipctl privacy`: the meter's result, and the limits."""
    sums = answer.get("sums")
    meter = answer["meter"]
    # Use the wording for secure aggregation, unless the meter's result is from an earlier run.
    is_summed = bool(sums) and (meter is None or meter.get("run") == answer["run"])
    return "\n\n".join([_meter(meter, is_summed), pairs([*_limits(answer), *secure_sums(sums)])])


def secure_sums(sums: SecureSums | None) -> list[tuple[str, str]]:
    """Return the daemon's explanation of secure aggregation, if the job uses it, for `pairs`."""
    if not sums:
        return []
    return [line for name, text in on_sums(sums) for line in _wrapped(name, text)]


def _wrapped(name: str, text: str) -> list[tuple[str, str]]:
    lines = textwrap.wrap(text, WIDTH, break_on_hyphens=False)
    return [(name if place == 0 else "", line) for place, line in enumerate(lines)]


def _meter(meter: MeterReading | None, is_summed: bool) -> str:
    if meter is None:
        if is_summed:
            text = NOT_YET.format("your update alone would tell", "those")
        else:
            text = NOT_YET.format("neighbours can learn", "the records")
        return textwrap.fill(text, PARAGRAPH_WIDTH)
    right = 100 * meter["right"]
    error = 200 * meter["error"]  # two standard errors, in percent
    messages = meter["messages"]
    others = meter["others"]  # the held-out records; "members" counts the training records
    who = "If a neighbour"
    if is_summed:
        who = "This is measured on your update alone, which only members that collude get.\nIf one"
    limits = f"{WITHOUT_GRADIENTS}\n{LIMITS}" if meter.get("omits_gradients") else LIMITS
    return (
        f"{who} sees one of your training records beside another record, it guesses\n"
        f"which one you trained on, and is right in {right:.0f} (± {error:.0f}) of 100 pairs; 50 is"
        f" blind guessing.\nMeasured on {counted(messages, 'message')} of this peer up to round"
        f" {meter['round']}, with\n{meter['members']} training records and {others} others."
        f"\n{limits}"
    )


def _limits(answer: SpentPrivacy) -> list[tuple[str, Any]]:
    job = answer["job"]
    owner = answer["owner"]
    lines: list[tuple[str, Any]] = []
    if answer["restored"]:
        lines.append(("ATTENTION", "restored from a backup: gossipctl privacy confirm --help"))
    if failed := answer.get("failed_epsilon"):  # a run of an earlier release has not kept its ε
        lines += _wrapped("ATTENTION", f"{failed}; see gossipctl doctor")
    if job is None or job["mechanism"] == "none":
        what = "the sums tell" if answer.get("sums") else "neighbours can learn"
        lines.append(("job", f"no private training: nothing limits what {what}"))
    else:
        limit = _limit(job["epsilon"], job["delta"])
        spent = answer["spent_by_job"]
        declared = answer["declared_by_run"].get(answer["run"] or "", 0.0)
        spent_text = _spent(None if spent is None else spent + declared)
        if answer["declared_by_script"]:
            spent_text = "declared by the script, not checked"
        lines.append(("job", f"{limit}; {spent_text}"))
        if causes := not_counted(answer):
            lines.append(("not counted", causes))
    if owner["epsilon"]:  # 0 means no limit
        limit = _limit(owner["epsilon"], owner["delta"])
        spent = _spent_by_all_jobs(answer)
        is_over = spent is not None and spent > owner["epsilon"]
        over = ", more than this limit" if is_over else ""
        lines.append(("all jobs", f"{limit}; {_spent(spent)}{over}"))
    elif answer["taken"] or answer["declared"]:
        spent = _spent_by_all_jobs(answer)
        lines.append(("all jobs", f"no limit (privacy.epsilon); {_spent(spent)}"))
    return lines


def _spent_by_all_jobs(answer: SpentPrivacy) -> float | None:
    return None if answer["spent"] is None else answer["spent"] + answer["declared"]


def not_counted(answer: PrivacyAccount) -> str:
    """Describe what the ε of a run does not include; '' if it includes everything."""
    return "; ".join(UNCOUNTED.get(cause, cause) for cause in answer.get("uncounted", ()))


def _limit(epsilon: float, delta: float) -> str:
    return f"ε ≤ {epsilon:g} at δ = {delta:g}"


def _spent(epsilon: float | None) -> str:
    return "" if epsilon is None else f"spent: {epsilon:.2f}"


@also_without_daemon
def _sent(target: Target, arguments: Arguments) -> None:
    params = {"days": arguments.days, "limit": MAX_SENT}
    # A study's results are also read long after its end, so an empty list mentions --days.
    period = f" in the last {arguments.days:g} days; --days looks further back"
    present(
        lambda: call(target, "privacy.sent", params),
        lambda answer: sent(answer) if answer["sent"] else sent(answer) + period,
        arguments,
    )


def sent(answer: SentList) -> str:
    """Format the answer of `gossipctl privacy sent`."""
    from daemon.job.posting.disclosures import GRADIENT, MEANINGS  # few commands need a job's code

    rows = [
        (
            time.strftime("%Y-%m-%d %H:00", time.localtime(row["hour"] * HOUR_S)),
            row["name"] or row["peer"][:SHORT],
            # A run's id begins with its job's version, as in "3-0123456789abcdef".
            f"{row.get('job', '')} v{row['run'].partition('-')[0]}".strip() if row["run"] else "",
            row["what"],
            f"{row['first_round']}-{row['last_round']}" if row["run"] else "",
            row["messages"],
            # A gradient's size is included in that of the message that carries it.
            None if row["what"] == GRADIENT else size(row["bytes"]),
        )
        for row in answer["sent"]
    ]
    if not rows:
        return "nothing was sent"
    text = table(("HOUR", "TO", "JOB", "WHAT", "ROUNDS", "MESSAGES", "SIZE"), rows)
    kinds = {row["what"] for row in answer["sent"]}
    notes = []
    if len(rows) >= MAX_SENT:
        notes.append(
            f"This list has only the newest {MAX_SENT:,} entries. The table `sent` of state.db, in"
            " the data directory, has all."
        )
    meanings = [f"{kind}: {meaning}." for kind, meaning in MEANINGS.items() if kind in kinds]
    wrapped = [textwrap.fill(line, PARAGRAPH_WIDTH, subsequent_indent="  ") for line in meanings]
    notes.append("\n".join(wrapped))
    return "\n\n".join([text, *notes])


def _plan(target: Target, arguments: Arguments) -> None:
    for option in PLAN_OPTIONS:
        value = getattr(arguments, option.name.replace("-", "_"))
        if value is not None and not 0 < value < option.upper_bound:
            raise ControlError(USAGE, f"--{option.name} must be {option.rule}, not {value}")
    present(lambda: _afford(target, arguments), plan, arguments, doing="computing")


def _afford(target: Target, arguments: Arguments) -> dict[str, Any]:
    """Compute how many rounds fit into the privacy budget, for several levels of noise."""
    known = call(target, "privacy.show")
    job = known["job"] or {"epsilon": 3.0, "delta": known["owner"]["delta"]}
    wanted: dict[str, Any] = {
        "records": arguments.records or known["samples"],
        "epsilon": arguments.epsilon or job["epsilon"],
        "delta": arguments.delta or job["delta"],
        "batch_size": arguments.batch_size or known["batch_size"] or 32,
        "steps": arguments.steps or known["steps"] or 10,
    }
    if not wanted["records"]:
        message = "this peer has loaded no records yet; say how many with --records"
        raise ControlError(USAGE, message)
    from cli.programs import ask  # imported here: few commands need them
    from learner.questions import AffordableRounds

    # `spent` is always empty; it stays because released versions print this key with --json.
    return {**wanted, "spent": [], "rounds": ask(AffordableRounds(**wanted))}


def plan(answer: dict[str, Any]) -> str:
    """Format the result of `gossipctl privacy plan`."""
    rows = [(f"{noise:g}", rounds) for noise, rounds in answer["rounds"]]
    batch = min(answer["batch_size"], answer["records"])
    return (
        f"{answer['records']} records, ε = {answer['epsilon']:g} at δ = {answer['delta']:g}, rounds"
        f" of {answer['steps']} steps with {batch} records.\nMore noise affords more"
        " rounds, of which each teaches less. The job's rounds decide the noise.\n\n"
        + table(("NOISE", "ROUNDS"), rows)
    )


def _reset(target: Target, arguments: Arguments) -> None:
    if not arguments.new_data:
        raise ControlError(
            USAGE, "this forgets what was told about your records. Only if none of them is in your"
            " data any more: gossipctl privacy reset --new-data",
        )  # fmt: skip
    present(lambda: call(target, "privacy.reset"), lambda _: "the count begins at 0", arguments)
