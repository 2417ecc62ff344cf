"""`gossipctl report`: write a run into one file, for a paper, a colleague or the archive."""

from __future__ import annotations

import math
import sys
import time
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from cli.control.command import Arguments, Commands, chosen_run, present, takes_run
from cli.control.run_names import finding_run
from cli.printable import printable, printable_answer
from cli.tables import size
from cli.whole_files import written
from cli.without_daemon import also_without_daemon
from gossipd.client import USAGE, ControlError, Target

if TYPE_CHECKING:
    from gossipd.api.comparison import ModelComparison
    from gossipd_study.report.facts import Facts


def add_commands(commands: Commands) -> None:
    """Declare the commands of this module."""
    command = commands.add(
        "report", "write a page on a run: its answer, tables, figures and methods", _report,
        "gossipctl report", "gossipctl report 3 --markdown",
        "gossipctl report --markdown --output - | less",
    )  # fmt: skip
    takes_run(command)
    command.add_argument("--markdown", action="store_true", help="write Markdown, not HTML")
    command.add_argument(
        "--output", metavar="FILE", help="default: report-RUN.html or .md; -: standard output"
    )


@also_without_daemon
@finding_run
def _report(target: Target, arguments: Arguments) -> None:
    # Imported here: other commands do not need them.
    from gossipd_study.report import markdown, page
    from gossipd_study.report.content import report
    from gossipd_study.report.facts import gather

    def write() -> dict[str, Any]:
        facts = _compared(target, gather(target, **chosen_run(arguments)))
        document = report(facts, time.time())
        text = (markdown if arguments.markdown else page).write(document)
        if arguments.output == "-":
            return {"text": text}
        ending = "md" if arguments.markdown else "html"
        path = Path(arguments.output or f"report-{facts.run}.{ending}").absolute()
        try:
            with written(path) as file:
                file.write(text.encode())
        except OSError as error:
            reason = error.strerror or error
            raise ControlError(USAGE, f"cannot write {path}: {reason}; choose --output") from None
        return {"file": str(path), "size_bytes": len(text.encode())}

    if arguments.output == "-" and not arguments.json:
        sys.stdout.write(write()["text"])
        return
    present(write, shown, arguments, doing="collecting")


def _compared(target: Target, facts: Facts) -> Facts:
    """Add the last comparison to the facts, if it is of the current joint model.

    Otherwise the joint model is measured now, without training another. Raises ControlError."""
    from gossipd_study.commands.comparison import joint_figures
    from gossipd_study.commands.verdict import picked, verdict

    if not facts.trains:
        return facts
    comparison = facts.record["comparison"] or {}
    if not _is_current(comparison, facts):
        if not facts.status.get("state"):  # an earlier run
            return replace(
                facts, not_compared="gossipctl compare was not run at the end of the run."
            )
        try:
            comparison = printable_answer(joint_figures(target))
        except ControlError as error:  # also for a client that may only read
            return replace(facts, not_compared=printable(str(error)))
    tuned = [name for name, model in comparison["models"].items() if model.get("picked")]
    return replace(
        facts,
        comparison=comparison,
        verdict=verdict(comparison) if "alone" in comparison["models"] else "",
        picked={name: picked(name, comparison, records="the training records") for name in tuned},
    )


def _is_current(comparison: ModelComparison, facts: Facts) -> bool:
    """Whether a comparison has the run's last model.

    The merge, or an import, changes the model without a further round; its loss shows that."""
    rounds = facts.status.get("round", 0) + facts.status.get("earlier_rounds", 0)
    last = comparison.get("models", {}).get("last")
    if last is None or comparison["round"] < (rounds or facts.last_round):
        return False
    then = last["figures"].get("loss")
    now = facts.evaluation.get("test_loss")
    if then is None or now is None or comparison.get("chosen_on") or facts.is_script:
        return True
    return math.isclose(then["value"], now, rel_tol=1e-3)


def shown(answer: dict[str, Any]) -> str:
    """Format the answer of `gossipctl report`."""
    return f"{answer['file']} ({size(answer['size_bytes'])})"
