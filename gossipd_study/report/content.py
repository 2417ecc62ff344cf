"""Assembles the report on a run from its sections.

The order is that of a paper: question and answer, sites and records, results, limits, methods. What
only an operator or an auditor needs is folded away at the end.

If the study has evaluated its model over all sites, that is the main result, and the figures on
this site's own records are folded away too. Otherwise those figures are the main result. A job that
computes only statistics has no sections on a model.
"""

from __future__ import annotations

from dataclasses import replace

from cli.tables import moment
from gossipd_study.report import sources, study
from gossipd_study.report.codebook import with_codebook
from gossipd_study.report.comparison import plots
from gossipd_study.report.contributions import took_part
from gossipd_study.report.document import Block, Code, Details, Document, Paragraph, Section
from gossipd_study.report.facts import Facts
from gossipd_study.report.happened import happened
from gossipd_study.report.limits import limits
from gossipd_study.report.methods import changed_settings, columns, software, summary, versions
from gossipd_study.report.opening import opening
from gossipd_study.report.privacy import privacy, sent
from gossipd_study.report.records import evaluation, records
from gossipd_study.report.results import charts, results, sites
from gossipd_study.report.script_run import script_run
from gossipd_study.report.signatures import who_signed

NO_TRAINING = (
    "This study trained no model and held out no record. So the settings for training do not apply,"
    " such as the model, data.holdout and privacy.secure_aggregation. The totals have a masking of"
    " their own, and the Methods say whether it was used."
)


def report(facts: Facts, now: float) -> Document:
    """Build the report, dated at the Unix time `now`. Sections without content are left out."""
    settings = facts.settings
    answer = with_codebook(facts.answer, settings.get("data", {}).get("columns", {}))
    facts = replace(facts, answer=answer)
    local_results = []
    results_by_site = []
    if facts.is_evaluated_locally:
        local_results = results(facts) + plots(facts)
        results_by_site = sites(facts)
    sections = [
        Section("Question and answer", opening(facts)),
        Section("Metrics and config", script_run(facts)),
        Section("Sites and records", _sites_and_records(facts)),
        *study.findings(answer, local_results),
        Section("All sites", results_by_site),
        Section("Limits", limits(facts)),
        Section("Methods", [*_methods(facts), *_appendix(facts)]),
    ]

    study_settings = settings.get("study", {})
    title = study_settings.get("title") or f"{settings['name']}: report"
    row = facts.described.get("row")
    run = f"{row} (id {facts.run})" if row else facts.run
    about = f"Run {run}, as {facts.info['name']} saw it. Written {moment(now)}."
    if study_settings.get("contact"):
        about += f" Contact: {study_settings['contact']}"
    return Document(title, about, [section for section in sections if section.blocks])


def _sites_and_records(facts: Facts) -> list[Block]:
    """Say which sites took part, and with how many records."""
    blocks: list[Block] = []
    if facts.answer.get("records") is not None:
        blocks.append(Paragraph(study.whose_records(facts.answer)))
        if signers := who_signed(facts.answer):
            blocks.append(Paragraph(signers))
    if facts.trains:
        members = list(facts.record.get("members", {}).values())
        blocks += took_part(facts.contributions, members)
    # Beside Table 1, this site's exact counts could reveal a cell that the table withholds.
    if not facts.answer.get("table_one"):
        blocks += records(facts)
    return blocks + sources.recodings(facts.answer)


def _methods(facts: Facts) -> list[Block]:
    """Describe how the model was trained and evaluated, and how the statistics were computed."""
    blocks: list[Block] = []
    if facts.trains:
        blocks.append(Paragraph(summary(facts)))
    if facts.is_evaluated_locally:
        blocks += evaluation(facts)
    blocks += study.methods(facts.answer, "" if facts.trains else software(facts))
    blocks += sources.inputs(facts.settings, has_table_one=bool(facts.answer.get("table_one")))
    if facts.settings.get("study", {}).get("sites"):
        blocks += sources.earlier_runs(facts.record, facts.job.get("version", 1))
    return blocks


def _appendix(facts: Facts) -> list[Details]:
    """Return the folded parts that have any content."""
    notes = [Paragraph(f"At this site: {note}") for note in facts.data_notes]
    parts = [Details("Data", [*columns(facts), *notes])]
    if facts.answer.get("evaluation"):
        parts.append(Details("Results at this site only", results(facts) + evaluation(facts)))
        parts.append(Details("All sites", sites(facts)))
    if facts.trains:
        parts.append(Details("Over the rounds", charts(facts)))
        parts.append(Details("Privacy", privacy(facts)))
    on_job = [] if facts.trains else [Paragraph(NO_TRAINING)]
    parts += [
        Details("What left this machine", sent(facts)),
        Details("What happened", happened(facts)),
        Details("Settings that differ from the defaults", changed_settings(facts)),
        Details("Versions", versions(facts)),
        Details("The whole job", [*on_job, Code(facts.toml)]),
    ]
    return [part for part in parts if part.blocks]
