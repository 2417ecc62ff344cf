"""Deletes the studies of a data directory: names what goes, withdraws, and erases.

Rules kept here:
- a stopped directory withdraws before its daemon is started to tell the others, so nothing trains;
- if no other site can be told, nothing is erased unless the owner accepts that. Afterwards no key
  is left with which to tell them.

All functions block, and raise ControlError or OSError.
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import asdict

from daemon.storage import audit
from daemon.storage.lock import AlreadyRunning, Unusable, locked
from gossipd.api.home import DeletionPlan, ExportedText, NetworkStudies, OfferedReport, StudySummary
from gossipd.client import REFUSED, UNREACHABLE, ControlError, Target, call
from gossipd.fingerprints import changed_meanwhile, differs, fingerprint
from gossipd.messages import Message, Remedy
from gossipd.system import files
from gossipd_study.home import forgetting
from gossipd_study.home.contents import LOCK, contents_of, is_link, model_folders
from gossipd_study.home.daemons import BUSY, WORK_S, Directory, run_program
from gossipd_study.home.directories import unregister
from gossipd_study.home.erasing import erase
from gossipd_study.home.studies import has_lost_studies
from gossipd_study.page.steps.state import Form, Steps
from gossipd_study.page.steps.uploads import ID
from learner.job.reasons import DECLINED

LINK_S = 10.0  # for a daemon's first link after its start
NOTICE_S = 2.0  # neighbours exchange notices after they have linked, and acknowledge none
POLL_S = 0.2
WITHDRAWS = "You withdraw, and the other sites read that. To return, you need a new invitation."
BEFORE_JOINING = "The other sites are not told, because you are not connected to them yet."
OF_FOUNDER = (
    "You are the founder. Unless you have appointed a deputy, no site can invite, amend or repeat"
    " afterwards, and sites that reach each other only through you lose their connection."
)
UNFINISHED = "A study that needs your site cannot finish until its founder amends or repeats it."
DIFFERENCE = (
    "If the others repeat a study without you, the difference can show your site's counts and"
    " sums. If those rest on few patients, first ask them not to."
)
NOT_TOLD = Message(
    "You have withdrawn, but no other site can be told now, so nothing is deleted yet.",
    Remedy(
        "Try again later, or add --untold and tell them yourself.",
        page="Try again later, or tick this box.",
    ),
)
UNREADABLE = "This study cannot be read, so gossipd cannot tell other sites that you withdraw."
NOT_READ = Message(
    f"{UNREADABLE} Nothing is deleted yet.",
    Remedy("Add --untold and tell them yourself.", page="To delete it anyway, tick this box."),
)
TELL_THEM = "No other site could be told now. Write to them that you have withdrawn."
NO_DRAFT = "There is no draft of a further study with these sites. Look at the list again."
MAX_NAMES = 20  # of the owner's files in one folder; more would bury the rest of the text


def plan(directory: Directory) -> DeletionPlan:
    """Say what a deletion would do."""
    goes = []
    stays = ["Your own files, downloads and backups", *remains(directory)]
    warnings = []
    reports: list[OfferedReport] = []
    runs = []
    with _read(directory) as (target, network):
        if network is None:
            goes.append(f"All studies in {directory.path}, with their answers and reports")
            goes += [f"The models in {name}" for name in model_folders(directory.path)]
            warnings += [UNREADABLE, forgetting.UNKNOWN_BUDGET]
            if (directory.path / "authority.key").exists():
                warnings.append(OF_FOUNDER)
        else:
            for study in network["studies"]:
                title = study["title"] or "New study"
                if study["run"]:
                    goes.append(f"“{title}”, with all its runs, answers, reports and models")
                    reports += _reports(target, study)
                    runs.append(study["run"])
                else:
                    goes.append(f"What you have entered for “{title}”")
            if network["has_partners"]:
                warnings.append(OF_FOUNDER if network["is_founder"] else WITHDRAWS)
                if any(study["run"] and study["step"] != "answer" for study in network["studies"]):
                    warnings.append(UNFINISHED)
                if reports:
                    warnings.append(DIFFERENCE)
            elif any(study["sites"] for study in network["studies"]):
                warnings.append(BEFORE_JOINING)
            warnings += forgetting.of_budget(call(target, "privacy.show"))
    warnings += forgetting.of_records(directory.path)
    uploads = directory.path.glob("uploads/*/[!.]*")
    copies = sorted({path.name for path in uploads if ID.fullmatch(path.parent.name)})
    if copies and not is_link(directory.path / "uploads"):
        goes.append(f"gossipd's copy of {', '.join(copies)}")
    goes.append("The audit log, the list of what was sent, this site's keys, and its invitations")
    if network is None or network["has_partners"]:
        stays.append("All that the other sites have received, and what their models learnt from it")
    return {
        "goes": goes,
        "stays": stays,
        "warnings": warnings,
        "reports": reports,
        "fingerprint": fingerprint(str(directory.path), goes, runs),
    }


def remains(directory: Directory) -> list[str]:
    """Describe what a deletion leaves in the directory, and behind its links."""
    contents = contents_of(directory.path, directory.source)
    lines = []
    for folder in sorted({path.parent for path in contents.foreign}):
        names = [path.name for path in contents.foreign if path.parent == folder]
        if len(names) > MAX_NAMES:
            names[MAX_NAMES:] = [f"and {len(names) - MAX_NAMES} more"]
        lines.append(f"In {folder}: {', '.join(names)}")
    for place in contents.linked:
        lines.append(f"Behind a link: {place}. It may hold records or keys; delete those yourself")
    return lines


@contextmanager
def _read(directory: Directory) -> Iterator[tuple[Target, NetworkStudies | None]]:
    """Yield what answers for the directory, and its studies; None if unreadable or lost."""
    target = directory.target
    network = None
    with ExitStack() as stack:
        try:
            target = stack.enter_context(directory.answering())
            network = call(target, "steps.studies")
        except ControlError as error:
            if Message.of(error).page == BUSY:
                raise
        if network is not None and has_lost_studies(directory.path, network):
            network = None
        yield target, network


def _reports(target: Target, study: StudySummary) -> list[OfferedReport]:
    return [
        {"job": study["job"], "run": run, "label": f"{study['title']}, run {number}"}
        for run, number in _numbers_of_reports(target, study).items()
    ]


def _numbers_of_reports(target: Target, study: StudySummary) -> dict[str, int | str]:
    """Return what the commands call each run that has a report, by its id."""
    runs = call(_about(target, study), "job.runs")["runs"]
    has_table = any("row" in run for run in runs)
    return {
        run["run"]: (run.get("row") or run["run"]) if has_table else run["number"]
        for run in runs
        if run["is_finished"] or run["has_model"]
    }


def _about(target: Target, study: StudySummary) -> Target:
    return target._replace(job=study["job"] or study["run"])


def audit_log(directory: Directory) -> ExportedText:
    """Return the audit log as it is, also if it is damaged."""
    text = (directory.path / audit.FILE).read_text("utf-8", errors="replace")
    return {"name": audit.FILE, "text": text}


def report(directory: Directory, job: str, run: str) -> ExportedText:
    """Make one of the reports that `plan` offers."""
    with directory.answering() as target:
        for study in call(target, "steps.studies")["studies"]:
            if study["job"] != job or not study["run"]:
                continue
            if number := _numbers_of_reports(target, study).get(run):
                flags = [f"--socket={target.socket_path}", f"--job={_about(target, study).job}"]
                words = [*flags, f"--timeout={WORK_S}", "report", run, "--output=-"]
                text = run_program("cli.gossipctl", words, failure="the report could not be made")
                title = "-".join(re.findall(r"\w+", study["title"].lower()))
                return {"name": f"report-{title:.60}-{number}.html", "text": text}
    raise ControlError(REFUSED, "this run has no report")


def withdraw(directory: Directory, *, untold: bool) -> list[str]:
    """Withdraw from all studies, and tell the other sites. Returns the deletion's notes."""
    notes = [f"Not deleted. {line}" for line in remains(directory)]
    with _read(directory) as (target, network):
        if network is None:
            if not untold:
                raise ControlError(REFUSED, NOT_READ, {"field": "untold"})
            return [*notes, TELL_THEM]
        posted = [study for study in network["studies"] if study["run"]]
        for study in posted:
            earlier = call(_about(target, study), "steps.status")["withdrawal"]
            if earlier is None or earlier["kind"] != DECLINED:
                answer = call(_about(target, study), "job.withdraw")
                if warning := answer.get("page_warning"):
                    notes.append(warning)
    if posted and network["has_partners"] and not _tell_others(directory, posted):
        if not untold:
            raise ControlError(REFUSED, NOT_TOLD, {"field": "untold"})
        notes.append(TELL_THEM)
    return list(dict.fromkeys(notes))


def _tell_others(directory: Directory, studies: list[StudySummary]) -> bool:
    """Return whether another site was sent the withdrawals."""
    try:
        directory.start()
    except ControlError:  # as with an expired certificate; the caller warns the owner
        return False
    deadline = time.monotonic() + LINK_S
    while not all(_is_sent(_about(directory.target, study)) for study in studies):
        if time.monotonic() > deadline:
            return False
        time.sleep(POLL_S)
    time.sleep(NOTICE_S)
    return True


def _is_sent(target: Target) -> bool:
    withdrawal = call(target, "steps.status")["withdrawal"]
    return withdrawal is not None and withdrawal["is_sent"]


def remove(directory: Directory) -> None:
    """Stop the daemon, and erase its directory."""
    deadline = time.monotonic()
    try:
        is_running = directory.is_running()
    except ControlError:  # as when another study has its socket; the lock below decides
        is_running = False
    if is_running:
        deadline += WORK_S
        try:
            call(directory.target, "node.stop")
        except ControlError as error:
            if error.exit_code != UNREACHABLE:  # else it has ended before its answer
                raise
    while True:
        try:
            with locked(directory.path):
                erase(directory.path, directory.source)
            break
        except Unusable as error:
            raise ControlError(REFUSED, str(error)) from None
        except AlreadyRunning as error:
            if time.monotonic() > deadline:
                raise ControlError(REFUSED, Message(str(error), page=BUSY)) from None
            time.sleep(POLL_S)
    unregister(directory.path)
    files.remove(directory.path / LOCK)
    with suppress(OSError):  # it stays with the owner's files, or as a mount point or link
        directory.path.rmdir()


def discard(directory: Directory, shown: str = "") -> None:
    """Delete the draft of an added study, with its copy of the data, unless the owner was `shown`
    another fingerprint. Starts no daemon.
    """
    with directory.answering() as target:
        studies = call(target, "steps.studies")["studies"]
    drafts = [study for study in studies if study["job"] and not study["run"]]
    if not drafts:
        raise ControlError(REFUSED, NO_DRAFT)
    draft = drafts[0]  # a directory has at most one
    if differs(shown, draft["fingerprint"]):
        raise ControlError(REFUSED, changed_meanwhile("the draft"))
    job = draft["job"]
    if directory.is_running():
        target = directory.target._replace(job=job)
        call(target, "steps.cancel")
        call(target, "steps.save", {"form": asdict(Form())})
        return
    try:
        with locked(directory.path):
            steps = Steps(directory.path, job)
            before = steps.state.uploads
            steps.change(chosen=None, draft=None, form=Form())
            steps.delete_unused(before)
    except Unusable as error:
        raise ControlError(REFUSED, str(error)) from None
    except AlreadyRunning as error:
        raise ControlError(REFUSED, Message(str(error), page=BUSY)) from None
