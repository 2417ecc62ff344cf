"""What a report says about a run, in the order in which a reader asks: who trained what, with which
result, on which data, how private it was, what happened, and how to repeat it."""

from __future__ import annotations

from collections.abc import Sequence

from cli.report.comparison import plots
from cli.report.contributions import took_part, warnings
from cli.report.document import Block, Code, Document, Paragraph, Section
from cli.report.facts import Facts
from cli.report.happened import happened
from cli.report.methods import changed_settings, columns, summary, versions
from cli.report.privacy import privacy, sent
from cli.report.records import evaluation, records
from cli.report.results import charts, results, sites
from cli.tables import moment

NOT_COVERED = (
    "This job is private. Its ε covers the models that were sent, but not this report: the figures"
    " on this site's own records are exact. Think of this before you give it to others."
)
WITHOUT_RECORD = (
    "This run has no record of who took part, which versions were used and what happened: it was"
    " trained with an earlier version of gossipd."
)


def report(facts: Facts, now: float, answer: Sequence[Section] = ()) -> Document:
    """The whole report, written at the Unix time `now`. A study's `answer` comes first. Sections
    without content are left out."""
    found: list[tuple[str, list[Block]]] = [
        *(_of_training(facts) if facts.trains else ()),
        ("What left this machine", sent(facts)),
        ("What happened", happened(facts)),
        ("Settings that differ from the defaults", changed_settings(facts)),
        ("Versions", versions(facts)),
        ("The whole job", [Code(facts.toml)]),
    ]
    about = f"Run {facts.run}, as {facts.info['name']} saw it. Written {moment(now)}."
    sections = [Section(title, blocks) for title, blocks in found if blocks]
    return Document(f"{facts.job['job']['name']}: report", about, [*answer, *sections])


def _of_training(facts: Facts) -> list[tuple[str, list[Block]]]:
    job = facts.job["job"]
    notes: list[Block] = [Paragraph(summary(facts)), *warnings(facts.contributions)]
    if job.get("privacy", {}).get("mechanism", "none") != "none":
        notes.append(Paragraph(NOT_COVERED, is_warning=True))
    if not facts.record.get("versions"):
        notes.append(Paragraph(WITHOUT_RECORD, is_warning=True))
    if changed := facts.status.get("data_changed") or facts.record.get("data_changed"):
        notes.append(Paragraph(f"At this site: {changed}", is_warning=True))
    here = " at this site only" * bool(facts.answer.get("evaluation"))
    return [
        ("What was trained", notes),
        (f"Results{here}", results(facts)),
        (f"Discrimination and calibration{here}", plots(facts)),
        ("This site's records", records(facts)),
        (f"How the models were evaluated{here}", evaluation(facts)),
        ("All sites", sites(facts)),
        ("Over the rounds", charts(facts)),
        (
            "Who took part",
            took_part(facts.contributions, [*facts.record.get("members", {}).values()]),
        ),
        ("Data", columns(facts)),
        ("Privacy", privacy(facts)),
    ]
