"""The control API's method for the record of a run, from which a report is made."""

from __future__ import annotations

import json
from dataclasses import asdict
from typing import Any

from daemon.control.declaring import method
from daemon.control.errors import Code, RpcError
from daemon.job.local_job import LocalJob
from daemon.job.privacy.ancestors import ancestors
from daemon.job.privacy.leak_meter import RESULT
from daemon.job.privacy.ledger import uncounted
from daemon.job.state.spent import declared
from daemon.job.training.failed_epsilon import failed_runs, notice
from daemon.results.contributions import contributions
from daemon.results.earlier_runs import earlier_runs
from daemon.results.run_record import read_record
from daemon.results.stored_runs import StoredRuns
from daemon.storage.sent import TICKET
from daemon.study.comparisons import whole_result


@method("job.record", read_only=True)
async def show(job: LocalJob, /, run: str = "") -> dict[str, Any]:
    """Who trained the current run, or another one, with which versions, and what happened.

    - `contributions`: the sites whose records are in the model, as they have signed it
      (docs/studies.md)
    - `members`: other members that were seen, by id, with their rough number of `records` and why
      they were `left_out`; `records`: the exact number on which this peer has trained
    - `versions`: of gossipd, its protocol, and what computes; several after an upgrade
    - `sites`, `total`: as in model.sites
    - `comparison`: what `gossipctl compare` has found last, unless the data have changed since
    - `events`: equal ones once, with their `count`, the first (`at`) and the last time
    - `earlier_runs`: each with its `sites`, the `records` of its answer (null without one), and the
      settings that have `changed` since (null if its job is not stored)
    - `best`: the round and the figures of the best model on this peer's held-out data
    - `sent`: what other peers were given, by peer and kind
    - `meter`, `taken`, `declared`, `uncounted` and `failed_epsilon`: as in privacy.show, of this
      run; `taken_before`, `declared_before` and `uncounted` also have the runs that it continues

    What an earlier version of gossipd did not record is missing."""
    store = job.local.store
    run = run or job.local.progress.run
    if not run:
        raise RpcError(Code.UNKNOWN_RUN, "there is no job yet, so there is nothing to report")
    if run != job.local.progress.run:
        await StoredRuns(job).check(run)
    await job.local.sent.write()

    runs_before = await earlier_runs(job, run)

    def read() -> dict[str, Any]:
        meter, earlier = json.loads(store.get(RESULT, "{}")), ancestors(store, run)
        return {
            **read_record(store, run),
            "run": run,
            "earlier_runs": runs_before,
            "failed_epsilon": notice(
                sorted({run, *earlier} & {*failed_runs(store, job.config.data_dir)})
            ),
            "comparison": whole_result(store, run),
            "sent": [asdict(entry) for entry in store.sent_in_run(run)],
            "meter": meter if meter.get("run") == run else None,
            "taken": [asdict(steps) for steps in store.private_steps() if steps.run == run],
            "declared": declared(store).get(run, 0.0),
            "uncounted": sorted(
                {cause for one in (run, *earlier) for cause in uncounted(store, one)}
            ),
            "taken_before": [asdict(one) for one in store.private_steps() if one.run in earlier],
            "declared_before": sum(declared(store).get(one, 0.0) for one in earlier),
        }

    answer = await store.in_thread(read)
    answer["contributions"] = found = contributions(job, await job.record.of_run(run))
    if found["own"]["rounds"]:
        answer["records"] = found["own"]["records"]
    me = job.local.overlay.members.me
    names = {peer: member["name"] for peer, member in answer["members"].items()}
    for event in answer["events"]:
        del event["mark"]
    for entry in answer["sent"]:
        peer = entry["peer"]
        is_ticket = peer.startswith(TICKET)
        entry["name"] = peer if is_ticket else names.get(peer) or job.local.name_of(peer)
    return {**answer, "peer": me.peer_id, "name": me.name}
