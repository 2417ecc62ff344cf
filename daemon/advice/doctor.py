"""What is wrong at this daemon, and what its owner can do about it."""

from __future__ import annotations

import functools
import re
import shlex
import shutil
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from importlib import metadata
from typing import Literal

from daemon.advice import secure_sums
from daemon.advice.budgets import unlimited
from daemon.advice.clock_watch import look_at_clock
from daemon.advice.identity_watch import other_daemon
from daemon.advice.older_members import perhaps_too_old, too_old
from daemon.identity.joining import NEW_TICKET
from daemon.job.bases.job_base import progress_of
from daemon.job.local_job import LocalJob
from daemon.job.posting.member_versions import EARLIER_RELEASES
from daemon.job.state.progress import Progress
from daemon.job.training.preparation import difference
from daemon.node import Node
from daemon.storage.kept import kept_copies
from daemon.storage.rescue import LOST, METRICS, damaged_files, missing
from learner.job.reasons import NO_BASE, UNMASKED
from overlay.addresses import is_loopback, split_address
from overlay.transport import proxy
from overlay.transport.congestion import RESTART_SETTING, cold_round_trip_s

State = Literal["ok", "note", "problem"]

FREE_BYTES = 2_000_000_000
CERTIFICATE_S = 2 * 86400.0
FAR_S = 0.01  # from this round trip on, TCP's slow start is worth a note
AT_REST = ("off", "idle", "stopped", "finished", "finished alone")  # no learner has work
CHANGE_JOB = "you have submitted the job, and can change it: gossipctl job submit FILE"
WRONG_COPY = (
    "tell its owner: a restart of gossipd there replaces a damaged copy. If you distrust it:"
    " gossipctl block {}"
)
UPGRADE = "ask its owner to upgrade gossipd at {}"
SEE_REACH = "see gossipd manual operations"
SEE_OPERATIONS = "see gossipd manual operations"


@dataclass(frozen=True, slots=True)
class Finding:
    """`subject` names what was looked at; `remedy` says what to do, '' if nothing."""

    subject: str
    state: State
    found: str
    remedy: str = ""


def examine(node: Node, job: LocalJob) -> Iterator[Finding]:
    """Look at everything that often keeps a peer from training a job."""
    if (excluded := exclusion(node)) is not None:
        yield excluded
        return
    if (found := duplicate(node)) is not None:
        yield found
    yield training(job)
    yield from _sums(job)
    if (budget := unlimited(job)) is not None:
        yield Finding("privacy", "note", *budget)
    yield from _base(job)
    yield from no_better(job)
    yield from _other_jobs(node, job)
    yield _members(node)
    yield from left_out(job)
    yield from _preparations(job)
    yield from _older_members(node, job)
    yield from _silent_members(node, job)
    yield from _not_shared(job)
    for conflict in node.overlay.version_conflicts():
        yield Finding("versions", "problem", conflict.found, conflict.remedy)
    if node.signer is not None:
        yield reach(node)
        yield _router(node)
        yield certificate(node)
    yield _port(node)
    if (failure := proxy.last_failure()) and not node.overlay.links:
        remedy = failure.remedy or "check HTTPS_PROXY and NO_PROXY"
        yield Finding("proxy", "problem", failure.cause, remedy)
    yield from _slow_starts(node)
    yield _clock(node)
    yield _disk(node)
    yield from _stored(node)
    yield from _packages()


def exclusion(node: Node) -> Finding | None:
    """Whether this peer was revoked."""
    revocation = node.overlay.members.revocations.get(node.overlay.my_id)
    if revocation is None:
        return None
    reason = f": {revocation.reason}" if revocation.reason else ""
    remedy = "ask the founder for a new ticket, then: gossipctl join TICKET"
    found = f"this peer was excluded from the network{reason}"
    return Finding("network", "problem", found, remedy)


def duplicate(node: Node) -> Finding | None:
    """Whether another daemon runs with a copy of this peer's data directory."""
    text = other_daemon(node)
    found, stop, remedy = text.rpartition(". Stop ")  # the other daemon's name may be any text
    return Finding("identity", "problem", found, f"{stop[2:]}{remedy}") if text else None


def failing_learner(progress: Progress) -> Finding | None:
    """Whether a job's learner ends again and again, also while the next one runs."""
    if not progress.failing or progress.state in AT_REST:
        return None
    found, _, remedy = progress.failing.partition("); ")
    return Finding("training", "problem", f"{found})", remedy)


def _other_jobs(node: Node, job: LocalJob) -> Iterator[Finding]:
    """The problems of the other jobs that this peer trains."""
    for other in node.catalogue.trained():
        for finding in _of_training(node, other) if other is not job else ():
            if finding.state == "problem":
                yield replace(in_job(finding, other), subject="other jobs")


def _of_training(node: Node, job: LocalJob) -> list[Finding]:
    return [training(job), *no_better(job), *_preparations(job), *_older_members(node, job)]


def in_job(finding: Finding, job: LocalJob) -> Finding:
    """A finding that names its job, for an owner who looks at several."""
    remedy = finding.remedy.replace("gossipctl ", f"gossipctl --job {shlex.quote(job.name)} ")
    return replace(finding, found=f"in {job.name!r}, {finding.found}", remedy=remedy)


def training(job: LocalJob) -> Finding:
    """Whether this peer takes part in the job."""
    progress = job.local.progress
    if job.board.unapproved and job.board.refusal_code != UNMASKED:
        found = "the job waits for your approval"
        return Finding("training", "problem", found, "look at it: gossipctl job approve")
    if (failing := failing_learner(progress)) is not None:
        return failing
    if (lack := unapproved_members(job)) is not None:
        return lack
    if progress.state in ("failed", "no script") or progress.told == NO_BASE:
        found, _, remedy = progress.reason.partition("; ")
        return Finding("training", "problem", found, remedy)
    state: State = "note" if progress.state in ("idle", "stopped", "paused", "waiting") else "ok"
    reason = f": {progress.reason}" if progress.reason else ""
    return Finding("training", state, f"{progress.state}{reason}")


def unapproved_members(job: LocalJob) -> Finding | None:
    """Whether training waits until the owner has approved members that came later."""
    if job.local.progress.state not in ("training", "waiting", "starting", "bootstrapping"):
        return None
    waiting = (found for is_needed, *found in secure_sums.obstacles(job) if is_needed)
    return next((Finding("training", "problem", *found) for found in waiting), None)


def _sums(job: LocalJob) -> Iterator[Finding]:
    """What secure aggregation hides, and which members do not count."""
    if (sums := secure_sums.described(job)) is None:
        return
    state: State = "note" if sums["smallest"] < secure_sums.HIDE_WELL else "ok"
    yield Finding("secure aggregation", state, " ".join(sums["sentences"]))
    for is_needed, found, remedy in secure_sums.obstacles(job):
        if not is_needed:
            yield Finding("secure aggregation", "note", found, remedy)


def _base(job: LocalJob) -> Iterator[Finding]:
    """The job's pretrained model. While it keeps this peer from training, `training` says so."""
    if (arrival := job.base.arrival) is None:
        return
    if arrival.is_whole:
        yield Finding("base", "ok", f"{arrival.base} is here and checked, from {arrival.source}")
    elif job.local.progress.state not in ("starting", "failed"):
        found, _, remedy = (arrival.problem or progress_of(arrival)).partition("; ")
        is_awaited = arrival.problem and job.base.is_own  # the others may have no other source
        yield Finding("base", "problem" if is_awaited else "note", found, remedy)
    for peer in sorted(arrival.neighbours.refused):
        name = job.local.name_of(peer)
        found = f"{name} has sent other bytes than the job pins; they were not used"
        yield Finding("base", "note", found, WRONG_COPY.format(shlex.quote(name)))


def no_better(job: LocalJob) -> Iterator[Finding]:
    """Whether the model fails to beat the constant answer."""
    progress = job.local.progress
    if progress.shortfall:
        found, _, remedy = progress.shortfall.partition("; ")
        yield Finding(
            "model", "problem" if progress.standing == "behind" else "note", found, remedy
        )


def left_out(job: LocalJob) -> list[Finding]:
    """The others that do not train the job, and those for whom its author can do something."""
    me, name_of, found = job.local.overlay.my_id, job.local.name_of, job.left_out
    return [
        Finding("others", "note", f"{name_of(peer)} does not train: {why}")
        for peer, why in sorted(found.members().items()) if peer != me
    ] + [
        Finding("others", "note", f"{name_of(peer)} is slow: {why}", CHANGE_JOB)
        for peer, why in sorted(found.slow().items()) if peer != me
    ]  # fmt: skip


def _older_members(node: Node, job: LocalJob) -> Iterator[Finding]:
    """The members that cannot read the job. That is a problem while training lacks them: members
    choose whether they train an added job, so only the first job expects all."""
    lacking = ("waiting",) if job.id else ("waiting", "training")
    is_problem = job.local.progress.state in lacking and unapproved_members(job) is None
    for peer, why in too_old(node, job).items():
        name = job.local.name_of(peer)
        found, remedy = f"{name} does not train: {why}", UPGRADE.format(name)
        yield Finding("versions", "problem" if is_problem else "note", found, remedy)


def _silent_members(node: Node, job: LocalJob) -> Iterator[Finding]:
    for peer, why in perhaps_too_old(node, job).items():
        name = job.local.name_of(peer)
        found = f"{name} has not told its version; if that is {EARLIER_RELEASES}, {why}"
        yield Finding("versions", "note", found, f"ask its owner: gossipd --version at {name}")


def _not_shared(job: LocalJob) -> Iterator[Finding]:
    """The figures that `share.metrics` allows, and that the neighbours still do not get."""
    for reason in job.local.progress.not_shared.values():
        found, _, remedy = reason.partition("; ")
        yield Finding("sharing", "note", found, remedy)


def _preparations(job: LocalJob) -> Iterator[Finding]:
    """The neighbours that prepare their data by another version. A peer without a trained model
    takes theirs."""
    local, mine = job.local, job.local.train_state()
    for peer, version in local.view.prepare_otherwise(mine).items() if mine.trained else ():
        found, remedy = difference(local.name_of(peer), version, mine.preparation)
        yield Finding("data", "problem", found, remedy)


def reach(node: Node) -> Finding:
    """How others reach this peer."""
    overlay = node.overlay
    me = overlay.members.me
    if node.config.overlay.outbound_only and not overlay.links:
        return Finding("reach", "note", "this peer is outbound only, and has reached no member")
    if len(overlay.members.live()) == 1:
        return Finding(
            "reach", "note", f"nobody else is there to dial {', '.join(me.own_addresses)}"
        )
    if overlay.is_hidden is None:
        return Finding("reach", "note", "the other members have not tried to dial this peer yet")
    if not overlay.is_hidden:
        return Finding("reach", "ok", "other members can dial this peer")
    names = [
        record.name for relay in me.relays if (record := overlay.members.get(relay)) is not None
    ]
    if names:
        found = f"other members cannot dial this peer; they reach it through {' and '.join(names)}"
        return Finding("reach", "ok", found)
    return Finding(
        "reach",
        "problem",
        "other members cannot dial this peer, and no member passes on connections to it",
        f"let others reach one member: forward its port, or start it elsewhere; {SEE_REACH}",
    )


def _members(node: Node) -> Finding:
    overlay = node.overlay
    if not overlay.network_id:
        return Finding(
            "members",
            "problem",
            "this peer has not joined its network yet",
            "see: gossipctl status",
        )
    others = len(overlay.members.live()) - 1
    missing = len(overlay.graph.wanted - overlay.links.keys())
    if not others:
        return Finding(
            "members", "note", "this peer is alone", "invite others (gossipctl invite), or wait"
        )
    if missing:
        found = f"{others} other members; links to {missing} of them are missing"
        hint = "" if overlay.links else "behind a proxy, set HTTPS_PROXY at every start; "
        return Finding("members", "problem", found, f"wait a minute; {hint}{SEE_REACH}")
    return Finding("members", "ok", f"{others} other members, {len(overlay.links)} links")


def _router(node: Node) -> Finding:
    router, port = node.router, split_address(node.overlay.address)[1]
    if not port:
        return Finding("router", "ok", "is not asked (overlay.outbound_only)")
    if router.addresses:
        assert router.mapping is not None
        found = f"forwards {router.addresses[0]} to this peer ({router.mapping.protocol})"
        return Finding("router", "ok", found)
    if not node.overlay.is_hidden:
        return Finding("router", "ok", "not needed for the present members")
    reason = router.problem or "was not asked yet"
    if node.config.overlay.advertise:
        reason = "is not asked, because overlay.advertise is set"
    elif not node.config.overlay.map_port:
        reason = "is not asked (overlay.map_port)"
    remedy = f"not necessary; links are faster if it forwards TCP port {port} to this machine"
    return Finding("router", "note", f"forwards no port: {reason}", remedy)


def _port(node: Node) -> Finding:
    host, port = split_address(node.overlay.address)
    if not port:
        return Finding("port", "ok", "none: this peer is outbound only")
    if is_loopback(host):
        remedy = "gossipctl invite --remote lets peers on other machines reach it"
        return Finding("port", "note", f"only this machine can reach TCP port {port}", remedy)
    return Finding("port", "ok", f"TCP {port}; a firewall of this machine must let it in")


def _slow_starts(node: Node) -> Iterator[Finding]:
    """Whether links to distant peers lose their speed in the pause between two rounds."""
    links = node.overlay.links.values()
    cold = sum(cold_round_trip_s(link.socket.stream) >= FAR_S for link in links)
    if not cold:
        return
    why = "the system refuses BBR" if node.config.overlay.bbr else "overlay.bbr is false"
    found = f"TCP starts slowly in every round on {cold} of {len(links)} links: {why}"
    remedy = (
        f"sudo sysctl -w {RESTART_SETTING}=0, and keep that in /etc/sysctl.d; in a container:"
        f" docker run --sysctl {RESTART_SETTING}=0"
    )
    yield Finding("speed", "note", found, remedy)


def certificate(node: Node) -> Finding:
    """How long this peer's certificate is valid."""
    assert node.signer is not None
    left_s = node.signer.certified.expires_at - time.time()
    days = f"valid for {left_s / 86400:.0f} days"
    if left_s > CERTIFICATE_S:
        return Finding("certificate", "ok", days)
    if left_s > 0:
        remedy = "it is renewed as soon as an issuer is online: ask the founder to start gossipd"
        return Finding("certificate", "problem", days, remedy)
    return Finding("certificate", "problem", "expired", NEW_TICKET)


def _clock(node: Node) -> Finding:
    state = look_at_clock(node)
    if state.problem:
        found, _, remedy = state.problem.partition(": ")
        return Finding("clock", "problem", found, remedy)
    known = state.ahead_s is not None
    return Finding(
        "clock", "ok", "as that of the neighbours" if known else "nobody to compare with"
    )


def _disk(node: Node) -> Finding:
    free = shutil.disk_usage(node.config.data_dir).free
    found = f"{free / 1e9:.1f} GB free for {node.config.data_dir}"
    if free >= FREE_BYTES:
        return Finding("disk", "ok", found)
    remedy = "checkpoints need space: free some (gossipctl model list, model delete)"
    return Finding("disk", "problem", found, remedy)


def _stored(node: Node) -> Iterator[Finding]:
    """What is kept beside the database until the owner deletes it."""
    data_dir = node.config.data_dir
    if files := damaged_files(data_dir):
        lost = node.store.get(LOST).split()
        state: State = "problem" if set(lost) - set(METRICS) else "note"
        remedy = f"{SEE_OPERATIONS}; then delete the damaged file: rm {shlex.join(map(str, files))}"
        yield Finding("database", state, f"was damaged; {missing(lost)}", remedy)
    for copy in kept_copies(data_dir):
        size = f"{copy.size_bytes() / 1e6:.1f} MB"
        found = f"{size} are kept for another version of gossipd (data version {copy.version})"
        remedy = f"{SEE_OPERATIONS}; to delete them: rm -r {shlex.quote(str(copy.folder))}"
        yield Finding("kept data", "note", found, remedy)


@functools.cache
def _packages() -> tuple[Finding, ...]:
    """torch, and the release that torchvision needs."""
    try:
        torch, vision = metadata.version("torch"), metadata.version("torchvision")
        needs = " ".join(metadata.requires("torchvision") or ())
    except metadata.PackageNotFoundError:
        return ()
    wanted = re.search(r"\btorch *\(?==([\w.]+)", needs)
    found = f"torch {torch}, torchvision {vision}"
    if wanted is None or wanted[1] == torch.partition("+")[0]:
        return (Finding("packages", "ok", found),)
    remedy = f"install them together: pip install torch=={wanted[1]} torchvision=={vision}"
    return (Finding("packages", "problem", f"{found} do not fit", remedy),)
