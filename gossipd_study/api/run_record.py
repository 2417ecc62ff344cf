"""The control API's method for a run's history and provenance, from which a report is made."""

from __future__ import annotations

import json

from daemon.control.declaring import Audit, method
from daemon.control.errors import Code, RpcError
from daemon.job.local_job import LocalJob
from daemon.job.privacy.ancestors import ancestors
from daemon.job.privacy.leak_meter import RESULT
from daemon.job.privacy.ledger import uncounted
from daemon.job.state.spent import declared
from daemon.job.training.failed_epsilon import failed_runs, notice
from daemon.results.contributions import contributions
from daemon.results.run_history import read_history
from daemon.results.stored_runs import StoredRuns
from daemon.storage.sent import TICKET
from gossipd.api.parameters import RunName
from gossipd.api.record import RunRecord
from gossipd_study.api.earlier_runs import earlier_runs
from gossipd_study.site_figures.comparisons import whole_result


@method("job.record", read_only=True, errors=[Code.UNKNOWN_RUN], audit=Audit(has_results=bool))
async def show(job: LocalJob, /, run: RunName = "") -> RunRecord:
    """Who trained the current run, or another one, with which versions, and what happened."""
    store = job.local.store
    run = run or job.local.progress.run
    if not run:
        raise RpcError(Code.UNKNOWN_RUN, "there is no job yet, so there is nothing to report")
    if run != job.local.progress.run:
        await StoredRuns(job).check(run)
    await job.local.sent.write()

    runs_before = await earlier_runs(job, run)
    contributed = contributions(job, await job.provenance.of_run(run))
    me = job.local.overlay.members.me

    def read() -> RunRecord:
        meter = json.loads(store.get(RESULT, "{}"))
        earlier = ancestors(store, run)
        taken = store.private_steps()
        return {
            **read_history(store, run),
            "run": run,
            "earlier_runs": runs_before,
            "failed_epsilon": notice(
                sorted({run, *earlier} & {*failed_runs(store, job.config.data_dir)})
            ),
            "comparison": whole_result(store, run),
            "sent": [entry.to_json(name=entry.peer) for entry in store.sent_in_run(run)],
            "meter": meter if meter.get("run") == run else None,
            "taken": [steps.to_json() for steps in taken if steps.run == run],
            "declared": declared(store).get(run, 0.0),
            "uncounted": sorted(
                {
                    cause
                    for counted_run in (run, *earlier)
                    for cause in uncounted(store, counted_run)
                }
            ),
            "taken_before": [steps.to_json() for steps in taken if steps.run in earlier],
            "declared_before": sum(
                declared(store).get(earlier_run, 0.0) for earlier_run in earlier
            ),
            "contributions": contributed,
            "peer": me.peer_id,
            "name": me.name,
        }

    answer = await store.in_thread(read)
    if contributed["own"]["rounds"]:
        answer["records"] = contributed["own"]["records"]
    names = {peer: member["name"] for peer, member in answer["members"].items()}
    for entry in answer["sent"]:
        peer = entry["peer"]
        if not peer.startswith(TICKET):
            entry["name"] = names.get(peer) or job.local.name_of(peer)
    return answer
