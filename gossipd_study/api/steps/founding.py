"""The control API's methods with which a founder drafts a study and submits it.

The job is the one that `gossipd init --closed` drafts, with the texts that a founder would add. The
same methods draft an amendment, once steps.amend has reopened the steps.
"""

from __future__ import annotations

import re
import tomllib
from dataclasses import asdict, replace
from typing import Annotated, cast

import trio

from daemon.advice.budgets import of_new_run
from daemon.advice.secure_sums import described_draft
from daemon.api.job.job_files import checked_job
from daemon.api.job.posting import post, unposted
from daemon.control.declaring import Audit, method
from daemon.control.errors import Code
from daemon.node import Node
from gossipd.api.parameters import FormChanges, ShownFingerprint
from gossipd.api.steps import ReviewedTerms, StepState, WithholdingEstimate
from gossipd.fingerprints import fingerprint
from gossipd.inputs.columns import one_line
from gossipd.messages import Message
from gossipd.printable import printable
from gossipd_study.amended_columns import kept_conversions
from gossipd_study.api.steps.approval import view_of
from gossipd_study.api.steps.data import (
    check_answered,
    check_further_study,
    chosen_data,
    settings_of,
    settle,
    source_for,
    use_data,
    without_upload_paths,
)
from gossipd_study.api.steps.next_version import (
    as_next_version,
    change_of_records,
    consequences,
    require_secure_aggregation,
    submit_amendment,
)
from gossipd_study.api.steps.status import state_of
from gossipd_study.api.steps.working import changed, check_shown, errors_at, look, working, wrong
from gossipd_study.application import meant_job, steps_of
from gossipd_study.changes import changes_in_words, meanings_of
from gossipd_study.choices import (
    CATEGORIES,
    CHOSEN_KINDS,
    MAX_EPSILON,
    MIN_EPSILON,
    AnalysisPlan,
    Choices,
    sites_needed,
)
from gossipd_study.page.steps.state import Form, View
from gossipd_study.page.steps.uploads import page_text
from gossipd_study.questions import DraftJob, ShowDraft
from gossipd_study.thresholds import EstimateWithholding, no_estimate, offered_thresholds
from gossipd_study.totals.other_groups import sites_that_differ
from learner.job.own_words import word_pairs
from learner.job.sections.study import MAX_TEXTS, Study, check_study, site_name
from learner.job.secure_sums import MAX_MEMBERS, MIN_MEMBERS
from learner.job.settings import Job
from learner.programs import ProgramFailed

NAME_WORDS = 4  # of a job's name, which also names its downloads
LONGEST_NAME = 48
UNCHANGED = "Nothing in the plan. The study would be run again."
CODEBOOK = (
    "Every invited site reads the names of your columns or classes, their frequent values, and"
    " rounded figures such as their means."
)


@method("steps.save", on_page=True, audit=Audit(is_repeated=True))
async def save(
    node: Node,
    /,
    form: FormChanges = None,
    step: Annotated[str, "outcome, columns or study; '' to stay"] = "",
) -> StepState:
    """Store some of the page's inputs, and go to a step."""
    state = steps_of(node).state
    if step not in ("", "outcome", *(("columns", "study") if state.draft else ())):
        raise wrong("outcome", "Choose the outcome first; then come the columns and the study.")
    if step == "study":
        check_answered(state)
    with errors_at(""):
        edited = changed(state.form, form)
        if edited.outcome != state.form.outcome and edited.values == state.form.values:
            # An input's list must not become the classes of an outcome.
            values = {h: listed for h, listed in edited.values.items() if h != edited.outcome}
            edited = replace(edited, values=values)
        steps_of(node).change(form=edited, step=step or state.step)
    return await state_of(node)


@method("steps.draft", on_page=True)
async def draft(node: Node, /, form: FormChanges = None) -> StepState:
    """Store the `form`, and draft the columns of a study from the chosen data. Nothing is sent."""
    await save(node, form)
    async with working(node, "Drafting the study from your data", "outcome"):
        _, view = await look(ShowDraft(_question(node, steps_of(node).state.form)))
        steps_of(node).change(draft=without_upload_paths(view), step="columns")
    return await state_of(node)


def _question(node: Node, form: Form) -> DraftJob:
    """Ask for the draft of a study whose sites are not named yet. Raises RpcError."""
    current = meant_job(node)
    is_fixed = current.posted is not None and not steps_of(node).state.is_amending
    if is_fixed or steps_of(node).state.invited or current.authors.own_objection():
        raise wrong("", "This site is in a study already, and cannot begin another.")
    chosen = chosen_data(node)
    if chosen.file["kind"] == "table" and not form.outcome:
        raise wrong("outcome", "Choose the column that the model is to predict.")
    if not {*form.kinds.values()} <= {*CHOSEN_KINDS}:
        raise wrong("kinds", f"The kind of a column is one of: {', '.join(CHOSEN_KINDS)}.")
    times = (form.censored_at, form.since) if form.time else ("", "")
    words = chosen.given.get("values", {}).get(one_line(form.outcome), {})
    joined = {word: value for value, word in word_pairs(words)}
    return DraftJob(
        source_for(node, chosen),
        predict=[form.outcome] if form.outcome else [],
        kind="" if form.time else form.kind,
        owners=2,
        base="" if form.pretrained else "none",
        own=chosen.given,
        least=node.config.share.least_records,
        time=form.time,
        events=[joined.get(event, event) for event in form.events] if form.time else [],
        classes=[*filter(None, map(one_line, form.classes))],
        choices=asdict(Choices(form.kinds, *times)),
        closed=True,
        plan=asdict(AnalysisPlan(values=_listed_values(form))),
    )


def _listed_values(form: Form) -> dict[str, list[str]]:
    """Return the founder's lists, but not of a column that has got another kind or role since."""
    return {
        heading: values
        for heading, values in form.values.items()
        if values
        and form.kinds.get(heading, "category") in CATEGORIES
        and heading not in (form.time, form.since, form.censored_at)
        and not (heading == form.outcome and form.kind == "number")
    }


@method("steps.estimate", on_page=True, audit=Audit(is_repeated=True))
async def estimate(node: Node, /) -> WithholdingEstimate:
    """Estimate from the chosen table what the planned statistics withhold at each threshold.

    `least_records` of the form chooses one. Nothing is sent."""
    async with working(node, ""):  # the page asks unprompted, and shows the progress in place
        if not steps_of(node).state.form.statistics:
            raise wrong("statistics", "Only statistics withhold figures. Turn them on.")
        return await _estimated(node)


async def _estimated(node: Node) -> WithholdingEstimate:
    """Estimate for the form's study. Raises RpcError and ProgramFailed if there is no draft."""
    steps = steps_of(node)
    form = steps.state.form
    draft, text, _ = await _drafted(node, form)
    offers = offered_thresholds(draft.least, form.least_records)
    question = EstimateWithholding(
        draft.source, draft.own, text, [*map(dict, offers)], max(0, form.expected_records)
    )
    if steps.estimated is None or steps.estimated[0] != question:
        try:
            steps.estimated = question, await look(question)
        except ProgramFailed as error:  # the study can do without its estimate
            return no_estimate(page_text(Message.of(error)))
    return steps.estimated[1]


@method("steps.review", on_page=True, errors=[Code.JOB_INVALID])
async def review(node: Node, /) -> ReviewedTerms:
    """As steps.approval, for the study that steps.submit would create. Nothing is sent."""
    async with working(node, "Drafting the study from your data"):
        job, view = await _planned(node)
        shown = _plan_fingerprint(node, job)
        answer = unposted(job, node.config)
        answer["private_data"] = chosen_data(node).file["name"]
        answer["sums"] = described_draft(job)
        answer["other_group"] = sites_that_differ(node.store, job)
        withholding = await _estimated(node) if job.has_statistics else None
        listed = _listed_values(steps_of(node).state.form)
        current = meant_job(node)
        data = settings_of(node, chosen_data(node), job.name)
        change = await change_of_records(current, job, data) if current.posted else None
    if current.posted is not None:
        answer["amendments"] = changes_in_words(current.posted.job, job) or [UNCHANGED]
        answer["budget"] = page_text(of_new_run(current, drafted=job))
    result = view_of(answer, len(node.overlay.links))
    result["summary"].insert(1, CODEBOOK)
    if job.statistics.compare:
        result["summary"].insert(
            2, f"They read all values of “{job.statistics.compare}”, also rare ones."
        )
    if listed:
        names = ", ".join(f"“{heading}”" for heading in listed)
        result["summary"].insert(2, f"They read all values that you have listed for {names}.")
    result["warnings"] = [*result["warnings"], *_open_points(view)]
    if current.posted is not None:
        result["warnings"] += consequences(current, job)
        result["warnings"] += kept_conversions(chosen_data(node), job)
    reviewed = cast("ReviewedTerms", {**result, "notes": [*view["notes"]], "fingerprint": shown})
    if change is not None:
        reviewed["warnings"].insert(0, printable(change.text))
        reviewed["data_digest"] = change.digest
    if withholding is not None:
        reviewed["withholding"] = withholding
        reviewed["notes"].append(_note_on_withholding(withholding, job.statistics.least_records))
    return reviewed


def _plan_fingerprint(node: Node, job: Job) -> str:
    """Return the fingerprint of a drafted job, its data, and the run that it would replace."""
    return fingerprint(job.to_json(), chosen_data(node).fingerprint, meant_job(node).run)


def _note_on_withholding(withholding: WithholdingEstimate, asked: int) -> str:
    """Repeat the estimate for the threshold that the founder has chosen."""
    for row in withholding["thresholds"]:
        if row["least_records"] == asked:
            lead = f"An estimate from your table, for the threshold {row['threshold']}."
            return " ".join([lead, *row["sentences"]])
    return withholding["basis"]


def _open_points(draft: View) -> list[str]:
    """Return the draft's warnings and open questions, which the review repeats."""
    warnings = [
        f"“{column['heading']}”: {column['why']}"
        for column in draft["columns"]
        if column["is_warning"]
    ]
    return warnings + [f"Still open: {question}" for question in draft.get("questions", ())]


@method("steps.submit", on_page=True, errors=[Code.JOB_INVALID, Code.NETWORK_REFUSED])
async def submit(
    node: Node,
    /,
    form: FormChanges = None,
    data_digest: Annotated[str, "of steps.review, to approve that change of the data too"] = "",
    shown: ShownFingerprint = "",
) -> StepState:
    """Store the `form`, and make its study the network's first job, with the chosen data.

    After steps.amend, it becomes that job's next version."""
    await save(node, form)
    async with working(node, "Creating the study"):
        job, view = await _planned(node)
        check_shown(shown, _plan_fingerprint(node, job), "the study or your data")
        chosen = chosen_data(node)
        data = settings_of(node, chosen, job.name)
        if chosen.amends:
            node = await submit_amendment(node, job, data, data_digest)
        else:
            node = await use_data(node, data)
            await post(meant_job(node), job)
        await settle(
            node,
            chosen=None,
            draft=without_upload_paths(view),
            submitted=steps_of(node).state.form,
            dismissed=chosen.dismissed,
            dismissed_in=chosen.upload,
            matched_to=meanings_of(job),
            replaced=None,
        )
        if job.privacy.secure_aggregation and not meant_job(node).id:
            require_secure_aggregation(node)
    return await state_of(node)


async def _drafted(node: Node, form: Form) -> tuple[DraftJob, str, View]:
    """Draft the form's job without its texts and its threshold, which need no look at the data.

    Returns the question, the job's text and its view. Raises RpcError, ProgramFailed."""
    steps = steps_of(node)
    question = _question(node, form)
    sites = _sites(form)
    _check_options(form, len(sites), is_table=chosen_data(node).file["kind"] == "table")
    question = replace(
        question,
        sites=[*sites],
        owners=sites_needed(len(sites), is_secure=form.secure_aggregation),
        secure_aggregation=form.secure_aggregation,
        epsilon=form.epsilon,
        statistics=form.statistics,
    )
    if form.statistics:
        question = replace(question, plan=asdict(_plan(form, steps.state.draft or {})))
        if not form.time:
            question = replace(question, events=form.events)
    if steps.drafted is None or steps.drafted[0] != question:
        text, view = await look(ShowDraft(question))
        steps.drafted = question, text, view
    return steps.drafted


async def _planned(node: Node) -> tuple[Job, View]:
    """Return the form's job, and its draft for the page. Raises RpcError, ProgramFailed."""
    steps = steps_of(node)
    form = steps.state.form
    _question(node, form)  # the errors of earlier steps come first
    study = _study(form)
    _, text, view = await _drafted(node, form)
    check_answered(replace(steps.state, draft=view))
    table = await trio.to_thread.run_sync(tomllib.loads, text)
    # Not the file's name, which the founder does not expect the other sites to read.
    words = re.findall(r"\w+", study.title.lower())[:NAME_WORDS]
    table["name"] = "-".join(words)[:LONGEST_NAME] or "study"
    table["study"] |= {key: getattr(study, key) for key in MAX_TEXTS}
    if form.statistics and form.least_records:
        table["statistics"]["least_records"] = form.least_records
    for column in view["columns"]:
        table["data"]["columns"][column["name"]] |= _described(column, form)
    job = await checked_job(node.config, table, None)
    if steps.state.is_amending:
        job = as_next_version(node, meant_job(node), job)
    check_further_study(node, job)
    return job, view


def _plan(form: Form, draft: View) -> AnalysisPlan:
    """Return the form's answers that apply to its outcome. Raises RpcError."""
    if form.compare and not form.reference:
        raise wrong("reference", "Choose the group to which the others are compared.")
    plan = AnalysisPlan(adjust=form.adjust, values=_listed_values(form))
    if form.compare:
        references = {form.compare: form.reference}
        plan = replace(plan, compare=form.compare, references=references, arms=form.arms)
    kinds = [column["kind"] for column in draft.get("columns", ()) if column["is_outcome"]]
    if form.time:
        plan = replace(plan, entry=form.entry)
    elif kinds == ["number"]:
        plan = replace(plan, exposure=form.exposure, regression=form.regression)
    if plan.at_risk and plan.regression == "linear":
        raise wrong("exposure", "Only a count has a time at risk. Change one of the two answers.")
    return plan


def _study(form: Form) -> Study:
    """Return the form's checked section [study]. Raises RpcError."""
    purpose = "\n".join(map(one_line, form.purpose.strip().splitlines()))
    if not one_line(form.title):
        raise wrong("title", "Give the study a title. The other sites read it first.")
    study = Study(one_line(form.title), purpose, one_line(form.contact), _sites(form))
    for problem in check_study(study, "the study"):
        field = problem.key.removeprefix("study.")
        raise wrong(field, f"The {field} {problem.message}.")
    return study


def _sites(form: Form) -> tuple[str, ...]:
    """Return the form's checked roster. Raises RpcError."""
    sites = tuple(filter(None, map(site_name, form.sites)))
    for problem in check_study(Study(sites=sites), "the study"):
        raise wrong("sites", f"{problem.message}.")
    if len(sites) < 2 or not site_name(form.sites[0]):
        raise wrong("sites", "Name your site and at least one other.")
    return sites


def _check_options(form: Form, sites: int, *, is_table: bool) -> None:
    """Raise RpcError if the form's protections and statistics are not possible together."""
    if form.secure_aggregation and not MIN_MEMBERS <= sites <= MAX_MEMBERS:
        needed = f"Secure aggregation is for {MIN_MEMBERS} to {MAX_MEMBERS} sites"
        raise wrong("secure_aggregation", f"{needed}. Change the sites, or turn it off.")
    if form.epsilon and not MIN_EPSILON <= form.epsilon <= MAX_EPSILON:
        allowed = f"from {MIN_EPSILON:g} to {MAX_EPSILON:g}"
        raise wrong("epsilon", f"Enter a number {allowed}; 1 to 8 are usual.")
    if form.statistics and form.epsilon:
        raise wrong("statistics", "ε would not cover the statistics. Turn one of the two off.")
    if form.statistics and not is_table:
        raise wrong("statistics", "Statistics need a table. Turn them off.")


def _described(column: View, form: Form) -> View:
    """The keys of a drafted column that the founder has written."""
    heading = column["heading"]
    result = View()
    if heading in form.descriptions:
        result["description"] = one_line(form.descriptions[heading])
    if heading in form.units and column["kind"] == "number" and not column["unit"]:
        result["unit"] = one_line(form.units[heading])
    if heading in form.labels:  # of listed values only: a rare one must not get into the job
        labels = column["labels"] | form.labels[heading]
        result["labels"] = {
            v: text for v in column["values"] if (text := one_line(labels.get(v, "")))
        }
    return result
