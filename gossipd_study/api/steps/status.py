"""The control API's methods that tell the page where its owner stands.

Only `steps.state` has rows and tickets, so a read-only client cannot call it.
"""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path
from typing import Annotated, cast

from daemon.advice import consent, roster, secure_sums
from daemon.advice.budgets import of_new_run
from daemon.advice.finding import Headline, as_sentences
from daemon.advice.headline import headline
from daemon.advice.job_checks import data_cautions
from daemon.advice.network_checks import lost_relays
from daemon.advice.withdrawals import abandoned
from daemon.api.job.copies import find_copies
from daemon.api.job.posting import show
from daemon.api.job.repeating import excluded_sites, may_post_again, sites_fingerprint
from daemon.config.settings import DEFAULT_PORT
from daemon.control.declaring import Audit, method
from daemon.control.errors import Code, refused
from daemon.job.life import State
from daemon.job.local_job import LocalJob
from daemon.job.offers.command import takes_offers
from daemon.job.state.roster import Standing, in_words, missing
from daemon.job.state.run_table import is_in_table
from daemon.node import Node
from gossipd.api.previews import DataMatch, FilePreview, StudyDraft
from gossipd.api.steps import (
    PageForm,
    PageInvitation,
    PageWithdrawal,
    StepState,
    StepStatus,
    StudyOutline,
    TermsToApprove,
)
from gossipd.messages import Message
from gossipd_study.amended_columns import unmatched_columns
from gossipd_study.api.steps import offers
from gossipd_study.api.steps.approval import view_of
from gossipd_study.api.steps.offers import is_summing, takes_data
from gossipd_study.application import first_steps, steps_of
from gossipd_study.changes import changes_in_words
from gossipd_study.choices import KINDS
from gossipd_study.page.steps import doubts
from gossipd_study.page.steps.answer import beside_answer
from gossipd_study.page.steps.site_list import site_list
from gossipd_study.page.steps.state import Chosen
from gossipd_study.page.steps.uploads import page_text, without_paths
from gossipd_study.thresholds import offered_thresholds
from learner.job.data_sources import OWN, missing_path, path_of
from learner.job.settings import Job
from learner.metadata.totals import has_totals
from overlay.addresses import split_address

MAX_COLUMNS = 200  # in a status, which is asked for often
OWN_STEP_HEADLINES = {
    "start": "Join a study, or begin one.",
    "data": "The study needs your data.",
    "match": "Check how your data will be read.",
    "outcome": "Choose what the study is to predict.",
    "columns": "Check what the study will use of your data.",
    "study": "Describe the study, and name its sites.",
}
# What the form's options mean.
OPTIONS = {
    "protection": "What a model learns leaves each site, and can reveal records. With three"
    " or more sites, tick secure aggregation; it hides much only from five on. Differential"
    " privacy also protects a published model, but costs accuracy, the joint evaluation and the"
    " statistics."
    " With neither, the sites have to trust each other.",
    "secure_aggregation": "The sites see only the sum of all updates, not what a single site has"
    " learned. It needs 3 to 16 sites, and all must be there while the model trains.",
    "epsilon": "Noise limits what the model can reveal about one record. A smaller ε protects more"
    " and needs more records; 1 to 8 are usual. The study then has no joint evaluation and no"
    " statistics. ε does not cover the rounded figures of your columns, which all sites read.",
    "statistics": "Adds Table 1, a regression and, for a time to an event, survival curves. They"
    " are computed from totals, which all sites see.",
    "pretrained": "Pictures and free text are read by a pretrained model, which is downloaded once."
    " That needs far fewer records.",
    "address": "The name or IP address at which the other sites reach this machine; your IT"
    " department knows it. Leave it empty if all sites are in one network or VPN, or use a relay.",
}
# Remedies for the owner who can invite the sites.
OF_ISSUER = {
    Standing.NOT_INVITED: "Make an invitation for each site that has none.",
    Standing.NOT_JOINED: "Send each site its invitation. It joins once it has chosen its data.",
}


@method("steps.status", read_only=True, audit=Audit(has_results=lambda reply: reply["answer"]))
async def status(node: Node, job: LocalJob, /) -> StepStatus:
    """The owner's step on the page, whom the study waits for, and what the owner may do."""
    state = steps_of(node).state
    progress = job.local.progress
    posted = job.posted
    step = _step(node, job)
    me = node.overlay.my_id
    invited = None if posted else state.invited
    is_author = invited is None and not job.authors.own_objection()
    absent = [] if progress.start.has_begun else missing(progress.start.roster)
    names = [site.name for site in absent]
    # The founder need not give up the sites that are only late together with those that said no.
    left_out = [site for site in absent if site.peer in progress.withdrawals] or absent
    of_totals = job.extension.stage().waits_for if step == "train" else ()
    may_post = is_author and posted is not None and may_post_again(job)
    may_begin = may_post and roster.could_begin(job, left_out)
    may_refuse = bool(posted or invited) and not _has_said_no(job)
    is_undecided = posted is None or step == "data" or job.local.is_outside
    has_agreed = not (is_undecided or job.board.unapproved)
    has_data = job.config.learner.enabled or not job.id
    is_cut_off = bool(lost_relays(node) or roster.disconnected(job))
    is_under_way = step in ("approve", "wait", "train")
    is_abandoned = abandoned(job) is not None
    top = _headline(node, job, step)
    # The page's wording is for studies. The owner of a script reads what the terminal says.
    message = top.message if _has_script_runs(job) else top.message.for_page()
    return {
        "step": step,
        "role": "" if step == "start" else "founder" if is_author else "partner",
        "busy": steps_of(node).busy,
        "revision": state.revision,
        "fingerprint": sites_fingerprint(job),
        "tone": top.tone,
        "sentence": without_paths(message.text),
        "advice": without_paths(message.advice),
        "study": study_of(posted.job)
        if posted
        else cast("StudyOutline | None", invited and invited.study),
        "site": invited.site if invited else job.local.sites.of(me),
        "sites": site_list(job, is_cut_off=is_cut_off),
        "withdrawal": _withdrawal(node, job),
        "waits_for": names or [*of_totals],
        "round": progress.position.round,
        "rounds": posted.job.training.rounds if posted and posted.job.trains else 0,
        "data": Path(path_of(job.config.data.source)).name if has_data else "",
        "answer": {**beside_answer(job), "alert": _alert(job, top)} if step == "answer" else None,
        "is_amending": state.is_amending,
        "is_abandoned": is_abandoned,
        "unmatched": unmatched_columns(steps_of(node).state, job),
        "lost": offers.lost_sites(job) if is_under_way and not is_cut_off else [],
        "dropped": sorted(excluded_sites(job)),
        "may": {
            "choose_data": takes_data(job) and not is_summing(job) and not is_abandoned,
            "invite": bool(progress.start.roster and node.registrar and node.credentials.may_enrol),
            "begin_without": [site.name for site in left_out] if may_begin else [],
            "repeat": may_post and (step in ("train", "answer", "withdrawn") or _has_outsider(job)),
            "decline": may_refuse and not has_agreed,
            "withdraw": may_refuse and has_agreed,
            "cancel": bool(state.chosen or invited),
            "amend": offers.may_amend(node, job),
            "rematch": offers.may_rematch(node, job),
            "rejoin": job.local.is_outside and not is_author,
        },
    }


def _has_script_runs(job: LocalJob) -> bool:
    return job.posted is not None and is_in_table(job.posted.job)


def _has_said_no(job: LocalJob) -> bool:
    """Whether the owner has declined or withdrawn, and is not asked again."""
    return bool(job.board.withdrawal) and not job.board.has_offer_since_decline


def _withdrawal(node: Node, job: LocalJob) -> PageWithdrawal | None:
    """Describe the owner's withdrawal, with the keys of job.withdraw; None if there is none."""
    if not job.board.withdrawal:
        return None
    copies = find_copies(node, job)
    source = job.config.data.source or job.board.allowed_source()
    return {
        "job_id": job.id,
        "kind": job.board.withdrawal,
        "is_sent": job.withdrawals.is_sent,
        "copies": copies.descriptions,
        "stays": copies.stays,
        "fingerprint": copies.fingerprint,
        "needs_data": takes_data(job) and (source == OWN or bool(missing_path(source))),
    }


def _has_outsider(job: LocalJob) -> bool:
    """Whether a site has joined that only a new version lets take part."""
    others = job.local.progress.start.others
    outside = {site.name for site in others if site.state is Standing.OUTSIDE}
    return bool(outside - excluded_sites(job))


def _step(node: Node, job: LocalJob) -> str:
    state = steps_of(node).state
    progress = job.local.progress
    posted = job.posted
    if state.is_amending and takes_data(job):
        return state.step
    if state.chosen is not None and takes_data(job):
        return "match" if posted or state.invited else state.step
    if _has_said_no(job):
        return "withdrawn"
    if posted is None:
        return "data" if state.invited else "wait" if job.authors.own_objection() else "start"
    if abandoned(job):
        return "wait"
    if job.id and takes_data(job) and not job.config.learner.enabled:
        return "wait" if job.local.is_outside else "data"
    if takes_data(job) and (job.config.data.source or posted.job.data.source) == OWN:
        return "data"
    if job.local.is_outside:
        return "wait"
    if job.is_trained and not posted.refused:
        sums = secure_sums.described(job) if job.approval_keeper.departed() else None
        if job.board.unapproved or job.approval_keeper.needed() or (sums and sums["question"]):
            return "approve"
    stage = job.extension.stage().state
    if stage == "done" or (stage == "none" and progress.state.is_finished):
        return "answer"
    has_begun = (
        progress.start.has_begun or progress.position.round or progress.state is State.TRAINING
    )
    return "train" if has_begun else "wait"


def _headline(node: Node, job: LocalJob, step: str) -> Headline:
    """Return the job's headline, or what the page says in its place at this step."""
    state = job.local.progress.state
    noun = "job" if _has_script_runs(job) else "study"
    if step in OWN_STEP_HEADLINES:
        return Headline("quiet", Message(OWN_STEP_HEADLINES[step]))
    if step == "withdrawn" or job.local.is_outside or abandoned(job):
        return headline(node, job)
    if step == "approve":
        return Headline(
            "attention", Message(f"The {noun} waits for your approval.", _why_again(job))
        )
    own = [
        site.state for site in job.local.progress.start.roster if site.peer == node.overlay.my_id
    ]
    if (
        state is State.STOPPED
        and own == [Standing.NOT_APPROVED]
        and job.board.approval.run == job.run
    ):
        # The supervisor has yet to notice.
        return Headline("quiet", Message(f"You have approved the {noun}."))
    if step != "answer" and (lost := lost_relays(node)):
        return Headline("attention", lost)
    usual = headline(node, job)
    if job.posted is None and usual.tone == "quiet":
        return Headline(
            "quiet", Message("This site waits for the study to arrive from the others.")
        )
    if step == "answer" and usual.tone == "quiet" and not state.is_finished:
        return Headline("good", Message(f"The {noun} is finished."))  # its learner is loading again
    is_idle = usual.tone == "quiet" and state not in (State.PAUSED, State.STOPPED)
    awaited = roster.awaited_sites(job)
    if step == "wait" and awaited and (is_idle or usual.message.for_page() == awaited.for_page()):
        return Headline("quiet", _awaited(node, job))
    return usual


def _alert(job: LocalJob, top: Headline) -> str:
    """Return the warning that stands above a study's answer, which must not hide it; or ''."""
    verdict = job.extension.verdict()
    is_answer = verdict is not None and top.sentence == verdict.message.text
    if top.tone == "attention" and not is_answer:
        return page_text(top.message)
    return " ".join(page_text(caution.message) for caution in data_cautions(job))


def _awaited(node: Node, job: LocalJob) -> Message:
    """Name the sites for which the study waits. The page lists their states below."""
    absent = missing(job.local.progress.start.roster)
    others = [site for site in absent if site.peer != node.overlay.my_id]
    if not others:
        return Message("Your site is not ready yet.", page_text(absent[0].detail))
    sentence = f"The study waits for {in_words(others, with_states=False)}."
    may_invite = node.registrar and node.credentials.may_enrol
    for site in others:
        if may_invite and site.state in OF_ISSUER:
            return Message(sentence, OF_ISSUER[site.state])
        if remedy := roster.remedy_for(site):
            return Message(sentence, remedy)
    return Message(sentence)


def _why_again(job: LocalJob) -> str:
    """Say why an owner is asked again after an approval or a submission; '' the first time."""
    if not job.board.unapproved:
        return (
            "Sites have joined or left since you last agreed. With secure aggregation, each site"
            " confirms among whom its updates are hidden."
        )
    if job.board.is_restored:
        return "This site was restored from a backup or snapshot, so you are asked again."
    if job.board.has_offer_since_decline:
        return "You have declined before, and the leader now offers a new script."
    if _has_script_runs(job):
        return as_sentences(Message(job.board.unapproved)).text
    approved = job.board.approval.job
    if approved is None or job.posted is None:
        return ""
    if job.board.approval.run == job.run:
        return "The records in your totals would differ from earlier ones, so you are asked again."
    if changes_in_words(approved, job.posted.job):
        return "The study was amended, so you are asked again."
    return "The study is repeated, so you are asked again."


def study_of(job: Job) -> StudyOutline:
    """Outline a study for the page: who asks what, and why."""
    study = job.study
    data = job.data
    used = {
        name: column for name, column in data.columns.items() if column.get("kind") != "left out"
    }
    has_pictures = data.classes or any(column.get("kind") == "picture" for column in used.values())
    return {
        "title": study.title or job.name,
        "purpose": study.purpose,
        "contact": study.contact,
        "asker": study.sites[0] if study.sites else "",
        "sites": [*study.sites],
        "outcome": [name for name, column in used.items() if column.get("predict")],
        "needs": "pictures" if has_pictures else "table" if used or data.attached else "other",
        "columns": [
            {
                "name": name,
                "description": column.get("description", ""),
                "unit": column.get("unit", ""),
            }
            for name, column in [*used.items()][:MAX_COLUMNS]
        ],
        "classes": [*data.classes],
        "is_closed": study.closed,
        "has_model": job.trains,
        "has_totals": has_totals(job),
        "has_run_table": is_in_table(job),
    }


@method("steps.state", on_page=True, audit=Audit(is_repeated=True))
async def state_of(node: Node, /) -> StepState:
    """What the owner has entered on the page, and what came of it. Each step returns this."""
    state = steps_of(node).state
    chosen = state.chosen or Chosen("")
    return {
        "revision": state.revision,
        "fingerprint": chosen.fingerprint,
        "form": cast("PageForm", asdict(state.form)),
        "reading": {
            "sheet": chosen.sheet,
            "decimal": chosen.given.get("decimal", ""),
            "dates": chosen.given.get("dates", ""),
            "missing": chosen.given.get("missing", {}),
        },
        "file": cast("FilePreview", chosen.file) or None,
        "match": cast("DataMatch | None", chosen.match),
        "draft": cast("StudyDraft | None", state.draft),
        "doubts": doubts.unanswered(state),
        "recodings": doubts.recodings(chosen),
        "kinds": [*KINDS],
        "options": OPTIONS,
        "address": first_steps(node).state.address,
        "port": split_address(node.overlay.address)[1] or DEFAULT_PORT,
        "invitations": [*(await unused_invitations(node)).values()],
        "thresholds": offered_thresholds(node.config.share.least_records, state.form.least_records),
    }


async def unused_invitations(node: Node) -> dict[str, PageInvitation]:
    """Return the page's invitations that can still be used, by their sites."""
    if (registrar := node.registrar) is None:
        return {}
    valid = {
        (registrar.site_of(ticket), ticket.expires_at) for ticket, _ in await registrar.tickets()
    }
    written = cast("dict[str, PageInvitation]", first_steps(node).state.invitations)
    return {
        site: invitation
        for site, invitation in written.items()
        if (site, invitation["expires_at"]) in valid
    }


@method("steps.approval", read_only=True, errors=[Code.NETWORK_REFUSED])
async def approval(
    node: Node,
    job: LocalJob,
    /,
    again: Annotated[bool, "also if the owner has approved it"] = False,
) -> TermsToApprove | None:
    """What `gossipctl job approve` shows; null if nothing is to be approved."""
    answer = await show(node, job, with_offer=again and takes_offers(job.board.limits.script))
    if answer["job"] is None or not (again or consent.waits_for_owner(answer)):
        return None
    is_whole = again or bool(answer["unapproved"])
    if is_whole and answer["code"] and answer["code"]["text"] is None:
        problem = answer["code"]["script"]["problem"] if "script" in answer["code"] else ""
        raise refused(problem or "The code has not arrived yet. Try again in a minute.")
    if takes_data(job):
        answer["unmeasured"] = sorted({*answer["unmeasured"], *steps_of(node).state.empty})
    if not answer["unapproved"]:
        answer["changes"] = None
        answer["amendments"] = []
    answer["budget"] = page_text(of_new_run(job))
    later = f"Also approve {consent.LATER_VERSIONS}"
    if growth := consent.on_growth(answer):
        later += f". {growth}"
    return {
        **view_of(answer, len(node.overlay.links), is_whole=is_whole),
        "later": later if is_whole else "",
        "params": {"run": answer["run"], **consent.what_was_read(answer)},
    }
