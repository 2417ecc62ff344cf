"""Makes sure that a finished run's checkpoint has its final model, before an export or evaluation.

After a full disk or a damaged file, the newest readable checkpoint may be an earlier checkpoint. So
its weights are compared with the hash in the run's stored `Outcome` (`daemon.job.state.run_table`).
The hash covers the weights that peers exchange. If it differs, the model is fetched from another
peer that trained the run, or the request is refused. Runs without such a hash, and imported models,
are not checked.
"""

from __future__ import annotations

import trio

from daemon.control.errors import Code, RpcError
from daemon.job.local_job import LocalJob
from daemon.job.processes.programs import ask
from daemon.job.state.run_table import Outcome
from daemon.job.training.checkpoint_folders import checkpoint_dir
from gossipd.messages import Message
from learner.metadata.checkpoint_metadata import checkpoint_files
from learner.metadata.final_weights import has_final_weights
from learner.programs import ProgramFailed
from learner.questions import RepairCheckpoint

NOT_SAVED = (
    "the final model of run {run} is not in {folder}: the disk was full at its end, or the file is"
    " damaged. {remedy}"
)
OF_CURRENT_RUN = (
    "Export it at a partner. Or start this daemon again while a partner's runs, and it takes the"
    " model from there. Without one, the script trains the lost rounds anew"
)
OF_EARLIER_RUN = (
    "It could not be fetched; that needs this daemon and a partner's to run. Export it at a"
    " partner, or train it anew with gossipd run --fresh"
)


async def is_final(job: LocalJob, run: str) -> bool:
    """Whether a run's checkpoint has its final model. True if there is nothing to compare."""
    outcome = job.local.run_table.final_outcome_of(run)
    folder = checkpoint_dir(job.config.data_dir, run)
    # A checkpoint that was saved and is gone was deleted by the user. That needs no repair.
    if outcome is None or (outcome.is_saved and not checkpoint_files(folder)):
        return True
    return await trio.to_thread.run_sync(
        has_final_weights, folder, outcome.shared_sha256, outcome.shared_ranges
    )


async def make_final(job: LocalJob, run: str) -> None:
    """Repair a run's checkpoint if it lacks the final model. Raises RpcError (unknown_run)."""
    async with job.checkpoint_reader:
        if await is_final(job, run):
            return
        outcome = job.local.run_table.final_outcome_of(run)
        # Do not repair the current run. Its learner writes to the same folder, and catches up by
        # itself.
        if outcome is not None and run != job.run and await _repair(job, run, outcome):
            return
    raise RpcError(Code.UNKNOWN_RUN, why_not_final(job, run))


def why_not_final(job: LocalJob, run: str) -> str:
    """Return the message that says that a run's final model is missing, and what to do."""
    remedy = OF_CURRENT_RUN if run == job.run else OF_EARLIER_RUN
    return NOT_SAVED.format(run=run, folder=checkpoint_dir(job.config.data_dir, run), remedy=remedy)


async def _repair(job: LocalJob, run: str, outcome: Outcome) -> bool:
    """Fetch the final model from a partner, and save it in the run's checkpoint. Returns whether
    that was possible. Raises RpcError.
    """
    folder = checkpoint_dir(job.config.data_dir, run)
    # The received model has only values; the tensors' names must come from a checkpoint.
    if not checkpoint_files(folder):
        return False
    try:
        async with job.missed_runs.fetched_final(run, outcome) as received:
            if received is None:
                return False
            question = RepairCheckpoint(
                str(folder), str(received), outcome.round, list(outcome.shared_ranges)
            )
            is_whole = await ask(question, nice=job.config.learner.nice)
    except (ProgramFailed, OSError) as error:
        message = Message.of(error).prefixed(f"the final model of run {run} cannot be stored: ")
        raise RpcError(Code.UNKNOWN_RUN, message) from None
    # A model with personal layers is not whole, because no partner could give these.
    job.local.run_table.change_outcome(run, is_saved=is_whole)
    return True
