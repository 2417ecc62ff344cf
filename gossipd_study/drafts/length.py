"""How long a drafted job trains: many passes over a small table, and fewer over a very long one."""

from __future__ import annotations

import math
from dataclasses import replace

from gossipd_study.drafts.exchange import Exchange
from learner.job.round_length import MAX_STEPS, USUAL_BATCH, round_length
from learner.job.settings import Data, Training

# One rule for all tables, found on real ones of 150 to 75,000 rows
# (docs/measurements/built-in-jobs.md).
PASSES = 30  # epochs
# The most rows that a site goes through in a round. More cost time, and hardly improve the model.
MAX_ROWS_PER_ROUND = MAX_STEPS * USUAL_BATCH


def length_lines(rows: int, own_rows: int, owners: int, exchange: Exchange) -> str:
    """Write the lines of [training] that say how long the model is trained.

    `rows` counts the rows of all owners together, or is 0 if unknown. Then `own_rows`, the
    size of the table at hand, is used in its place, and the job's steps and batch size are only
    lower bounds: the peers compute the real ones when they meet.

    `exchange` sets the rounds and their minimum of steps."""
    owners = max(1, owners)
    training_rows = max(1, round((rows or own_rows) * (1 - Data().holdout)))
    training = Training(passes=PASSES, rounds=exchange.rounds, local_steps=exchange.local_steps)
    # Only an exchange with one partner per round changes the default: to more, shorter rounds.
    has_short_rounds = exchange.rounds != Training().rounds

    affordable_passes = math.ceil(training.rounds * MAX_ROWS_PER_ROUND * owners / training_rows)
    is_long_table = affordable_passes < PASSES
    if is_long_table:
        # Large batches are cheaper for each row. Round the size down, because all members read
        # the job, and could work out the number of rows from the exact size.
        batch_size = round_length(training, training_rows, owners).batch
        batch_size -= batch_size % USUAL_BATCH
        training = replace(training, passes=affordable_passes, batch_size=batch_size)

    lines = [
        f"passes = {training.passes}  # over all owners' rows: with more rows, a round has more"
        " steps"
    ]
    if has_short_rounds:
        lines.append(f"rounds = {training.rounds}  # many short ones, because each has one partner")
    if rows:
        length = round_length(training, training_rows, owners)
        lines += [
            f"rows = {training_rows}  # that all owners train on; the rest of {rows} is held out",
            f"local_steps = {length.steps}  # of a round; private jobs ignore passes",
            f"batch_size = {length.batch}  # rows of a step",
        ]
    else:
        if has_short_rounds:
            lines.append(f"local_steps = {training.local_steps}  # at least")
        if is_long_table:
            lines.append(f"batch_size = {training.batch_size}  # at least")
    return "\n".join(lines) + "\n"
