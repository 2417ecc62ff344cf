"""The control API's methods that show what this peer reveals, and correct its spent privacy budget.

The daemon counts the private training steps, and computes the spent ε from them. *Declared* ε is
what the owner says was spent besides these steps, for example between a backup and its restore.
"""

from __future__ import annotations

import json
import math
import time
from dataclasses import asdict
from typing import Annotated, cast

from daemon.advice import secure_sums
from daemon.control.declaring import Audit, method
from daemon.control.errors import Code, job_invalid, refused
from daemon.job.local_job import LocalJob
from daemon.job.privacy.leak_meter import RESULT
from daemon.job.privacy.ledger import SCRIPT, uncounted
from daemon.job.state.spent import DECLARED, declared
from daemon.job.training.failed_epsilon import failed_runs, notice
from daemon.node import Node
from daemon.results.stored_runs import StoredRuns
from daemon.storage.sent import HOUR_S, TICKET
from daemon.storage.stale_state import EPSILON_UNKNOWN
from gossipd.api.privacy import (
    DeclaredEpsilon,
    JobPrivacy,
    OwnerPrivacy,
    PrivacyReset,
    PrivacyStatus,
    SentInHour,
    SentList,
)

MAX_ENTRIES = 10_000
DAY_S = 86_400


@method("privacy.show", read_only=True)
async def show(job: LocalJob, /) -> PrivacyStatus:
    """What neighbours can learn about this peer's records, and the limits to it."""
    posted = job.posted
    store = job.local.store
    # RESULT has the leak meter's last result: how well a membership inference attack on this peer's
    # model works. EPSILON_UNKNOWN is set from a restore of a backup until the owner's `confirm`.
    meter, restored = await store.in_thread(
        lambda: [store.get(key) for key in (RESULT, EPSILON_UNKNOWN)]
    )
    by_run = await store.in_thread(declared, store)
    settings = None if posted is None else posted.job
    # What has entered the run's model without being covered by ε, such as an imported model.
    uncounted_causes = [] if posted is None else await store.in_thread(uncounted, store, posted.run)
    return {
        "meter": json.loads(meter) if meter else None,
        "run": None if posted is None else posted.run,
        "job": None if settings is None else cast("JobPrivacy", asdict(settings.privacy)),
        "sums": secure_sums.described(job),
        "owner": cast("OwnerPrivacy", asdict(job.config.privacy)),
        "taken": [steps.to_json() for steps in await store.in_thread(store.private_steps)],
        "declared": sum(by_run.values()),
        "declared_by_run": by_run,
        "restored": bool(restored),
        # Whether only the owner's script knows how private the run is. This is no declared ε.
        "declared_by_script": SCRIPT in uncounted_causes,
        "uncounted": uncounted_causes,
        # A warning about runs of earlier releases whose ε did not hold.
        "failed_epsilon": notice(await store.in_thread(failed_runs, store, job.config.data_dir)),
        "samples": job.local.progress.data.samples,
        "batch_size": None if settings is None else settings.training.batch_size,
        "steps": None if settings is None else settings.training.local_steps,
        "rounds": None if settings is None else settings.training.rounds,
    }


@method("privacy.sent", read_only=True)
async def sent(
    node: Node,
    /,
    days: Annotated[float, "how many days to look back"] = 30.0,
    limit: Annotated[int, "at most so many entries, up to 10,000"] = 1000,
) -> SentList:
    """What other peers were given in the last `days`, by hour, oldest first."""
    store = node.store
    bounded = max(0, min(limit, MAX_ENTRIES))
    now = time.time()
    # The entries are stored by the hour, so `since` counts hours from the Unix epoch.
    days_back = min(max(days, 0.0), now / DAY_S)
    since = int((now - days_back * DAY_S) // HOUR_S)
    # Some entries may still be only in memory.
    await node.catalogue.sent.write()
    entries = await store.in_thread(store.sent, since, bounded)
    members = node.overlay.members
    sites = node.catalogue.first.local.sites
    rows: list[SentInHour] = []
    job_name_by_run = {job.run: job.name for job in node.catalogue.jobs() if job.posted}
    for job in node.catalogue.jobs():
        job_name_by_run |= {
            saved.run: saved.job.name for saved in await StoredRuns(job).all() if saved.job
        }
    for entry in entries:
        member_entry = members.get(entry.peer)
        # An invited person who was shown the job before joining is listed by the invitation ticket.
        ticket_label = entry.peer if entry.peer.startswith(TICKET) else ""
        # Prefer the name of the site that the peer has or once had.
        name = sites.ever_of(entry.peer) or (
            ticket_label if member_entry is None else sites.name_in(member_entry)
        )
        rows.append({**entry.to_json(name), "job": job_name_by_run.get(entry.run, "")})
    return {"sent": rows}


@method(
    "privacy.confirm",
    errors=[Code.JOB_INVALID, Code.NETWORK_REFUSED],
    audit=Audit(shows=("epsilon",)),
)
async def confirm(
    node: Node,
    job: LocalJob,
    /,
    epsilon: Annotated[float, "the ε spent since the backup, 0 or more"],
) -> DeclaredEpsilon:
    """Say what was spent besides the counted steps, as ε, after a restore from a backup."""
    if not 0 <= epsilon < math.inf:
        message = f"epsilon must be 0 or more, not {epsilon}"
        raise job_invalid(message)
    store = node.store
    overlay = node.overlay
    posted = job.posted
    if not overlay.links and len(overlay.members.live()) > 1:
        message = (
            "this peer has no connection yet, so it may not know the network's newest job, to"
            " which this belongs; try again when gossipctl status shows links"
        )
        raise refused(message)
    run = "" if posted is None else posted.run
    by_run = await store.in_thread(declared, store)
    by_run[run] = by_run.get(run, 0.0) + epsilon
    # The declared ε is added to the current run, but any approved run may have spent it. An entry,
    # even of 0, marks such a run.
    if epsilon:
        for known_job in node.catalogue.jobs():
            if known_job.board.approval.run:
                by_run.setdefault(known_job.board.approval.run, 0.0)
    await store.in_thread(store.put, {DECLARED: json.dumps(by_run), EPSILON_UNKNOWN: ""})
    for known_job in node.catalogue.jobs():
        # Each job computes again how many private steps the remaining budget allows.
        known_job.reschedule()
    node.report("privacy.confirmed", {"epsilon": epsilon, "run": run})
    return {"declared": sum(by_run.values())}


@method("privacy.reset", errors=[Code.NETWORK_REFUSED])
async def reset(node: Node, /) -> PrivacyReset:
    """Count from 0 again. Only right if this peer has new data with other records."""
    store = node.store
    if any(job.local.progress.learner_pid is not None for job in node.catalogue.jobs()):
        message = (
            "the learner still has the old data; first gossipctl train stop, then replace the"
            " data, reset, and gossipctl train start"
        )
        raise refused(message)
    # `failed_runs` uses the counted steps to find the runs whose ε did not hold, and stores their
    # names. Call it before the steps are forgotten, so that the warning about these runs stays.
    await store.in_thread(failed_runs, store, node.config.data_dir)
    await store.in_thread(store.forget_private_steps, {DECLARED: "{}", EPSILON_UNKNOWN: ""})
    node.report("privacy.reset", {})
    return {"taken": []}
