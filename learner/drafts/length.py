"""How long a drafted job trains: many passes over a small table, and fewer over a very long one."""

from __future__ import annotations

import math
from dataclasses import replace

from learner.drafts.exchange import Exchange
from learner.job.round_length import MOST_STEPS, USUAL_BATCH, round_length
from learner.job.settings import Data, Training

# One rule for all tables, found on real ones of 150 to 75,000 rows (docs/measurements.md).
PASSES = 30
# The rows that a site goes through in a round. More cost time, and hardly improve the model.
ENOUGH_ROWS = MOST_STEPS * USUAL_BATCH


def length_lines(rows: int, own_rows: int, owners: int, exchange: Exchange) -> str:
    """The lines of [training]. All `owners` together have so many `rows`; if that is 0, they have
    at least the `own_rows` of the job's author."""
    trained, owners = max(1, round((rows or own_rows) * (1 - Data().holdout))), max(1, owners)
    least = Training(passes=PASSES, rounds=exchange.rounds, local_steps=exchange.local_steps)
    is_usual = least == Training(passes=PASSES)
    if (passes := math.ceil(least.rounds * ENOUGH_ROWS * owners / trained)) < PASSES:
        # Large batches are cheaper for each row. Rounded, they do not tell the number of rows.
        batch = round_length(least, trained, owners).batch // USUAL_BATCH * USUAL_BATCH
        least = replace(least, passes=passes, batch_size=batch)
    lines = f"passes = {least.passes}"
    lines += "  # over all owners' rows: with more rows, a round has more steps\n"
    if not is_usual:
        lines += f"rounds = {least.rounds}  # many short ones, because each has one partner\n"
    if not rows:
        lines += f"local_steps = {least.local_steps}  # at least\n" * (not is_usual)
        return lines + f"batch_size = {least.batch_size}  # at least\n" * (passes < PASSES)
    length = round_length(least, trained, owners)
    return (
        f"{lines}rows = {trained}  # that all owners train on; the rest of {rows} is held out\n"
        f"local_steps = {length.steps}  # of a round; private jobs ignore passes\n"
        f"batch_size = {length.batch}  # rows of a step\n"
    )
