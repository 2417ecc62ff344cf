"""Runs the shell command in the setting `node.notify` when something needs the owner's attention.

An *occasion* is a kind of problem (`OCCASIONS`) together with the job that has it.

Rules kept here:
- the command runs once when an occasion has lasted for LASTS_S. It runs again only if the occasion
  ends and comes back;
- the finding that describes the occasion goes to the command's standard input as JSON. It never
  becomes part of the command line, because it contains names that other members have chosen;
- a command that fails or hangs is reported, and disturbs nothing else.
"""

from __future__ import annotations

import json
import subprocess
import time
from collections.abc import Iterator

import trio

from daemon.advice.finding import Finding
from daemon.advice.job_checks import (
    collapsed,
    in_job,
    no_better,
    training,
    unapproved_members,
)
from daemon.advice.network_checks import (
    certificate,
    duplicate,
    exclusion,
)
from daemon.advice.partner_headlines import cut_off
from daemon.config.settings import OCCASIONS
from daemon.job.local_job import LocalJob
from daemon.node import Node
from gossipd.messages import Message
from gossipd.system import processes, shell
from learner.job.reasons import APPROVAL

LOOK_S = 10.0  # the time between two checks
LASTS_S = 60.0  # a problem that ends sooner is not reported
LIMIT_S = 60.0  # the time limit for one run of the command
# LEFT_OUT means that this peer does not take part, and WORSE that its model is bad or gets worse.
APPROVE, LEFT_OUT, CUT_OFF, WORSE, CERTIFICATE = OCCASIONS


Occasion = tuple[str, str]  # one of OCCASIONS, and the name of its job or ''


def occasions(node: Node) -> Iterator[tuple[Occasion, Finding]]:
    """Yield each occasion that needs the owner now, with the finding that describes it."""
    # The jobs that this peer trains, or else the first job.
    jobs = node.catalogue.trained() or [node.catalogue.usual()]
    # `exclusion` finds that this peer is revoked, and `duplicate` that a copy of it runs too.
    if (identity_problem := exclusion(node) or duplicate(node)) is not None:
        yield (LEFT_OUT, ""), identity_problem
    if exclusion(node) is None:
        for job in jobs:
            for kind, finding in _occasions_of_job(job):
                yield (kind, job.name), in_job(finding, job) if len(jobs) > 1 else finding
    # Being cut off concerns the whole peer, so it is reported once, and not for each job.
    if (separated := next(filter(None, map(cut_off, jobs)), None)) is not None:
        yield (CUT_OFF, ""), Finding("network", "problem", separated.message)
    has_certificate = node.signer is not None
    if has_certificate and (expiry := certificate(node)).state == "problem":
        yield (CERTIFICATE, ""), expiry


def _occasions_of_job(job: LocalJob) -> Iterator[tuple[str, Finding]]:
    """Yield the kind and the finding of each problem of one job: at most one about its training,
    and one about its model's quality.
    """
    progress = job.local.progress
    if (problem := training(job)).state == "problem":
        # The owner may have to approve the job itself, or members for its secure aggregation.
        is_job_unapproved = progress.status.reason_code == APPROVAL
        needs_approval = is_job_unapproved or problem == unapproved_members(job)
        yield APPROVE if needs_approval else LEFT_OUT, problem
    if collapse := next(collapsed(job), None):
        yield WORSE, collapse
    elif progress.standing == "behind":
        yield WORSE, next(no_better(job))  # the finding with `progress.shortfall`
    elif progress.health.worse:
        yield WORSE, Finding("training", "problem", Message(str(progress.health.worse)))


async def call_owner(node: Node) -> None:
    """Watch for occasions, and run the command for each new occasion. Runs until cancelled."""
    first_seen_at: dict[Occasion, float] = {}
    notified: set[Occasion] = set()
    while True:
        now = trio.current_time()
        current = dict(occasions(node))
        first_seen_at = {occasion: first_seen_at.get(occasion, now) for occasion in current}
        notified &= first_seen_at.keys()
        command = node.config.node.notify
        wanted_kinds = node.config.node.notify_about
        for occasion, finding in current.items():
            has_lasted = now - first_seen_at[occasion] >= LASTS_S
            kind, job_name = occasion
            if command and has_lasted and kind in wanted_kinds and occasion not in notified:
                notified.add(occasion)
                await _call(node, command, kind, finding, job_name)
        await trio.sleep(LOOK_S)


async def _call(node: Node, command: str, kind: str, finding: Finding, job_name: str = "") -> None:
    """Run the command, and report the event `owner.called`, whose `failed` is '' on success."""
    payload = {
        "occasion": kind, "found": finding.found, "remedy": finding.remedy,
        "name": node.overlay.members.me.name, "peer": node.overlay.my_id,
        "network": node.overlay.network_id, "data_dir": str(node.config.data_dir),
        "job": job_name, "at": time.time(),
    }  # fmt: skip
    # The failure to report. This text stays if the time limit cancels the block.
    reason = f"it did not end within {LIMIT_S:g} s"
    with trio.move_on_after(LIMIT_S):
        try:
            words, options = processes.popen_arguments(shell.split(command))
            done = await trio.run_process(
                words,
                stdin=json.dumps(payload).encode(),
                check=False,
                stdout=subprocess.DEVNULL,
                capture_stderr=True,
                **options,
            )
            last_error_line = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
            reason = (
                f"exit code {done.returncode}: {last_error_line[:200]}" if done.returncode else ""
            )
        except (OSError, ValueError) as error:
            reason = str(error)
    node.report("owner.called", {"occasion": kind, "failed": reason})
