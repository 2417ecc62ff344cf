"""Builds the report's section on a script's run, from its row in the table of runs.

These facts are stored at the run's end, so they need no script that evaluates the model again.
"""

from __future__ import annotations

import json

from cli.control.run_table import best_in_words
from cli.tables import number
from gossipd.script.runs.credentials import without_credentials
from gossipd_study.report.document import Block, Paragraph, Table
from gossipd_study.report.facts import Facts

OPTIMISTIC = (
    "That score is optimistic: the model was chosen for scoring best on these same records. Expect"
    " a worse score on new ones."
)


def script_run(facts: Facts) -> list[Block]:
    """Show the run's final metrics, its best model and its config; nothing for another job."""
    run = facts.described
    blocks: list[Block] = []
    if name := run.get("name"):
        blocks.append(Paragraph(f"The script calls this run {name}."))
    if metrics := run.get("metrics"):
        rows = []
        for metric, value in metrics.items():
            measured_in = run.get("earlier_metrics", {}).get(metric, run["round"])
            rows.append((metric, number(value), str(measured_in)))
        blocks.append(Table(("metric", "last value at this site", "round"), rows))
        blocks += [Paragraph(warning, is_warning=True) for warning in run["warnings"]]
    if best := run.get("best"):
        blocks.append(Paragraph(f"The best model is that of {best_in_words(best)}. {OPTIMISTIC}"))
    # The table of runs shows its owner a value that only might be a credential. A report must not.
    if config := without_credentials(run.get("config", {}), is_config=True):
        values = [(key, json.dumps(value, ensure_ascii=False)) for key, value in config.items()]
        blocks.append(Table(("config", "value"), values))
    return blocks
