"""The control API's methods with which an owner reads an invitation, and chooses and matches data.

Rules kept here:
- the ticket is used only when the data fit, and their owner has accepted the matching;
- the data in use stay so until others are accepted;
- another file gets the accepted matching for the columns that it has too, but not what an earlier
  release may have guessed.
"""

from __future__ import annotations

import math
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Annotated, Any, Literal

import trio

from daemon.advice.invitation import inviter_in, site_in
from daemon.api.overlay import join
from daemon.config.remembered import OF_UPLOAD, remember_also
from daemon.config.settings import DataSettings
from daemon.control.declaring import Audit, method
from daemon.control.errors import Code, RpcError
from daemon.job.local_job import LocalJob
from daemon.node import Node
from daemon.previews import ATTACHMENTS_S
from gossipd.api.parameters import ShownFingerprint
from gossipd.api.steps import ColumnCorrection, ReadingCorrection, StepState
from gossipd.messages import ASK_OPERATOR, Message
from gossipd_study.amended_columns import (
    NOT_ARRIVED,
    ask_again,
    mark_settled,
    matched_meanings,
    unmatched_columns,
    without_outdated,
)
from gossipd_study.api.steps.joining_errors import not_joined
from gossipd_study.api.steps.offers import is_summing, takes_data
from gossipd_study.api.steps.status import state_of, study_of
from gossipd_study.api.steps.working import changed, check_shown, look, renewed, working, wrong
from gossipd_study.application import meant_job, steps_of
from gossipd_study.changes import columns_to_match
from gossipd_study.home.studies import NO_TICKET
from gossipd_study.page.steps import doubts
from gossipd_study.page.steps.state import Chosen, Form, Invited, State, View
from gossipd_study.page.steps.uploads import leaves_upload, page_text, without_paths
from gossipd_study.questions import ShowData, Shown
from gossipd_study.unapproved_versions import remember_version
from learner.job.data_sources import TABLES, parquet_files, path_of, upload_with
from learner.job.own_words import all_words
from learner.job.proposal import (
    COLUMN_KEYS,
    merged,
    unconfirmed,
    without,
)
from learner.job.reading import MAX_WHOLE_JOB_BYTES, job_from_json
from learner.job.settings import Job
from learner.programs import ProgramFailed
from learner.schema import SchemaError
from overlay.addresses import is_loopback, split_address
from overlay.enrolment.messages import Denied, IssuerAway, Unreachable
from overlay.enrolment.preview import ask_for_job
from overlay.enrolment.tickets import is_ticket, read_ticket, write_ticket
from overlay.transport.websocket import Tcp

READING = "Reading your data"
IN_A_STUDY = "This page has a study already. Paste the invitation under “All studies”."


@dataclass(frozen=True, slots=True)
class Reading:
    """What the owner says of how a file is written, where the file does not show it."""

    sheet: str | None = None
    decimal: Literal["", ".", ","] | None = None
    dates: Literal["", "day first", "month first"] | None = None
    missing: dict[str, list[str | float]] | None = None
    brightness: bool = False


@dataclass(frozen=True, slots=True)
class Correction:
    """What the owner says of one column of the job; None leaves it to the proposal."""

    heading: str | None = None
    values: dict[str, str | list[str]] | None = None
    factor: float | None = None
    unmeasured: bool = False


@method("steps.ticket", on_page=True, audit=Audit(is_repeated=True))
async def read_invitation(
    node: Node, /, text: Annotated[str, "a ticket, or a mail with one"]
) -> StepState:
    """Ask the inviting member for its study. The ticket stays valid."""
    async with working(node, "Asking the inviting site", "ticket"):
        try:
            ticket = read_ticket(text)
        except ValueError as error:
            raise wrong("ticket", str(error) if is_ticket(text) else NO_TICKET) from None
        if not node.catalogue.may_change_network() or node.signer is None:
            raise wrong("ticket", IN_A_STUDY)
        try:
            preview = await ask_for_job(Tcp(loopback_only=bool(node.config.lie.attack)), ticket, "")
            job = await _parsed(job_text := preview.job.decode(errors="replace"))
        except Unreachable as error:
            kind = "away" if isinstance(error, IssuerAway) else ""
            raise not_joined(
                Code.INVALID_PARAMS, ticket, kind=kind, reason=str(error), site=inviter_in(text)
            ) from None
        except Denied as error:
            raise not_joined(
                Code.INVALID_PARAMS,
                ticket,
                kind=error.kind,
                reason=str(error),
                site=inviter_in(text),
            ) from None
        except SchemaError as error:
            advice = "if the inviting site has a newer gossipd, install that"
            raise wrong("ticket", f"{error.problems[0]}; {advice}") from None
        if job.trains_script:
            raise wrong("ticket", "This study trains a script of yours, so join it in a terminal.")
        invited = Invited(
            write_ticket(ticket), job_text, dict(study_of(job)), site_in(text, job.study.sites)
        )
        await settle(node, invited=invited, chosen=None, draft=None, form=Form())
    return await state_of(node)


async def _parsed(text: str) -> Job:
    """Parse a job in a thread, because with thousands of columns that takes seconds."""
    return await trio.to_thread.run_sync(
        lambda: job_from_json(text, source="the study", limit=MAX_WHOLE_JOB_BYTES)
    )


async def study_to_fit(node: Node) -> Job | None:
    """The job that the data have to fit; None for a founder who has none yet."""
    if steps_of(node).state.is_amending:
        return None
    job = meant_job(node)
    invited = steps_of(node).state.invited
    if job.posted is None:
        return await _parsed(invited.job) if invited else None
    with trio.move_on_after(ATTACHMENTS_S):
        return await job.attachments.whole(job.posted.job, lambda reason: None)
    raise wrong("upload", NOT_ARRIVED)


@method("steps.choose", on_page=True, audit=Audit(shows=("upload",)))
async def choose(
    node: Node, job: LocalJob, /, upload: Annotated[str, "the id that the page got for its upload"]
) -> StepState:
    """Read an uploaded table or folder of pictures, and propose how it matches the study."""
    if not takes_data(job):
        raise wrong("upload", "This study's data cannot be chosen on the page.")
    async with working(node, READING, "upload"):
        path = steps_of(node).uploads.path(upload)
        study = await study_to_fit(node)
        data = data_in_use(node)
        own_settings = {}
        sheet = ""
        if study is not None:
            stored = data.matchings.get(study.name, {})
            own_settings = merged(data.own) | {"matching": without(stored, unconfirmed(stored))}
            if study.data.columns and len(tables := _tables_in(path)) == 1:
                (sheet,) = tables
        own_settings |= {"missing": data.missing, "date_numbers": data.date_numbers}
        chosen = Chosen(
            upload,
            sheet,
            own_settings,
            amends=steps_of(node).state.is_amending,
            matched_to=matched_meanings(steps_of(node).state, job),
        )
        chosen = await read_chosen(node, chosen, study)
        form = for_headings(steps_of(node).state.form, chosen.file["headings"])
        await settle(node, chosen=chosen, draft=None, step="outcome", form=form)
    return await state_of(node)


def for_headings(form: Form, headings: list[str]) -> Form:
    """The form without choices of columns that only an earlier file had."""
    form = replace(form, kinds={h: kind for h, kind in form.kinds.items() if h in headings})
    form = replace(form, values={h: listed for h, listed in form.values.items() if h in headings})
    if form.outcome in headings and {form.time, form.since, form.censored_at} <= {"", *headings}:
        return form
    return replace(
        form, outcome="", kind="", classes=[], time="", events=[], since="", censored_at=""
    )


def _tables_in(folder: Path) -> list[str]:
    return sorted(file.name for file in folder.glob("[!.]*") if file.suffix.lower() in TABLES)


def source_for(node: Node, chosen: Chosen) -> str:
    """The data source, which lies inside the upload. Raises NoUpload, RpcError."""
    path = steps_of(node).uploads.path(chosen.upload)
    sheet = chosen.sheet
    if not sheet:
        has_pictures = path.is_dir() and not parquet_files(path)
        return f"folder:{path}" if has_pictures else f"csv:{path}"
    if path.is_dir() and sheet in _tables_in(path):
        return f"csv:{path / sheet}"
    if path.is_dir() or leaves_upload(sheet) or not sheet.isprintable():
        raise wrong("sheet", f"{path.name} has no table {sheet!r:.80}. Check the name.")
    return f"csv:{path}#{sheet}"


def chosen_data(node: Node) -> Chosen:
    """Return the chosen data. Raises RpcError if there are none."""
    if (chosen := steps_of(node).state.chosen) is None:
        raise wrong("upload", "Choose your data first.")
    return chosen


async def read_chosen(node: Node, chosen: Chosen, study: Job | None) -> Chosen:
    source = source_for(node, chosen)
    if study is not None:
        chosen = without_outdated(chosen, study)
    try:
        shown = await look(ShowData(source, study.to_json() if study else "", chosen.given))
    except ProgramFailed as error:
        message = Message.of(error)
        field = message.field or ("sheet" if chosen.sheet else "upload")
        shown = Shown({"problem": page_text(message), "field": field}, given=chosen.given)
    file = {
        "name": Path(path_of(source)).name,
        "kind": "table" if source.startswith("csv:") else "pictures",
        **{"count": 0, "problem": "", "field": "", "values": {}, "classes": {}},
        **{"notes": [], "headings": [], "rows": [], "doubts": []},
        **shown.file,
    }
    match = without_upload_paths(shown.match) if shown.match else None
    if match:
        ask_again(match, chosen)
        state = steps_of(node).state
        if chosen.upload == state.in_use:
            mark_settled(match, unmatched_columns(state, meant_job(node)))
    return replace(chosen, given=shown.given, matching=shown.matching, file=file, match=match)


def without_upload_paths(view: View) -> View:
    """Shorten the paths of uploads in the messages of a match, a draft or one of their columns."""
    shortened = dict(view)
    for key in view.keys() & {"summary", "why"}:
        shortened[key] = without_paths(view[key])
    for key in view.keys() & {"problems", "notes", "account"}:
        shortened[key] = [without_paths(text) for text in view[key]]
    if "columns" in view:
        shortened["columns"] = [without_upload_paths(column) for column in view["columns"]]
    return shortened


@method("steps.match", on_page=True)
async def correct(
    node: Node,
    /,
    columns: Annotated[dict[str, ColumnCorrection] | None, "by the study's names"] = None,
    reading: Annotated[ReadingCorrection | None, "how the file is written"] = None,
    answers: Annotated[
        dict[str, bool | str] | None,
        "by the ids of `doubts`: yes, no, or as a text the number for which a code stands",
    ] = None,
    undo: Annotated[list[str] | None, "ids of `recodings`, to be asked about again"] = None,
) -> StepState:
    """Read the chosen data again, with further corrections."""
    async with working(node, READING, "upload"):
        try:
            chosen = doubts.answered(chosen_data(node), answers or {})
            chosen = doubts.undone(chosen, undo or ())
        except ValueError as error:
            raise wrong("doubts", str(error)) from None
        how = {k: v for k, v in asdict(changed(Reading(), reading)).items() if v is not None}
        sheet = how.pop("sheet", chosen.sheet)
        if how.pop("brightness"):
            how["factors"] = chosen.given.get("factors", {}) | {"brightness": 1}
        own_settings = chosen.given | how
        for name, correction in (columns or {}).items():
            own_settings = _corrected(own_settings, chosen, name, correction)
        chosen = replace(chosen, sheet=sheet, given=own_settings)
        steps_of(node).change(chosen=await read_chosen(node, chosen, await study_to_fit(node)))
    return await state_of(node)


def _corrected(own_settings: View, chosen: Chosen, name: str, correction: object) -> View:
    """The owner's settings with a correction. Raises RpcError."""
    field = f"columns.{name}"
    shown = {entry["name"]: entry["heading"] for entry in (chosen.match or {}).get("columns", ())}
    if name not in shown or not isinstance(correction, dict):
        raise wrong(field, f"{name!r:.80} must be a column of the study, with its corrections.")
    before = Correction(
        shown[name], *(own_settings.get(part, {}).get(name) for part in COLUMN_KEYS[1:])
    )
    # What was said of one of the owner's columns does not hold for another.
    is_same = correction.get("heading", shown[name]) == shown[name]
    now = changed(before if is_same else Correction(), correction, field)
    if now.heading and now.heading not in chosen.file["headings"]:
        raise wrong(field, f"Your table has no column {now.heading!r:.80}. Choose another.")
    if now.factor is not None and not (now.factor and math.isfinite(now.factor)):
        raise wrong(field, "Enter a number other than 0; 1 if your unit is the study's.")
    values = now.values and {value: word for value, word in now.values.items() if word}
    words = all_words(values or {})
    if len(set(words)) < len(words):
        raise wrong(field, "One of your values is chosen twice. Give each one meaning.")
    unmeasured = [other for other in own_settings.get("unmeasured", ()) if other != name]
    if now.unmeasured:
        unmeasured.append(name)
    settings: View = own_settings | {"unmeasured": unmeasured}
    for part, value in zip(COLUMN_KEYS, (now.heading or None, values, now.factor), strict=True):
        settings[part] = dict(own_settings.get(part, {}))
        settings[part].pop(name, None)
        if value is not None and not now.unmeasured:
            settings[part][name] = value
    return settings


@method("steps.use", on_page=True, errors=[Code.BAD_ADDRESS, Code.JOIN_FAILED])
async def use(node: Node, /, shown: ShownFingerprint = "") -> StepState:
    """Use the chosen data with their matching from now on, and join with the ticket, if any."""
    async with working(node, "Connecting to the other sites", "ticket"):
        chosen = chosen_data(node)
        check_shown(shown, chosen.fingerprint, "your file or its matching")
        study = await study_to_fit(node)
        invited = steps_of(node).state.invited
        if study is not None and columns_to_match(chosen.matched_to, study):
            steps_of(node).change(chosen=await read_chosen(node, chosen, study))
            raise wrong("upload", "The study's columns have just changed. Check them again.")
        if study is None or not (chosen.match and chosen.match["fits"]):
            raise wrong("upload", "These data do not fit the study yet. Correct what is marked.")
        check_answered(steps_of(node).state)
        if is_summing(meant_job(node)):
            raise wrong("upload", "The answer is being computed from your data. Wait for it.")
        if meant_job(node).board.unapproved and chosen.matched_to != matched_meanings(
            steps_of(node).state, meant_job(node)
        ):
            # Otherwise a return to the approved columns would run with this matching, unasked.
            await meant_job(node).spreader.end_standing_approval()
        before = node.config
        data = settings_of(node, chosen, study.name)
        if invited is not None and node.catalogue.may_change_network():
            job = meant_job(node)
            remember_version(job.local, (await job.attachments.detached(study)).to_json())
            node.config = replace(before, data=data)
            try:
                await join_as_invited_site(node, invited.ticket)
            except RpcError:
                node.config = before
                raise
        node = await use_data(node, data)
        empty = [entry["name"] for entry in chosen.match["columns"] if entry.get("is_empty")]
        await settle(node, chosen=None, invited=None, empty=empty, matched_to=chosen.matched_to)
    return await state_of(node)


def check_answered(state: State) -> None:
    """Raises RpcError if a doubt about the chosen data is open."""
    if unanswered := doubts.unanswered(state):
        raise wrong("doubts", f"First answer the question about “{unanswered[0]['heading']}”.")


async def join_as_invited_site(node: Node, ticket: str) -> None:
    """Join as an invited site. It opens no port, unless its owner has given it an address."""
    settings = node.config.overlay
    hosts = [split_address(address)[0] for address in read_ticket(ticket).addresses]
    host = {} if all(map(is_loopback, hosts)) else {"host": "*"}  # as `gossipd start --join` does
    if settings.listen or settings.advertise:
        await node.store.in_thread(node.store.put, host)
        await _join(node, ticket)
        return
    node.config = replace(node.config, overlay=replace(settings, outbound_only=True))
    await _join(node, ticket)
    remember_also(node.config.data_dir, {"overlay.outbound_only": True})
    await node.store.in_thread(node.store.put, host)  # for a start with --no-outbound-only


async def _join(node: Node, ticket: str) -> None:
    """Join with the ticket. Raises RpcError, in an owner's words."""
    try:
        await join(node, ticket)
    except RpcError as error:
        kind = error.data.get("why", "")
        if not kind and error.data.get("outcome") != "unreachable":
            raise
        invited = steps_of(node).state.invited
        site = invited.study["asker"] if invited else ""
        worded = not_joined(
            error.code, read_ticket(ticket), kind=kind, reason=str(error), site=site
        )
        worded.data = error.data | worded.data
        raise worded from None


def data_in_use(node: Node) -> DataSettings:
    """Return the settings of the meant job's data. An added job has none before it is joined."""
    config = meant_job(node).config
    if not config.job:
        return node.config.data
    return config.data if config.learner.enabled else DataSettings()


async def use_data(node: Node, data: DataSettings) -> Node:
    """Give these data to the meant job, and return the node that has them.

    Raises RpcError, OSError."""
    if meant_job(node).id:
        if not node.config.learner.enabled:
            raise wrong("upload", f"gossipd is set not to train here; {ASK_OPERATOR}.")
        await node.catalogue.use_data(meant_job(node), data)
        return node
    for job in node.catalogue.jobs():
        shares_data = job.config.data.source == node.config.data.source
        if job.id and job.config.learner.enabled and shares_data:
            raise wrong("upload", f"“{job.name}” would get these data too. Leave it first.")
    configure(node, data)
    return await renewed(node)


async def restore_data(node: Node) -> Node:
    """Undo `use_data` for an amendment that was not posted. Raises RpcError, OSError."""
    state = steps_of(node).state
    if state.replaced and state.is_amending and state.replaced.run == meant_job(node).run:
        data = DataSettings(**state.replaced.data)
        data = replace(data, unmeasured=tuple(data.unmeasured))
        if data != data_in_use(node):
            node = await use_data(node, data)
        await settle(node, replaced=None)
    return node


def check_further_study(node: Node, study: Job) -> None:
    """Raise RpcError if the meant job is an added one, and cannot be this study."""
    job = meant_job(node)
    if not job.id:
        return
    known = node.site_tickets.listed()
    for site in study.study.sites:
        if site not in known:
            raise wrong(
                "sites",
                f"{site} is not one of these sites: {', '.join(known)}. Correct the name, or start"
                " a study with other sites under “All studies”.",
            )
    if any(other.name == study.name for other in node.catalogue.shown() if other is not job):
        raise wrong("title", "Another study of these sites begins with these words. Choose others.")


def settings_of(node: Node, chosen: Chosen, job: str) -> DataSettings:
    """The section [data] for these data, and the job with this name."""
    before = data_in_use(node)
    general = {key: value for key, value in chosen.given.items() if key not in COLUMN_KEYS}
    general["unmeasured"] = tuple(general.get("unmeasured", ()))
    matchings = {
        name: matching
        for name, matching in (before.matchings | {job: chosen.matching}).items()
        if matching
    }
    return DataSettings(
        source_for(node, chosen), before.dir, before.part, matchings=matchings, **general
    )


def configure(node: Node, data: DataSettings) -> None:
    """Give these data to the next node, and to all later starts. Raises OSError."""
    remember_also(node.config.data_dir, {f"data.{key}": getattr(data, key) for key in OF_UPLOAD})
    node.config = replace(node.config, data=data)


async def settle(node: Node, **changes: Any) -> None:
    """Change the state, and delete the uploads that nothing uses any more. Raises OSError."""
    in_use = upload_with(path_of(data_in_use(node).source))
    before = steps_of(node).state.uploads
    steps_of(node).change(in_use=in_use.name if in_use else "", **changes)
    await trio.to_thread.run_sync(steps_of(node).delete_unused, before)


@method("steps.cancel", on_page=True)
async def cancel(node: Node, /) -> StepState:
    """Go back: delete the chosen data that are not in use yet, or else forget the invitation."""
    async with working(node, "Going back"):
        node = await restore_data(node)
        state = steps_of(node).state
        await settle(node, chosen=None, draft=None, invited=state.invited if state.chosen else None)
    return await state_of(node)
