"""Prevents secure aggregation from putting the same update into two different sums.

If a round is trained again, its updates may be nearly the same as before. If one member is then in
only one of the two sums, the difference of the sums reveals that member's update.

There are two defences:
- `why_repeated` detects a round that draws so many records that its update hardly depends on the
  choice of batches. The daemon then accepts only the group of all members;
- `MaskedUpdates` remembers a *sketch* (a short summary) of each update that went into a sum. It
  stops what the first defence cannot detect: a script that sets its own seed or does not report its
  batches, and the same job submitted again with other members.
"""

from __future__ import annotations

import contextlib
import logging
import math
from collections.abc import Collection, Iterator
from pathlib import Path

import msgspec

from gossipd.system.files import write_whole
from learner.exchange.sums.masked_sum import SumFailed
from learner.job.sections.plan import MAX_FIXED_ROUNDS
from learner.job.secure_sums import MAX_DRAWN_FRACTION
from learner.job.settings import Job

logger = logging.getLogger("learner")

# Two updates count as the same if their distance is below this fraction of their norm. If each of 8
# members repeats its update that closely, the difference of the two sums still has a cosine of 0.97
# with the missing member's update.
NEAR = 0.1
# Replaces NEAR for a round that is known to draw only some of the records. Its update repeats only
# if it draws the same batches, and then differs only by rounding errors.
SAME_BATCHES = 0.01
FILE = "masked-updates.json"
# A run remembers its first KEPT updates, which a job that is submitted again would repeat, and its
# last KEPT, whose rounds may be trained again.
KEPT = 32
REPEATED = (
    "nearly the same update was in a sum of other members, and the two sums would reveal an update."
    " If this goes on, take fewer records in a round, or add noise with privacy.mechanism, or"
    " submit the job with --fresh and another seed"
)


def why_repeated(job: Job, *, records: int, drawn: int) -> str:
    """Explain why training a round again would repeat its update. Return '' if it would not.

    `records` is this peer's number of records. `drawn` is how many the round has drawn, or 0 if
    that is unknown, which also gives ''.
    """
    if job.privacy.active or drawn < MAX_DRAWN_FRACTION * records:
        return ""
    return (
        f"a round draws {drawn:,} of this site's {records:,} records without noise, so training"
        " anew would give about the same update"
    )


def longest_fresh_span(*, records: int, drawn_each_round: float) -> int:
    """Return the most rounds in a turn with which a plan does not make this peer's updates repeat.

    There is no such limit if a single round repeats already, or if `drawn_each_round` is unknown
    (0). Other members learn the limit. It is a power of two, so that it tells the number of records
    only as roughly as `learner.job.sizes.about` does.
    """
    limit = MAX_DRAWN_FRACTION * records
    if not 0 < drawn_each_round < limit:
        return MAX_FIXED_ROUNDS
    span = 1
    while 2 * span * drawn_each_round < limit:
        span *= 2
    return min(span, MAX_FIXED_ROUNDS)


def least_distance(job: Job, *, records: int, drawn: int) -> float:
    """Return the relative distance that an update must keep from earlier masked updates, or 0 if
    it cannot repeat. The arguments are those of `why_repeated`.
    """
    if job.privacy.active:  # the noise differs each time
        return 0.0
    if not drawn or why_repeated(job, records=records, drawn=drawn):
        return NEAR
    # The built-in trainer draws new, secret batches. A script may draw the same ones again.
    return SAME_BATCHES if job.trains_script else 0.0


class _Masked(msgspec.Struct, frozen=True):
    digest: str  # identifies the joint model from which the update began
    members: tuple[str, ...]
    sketch: tuple[float, ...]


class MaskedUpdates:
    """The sketches of this peer's masked updates, in this run and in the others. They are never
    sent.
    """

    def __init__(self, folder: Path) -> None:
        """`folder` has this run's checkpoints."""
        self._file = folder / FILE
        self._has_warned = False  # of a failed write
        self._own = list(_read(self._file))
        self._of_other_runs: list[_Masked] = []
        with contextlib.suppress(OSError):  # in the sandbox, other runs' folders cannot be read
            for file in folder.parent.glob(f"*/{FILE}"):
                if file != self._file:
                    self._of_other_runs += _read(file)

    def add(
        self, digest: str, members: Collection[str], sketch: tuple[float, ...], distance: float
    ) -> None:
        """Remember an update before it is sent. Raises SumFailed if an earlier update from the same
        joint model is within this relative `distance`, and was in a sum with other members.
        """
        new = _Masked(digest, tuple(sorted(members)), sketch)
        for old in (*self._of_other_runs, *self._own):
            is_other_sum = old.digest == digest and old.members != new.members
            if is_other_sum and _are_near(old.sketch, sketch, distance):
                raise SumFailed(REPEATED)
        self._own.append(new)
        del self._own[KEPT:-KEPT]
        try:
            self._write()
        except OSError as error:  # the owner learns of a full disk from the checkpoints
            if not self._has_warned:
                logger.warning("masked updates are remembered until a restart only: %s", error)
            self._has_warned = True

    def _write(self) -> None:
        self._file.parent.mkdir(parents=True, exist_ok=True)
        write_whole(self._file, msgspec.json.encode(self._own), private=True, sync="contents")


def _are_near(old: tuple[float, ...], new: tuple[float, ...], distance: float) -> bool:
    return len(old) == len(new) and math.dist(old, new) < distance * math.hypot(*new)


def _read(file: Path) -> Iterator[_Masked]:
    try:
        yield from msgspec.json.decode(file.read_bytes(), type=list[_Masked])
    except FileNotFoundError:
        return
    except (OSError, msgspec.DecodeError) as error:
        logger.warning("the list of masked updates in %s cannot be read: %s", file, error)
