"""Finds a run's id among this peer's runs, from what a client calls it (`gossipd.run_words`)."""

from __future__ import annotations

from daemon.control.errors import Code, RpcError
from daemon.job.local_job import LocalJob
from daemon.job.training.checkpoint_folders import checkpoint_dir
from daemon.results.script_runs import has_table, numbered_runs
from gossipd.run_words import AMBIGUOUS, KnownRun, ids_named, is_id


async def run_id(job: LocalJob, word: str) -> str:
    """Return the id of the run that `word` names. A word that names none is returned as it is.

    Raises RpcError (unknown_run) if it names several.
    """
    if not word or is_id(word):
        return word
    ids = await job.local.store.in_thread(_stored_ids_named, job, word)
    if len(ids) > 1:
        problem = AMBIGUOUS.format(word=word, count=len(ids))
        raise RpcError(Code.UNKNOWN_RUN, f"{problem} from gossipctl job runs")
    return ids[0] if ids else word


def _stored_ids_named(job: LocalJob, word: str) -> list[str]:
    if job.posted is not None and has_table(job):
        rows = numbered_runs(job.local.run_table, job.posted)
        runs = [KnownRun(version, number, name) for number, name, version in rows]
        return ids_named(word, runs, has_table=True)
    stored = {path.name for path in checkpoint_dir(job.config.data_dir, "").glob("*")}
    return ids_named(word, map(KnownRun, filter(is_id, {job.run, *stored})), has_table=False)
