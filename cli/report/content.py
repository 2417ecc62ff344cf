"""What a report says about a run, in the order of a paper: question and answer, sites and records,
results, limits, methods. What only an operator or an auditor needs is folded away at the end."""

from __future__ import annotations

from dataclasses import replace

from cli.report import study
from cli.report.codebook import with_codebook
from cli.report.comparison import plots
from cli.report.contributions import took_part
from cli.report.document import Block, Code, Details, Document, Paragraph, Section
from cli.report.facts import Facts
from cli.report.happened import happened
from cli.report.methods import changed_settings, columns, summary, versions
from cli.report.opening import limits, opening
from cli.report.privacy import privacy, sent
from cli.report.records import evaluation, records
from cli.report.results import charts, results, sites
from cli.tables import moment


def report(facts: Facts, now: float) -> Document:
    """The whole report, written at the Unix time `now`. Parts without content are left out."""
    job = facts.job["job"]
    answer = with_codebook(facts.answer, job.get("data", {}).get("columns", {}))
    facts = replace(facts, answer=answer)
    is_own = facts.trains and not answer.get("evaluation")
    own = [*results(facts), *plots(facts)] if is_own else []
    sections = [
        Section("Question and answer", opening(facts)),
        Section("Sites and records", _sites_and_records(facts)),
        *study.findings(answer, own),
        Section("All sites", sites(facts) if is_own else []),
        Section("Limits", limits(facts)),
        Section("Methods", [*_methods(facts), *(one for one in _details(facts) if one.blocks)]),
    ]
    about = f"Run {facts.run}, as {facts.info['name']} saw it. Written {moment(now)}."
    if contact := job.get("study", {}).get("contact"):
        about += f" Contact: {contact}"
    title = job.get("study", {}).get("title") or f"{job['name']}: report"
    return Document(title, about, [one for one in sections if one.blocks])


def _sites_and_records(facts: Facts) -> list[Block]:
    blocks: list[Block] = []
    if facts.answer.get("records") is not None:
        blocks.append(Paragraph(study.whose_records(facts.answer)))
    if facts.trains:
        blocks += took_part(facts.contributions, [*facts.record.get("members", {}).values()])
    # This site's exact counts could tell a cell that Table 1 withholds.
    return blocks if facts.answer.get("table_one") else [*blocks, *records(facts)]


def _methods(facts: Facts) -> list[Block]:
    if not facts.trains:
        return study.methods(facts.answer)
    own = [] if facts.answer.get("evaluation") else evaluation(facts)
    return [Paragraph(summary(facts)), *own, *study.methods(facts.answer)]


def _details(facts: Facts) -> list[Details]:
    notes = facts.record.get("notes") or facts.status.get("data_notes") or ()
    found = [Details("Data", [*columns(facts), *(Paragraph(f"At this site: {n}") for n in notes)])]
    if facts.answer.get("evaluation"):
        own = [*results(facts), *evaluation(facts)]
        found += [Details("Results at this site only", own), Details("All sites", sites(facts))]
    if facts.trains:
        found += [Details("Over the rounds", charts(facts)), Details("Privacy", privacy(facts))]
    return [
        *found,
        Details("What left this machine", sent(facts)),
        Details("What happened", happened(facts)),
        Details("Settings that differ from the defaults", changed_settings(facts)),
        Details("Versions", versions(facts)),
        Details("The whole job", [Code(facts.toml)]),
    ]
