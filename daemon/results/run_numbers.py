"""Finds a run's id from what a client calls the run: its number or name in `job.runs`, or its id.

While the job has a table of runs, a number is a row of that table. Otherwise it is the version of
the job, with which each id begins.
"""

from __future__ import annotations

from daemon.control.errors import Code, RpcError
from daemon.job.local_job import LocalJob
from daemon.job.posting.posted_job import is_run_name
from daemon.job.training.checkpoint_folders import checkpoint_dir
from daemon.results.script_runs import has_table, numbered_runs

AMBIGUOUS = "{word!r} fits {count} runs; give the number or the id of one from gossipctl job runs"


async def run_id(job: LocalJob, word: str) -> str:
    """Return the id of the run that `word` names. A word that names none is returned as it is.

    Raises RpcError (unknown_run) if it names several.
    """
    if not word or is_run_name(word):
        return word
    ids = await job.local.store.in_thread(_ids_named, job, word)
    if len(ids) > 1:
        raise RpcError(Code.UNKNOWN_RUN, AMBIGUOUS.format(word=word, count=len(ids)))
    return ids[0] if ids else word


def _ids_named(job: LocalJob, word: str) -> list[str]:
    if job.posted is not None and has_table(job):
        runs = numbered_runs(job.local.run_table, job.posted)
        return [version for number, name, version in runs if word in (str(number), name)]
    stored = {path.name for path in checkpoint_dir(job.config.data_dir, "").glob("*")}
    return [run for run in {job.run, *stored} if is_run_name(run) and run.startswith(f"{word}-")]
