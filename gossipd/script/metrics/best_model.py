"""The script's part in choosing one best model with the other owners (`attach(best=…)`).

The daemons choose (`daemon.job.best`). A *candidate* is a joint model that they keep as a file,
under a key that names its round. The script scores candidates, and gets the chosen one at the end.

Personal tensors never reach the daemon. So the script keeps a copy of them for each candidate, on
the CPU, and stores it with the run (`gossipd.script.personal.store`).
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from gossipd.script.model.unfreezing import TrainedModel
from gossipd.script.personal.store import PersonalStore
from gossipd.script.personal.tensors import Copies, PersonalTensors
from gossipd.script.protocol import Refused
from gossipd.script.terminal import say
from gossipd.script.transport.connection import Attachment

MAX_NAME_LENGTH = 60  # as for all metrics
RECORDS = "records"  # the key under which `evaluate` may return its number of records
LATER_PERSONAL = (
    "this script has started after round {}, and none has stored that round's personal tensors. So"
    " the best model comes with those of a later round"
)


@dataclass(frozen=True, slots=True)
class BestModel:
    """The model that the owners have chosen together.

    - `round`: the rounds that have trained it;
    - `metric`, `score`: the owners' mean by which it was chosen, weighted by their records;
    - `owners`: the names of the owners whose scores are in that mean.
    """

    round: int
    metric: str
    score: float
    owners: tuple[str, ...]


def signed_metric(best: object, *, evaluates: bool) -> str:
    """Return the argument `best` with a sign: "+" if higher is better, else "-". '' stays ''.
    Raises TypeError, ValueError."""
    if not isinstance(best, str):
        raise TypeError(f'best names a metric of evaluate, as in best="accuracy", not {best!r}')
    if not best:
        return ""
    from gossipd.tasks.directions import is_higher_better, why_unclear, without_sign

    name = without_sign(best)
    if not 0 < len(name) <= MAX_NAME_LENGTH or name == RECORDS:
        raise ValueError(f'best={best!r} names no metric; write, for example, best="accuracy"')
    if not evaluates:
        raise ValueError(
            f"best={best!r} needs `evaluate`, a function that returns that metric. A Trainer of"
            " Hugging Face or Lightning needs a validation set"
        )
    if question := why_unclear(best, "best="):
        raise ValueError(question)
    return f"+{name}" if is_higher_better(best) else f"-{name}"


class Candidates:
    """The personal tensors that belong to each candidate, and the chosen model."""

    def __init__(self, trained: TrainedModel) -> None:
        self.best: BestModel | None = None
        self._trained = trained
        self._tensors = PersonalTensors(trained.declared)
        self.store = PersonalStore(self._tensors, trained.ranks)
        self._personal: dict[str, Copies] = {}  # by the candidate's key
        self._first_round = math.inf  # of the first candidate that this script has trained
        self._best_key = ""
        self._best_vector: memoryview | None = None  # None in all processes but the first
        self._has_buffers = False

    def on_attached(self, attachment: Attachment) -> None:
        """Load what an earlier start of the script has stored with the run. Raises Refused."""
        try:
            self._personal |= self.store.on_attached(attachment.welcome.personal_folder)
        except Refused:
            if attachment.channel is not None:
                attachment.channel.close()
            raise

    def keep(self, key: str, kept: Sequence[str]) -> None:
        """Copy the personal tensors for a new candidate. Drop all other copies but the `kept`."""
        self._personal = {old: copies for old, copies in self._personal.items() if old in kept}
        self.store.keep_candidates(kept)
        self._add(key, self._tensors.copy())
        self._first_round = min(self._first_round, _round_of(key))

    @contextlib.contextmanager
    def showing_personal(self, key: str) -> Iterator[None]:
        """Load a candidate's personal tensors for this block. One without any gets the current
        ones. It keeps them unless it is older than this script, whose own may still be untrained.
        """
        current = self._tensors.copy()
        if _round_of(key) >= self._first_round and key not in self._personal:
            self._add(key, current)
        self._tensors.write(self._personal.get(key, current))
        try:
            yield
        finally:
            self._tensors.write(current)

    def take_best(
        self, best: BestModel, key: str, vector: memoryview | None, *, has_buffers: bool
    ) -> None:
        """Remember the chosen candidate for `load_best`."""
        self.best = best
        self._best_key = key
        self._best_vector = vector
        self._has_buffers = has_buffers

    def load_best(self) -> None:
        """Load the chosen candidate into the script's model. All processes call this."""
        assert self.best is not None
        self._trained.weights.replace(self._best_vector, buffers=self._has_buffers)
        if self._best_key in self._personal:
            self._tensors.write(self._personal[self._best_key])
        elif self._tensors.named():
            say(LATER_PERSONAL.format(self.best.round))

    def _add(self, key: str, copies: Copies) -> None:
        self._personal[key] = copies
        self.store.add_candidate(key, copies)


def _round_of(key: str) -> int:
    """A key is a round's number, which a word may follow."""
    return int(key.partition(" ")[0])
