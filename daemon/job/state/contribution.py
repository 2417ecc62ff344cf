"""Counts what this peer has contributed to the model of its current run: rounds, records and time.
`posting.record_keeper` turns this `Tally` into the signed statement that reports and exports show
(`record.statements`).

Rules kept here:
- a round counts once, also if it is repeated alone or after a crash;
- a round is *unmixed* until it has exchanged messages with a partner. An exchange goes both ways,
  so this peer takes a partner's message as the sign that its own was used;
- steps and inherited parts that no other member has got are forgotten when another model replaces
  this peer's;
- the numbers of records are those of the last round with steps, so data that change after the end
  change nothing;
- a run that an earlier release began here has the gap OLDER.
"""

from __future__ import annotations

import hashlib
import hmac
import secrets
import time
from collections.abc import Callable

import msgspec

from daemon.job.record.statements import (
    IMPORTED,
    MANY,
    MAX_SIGNED_SITES,
    OLDER,
    Part,
    Record,
    Signed,
)
from daemon.storage.job_store import JobStore

FORMAT = 1
# Of a statement's inherited parts: 64 take about 11,000, and the whole must fit into a notice.
MAX_INHERITED_BYTES = 20_000
DATA_KEY = "record key"  # in the store: the secret of this site's data digests


class Tally(msgspec.Struct, kw_only=True):
    """This peer's running count for one run. Most fields are as in `Statement`, with exact
    numbers."""

    format: int = FORMAT
    rounds: int = 0
    last_round: int = 0  # the last round with steps
    unmixed_rounds: int = 0  # among `rounds`
    open_rounds: int = 0  # the newest of these, which the next exchange still mixes
    earlier_unmixed_rounds: int = 0  # in the runs that this one continues
    seconds: float = 0.0
    began_at: float = 0.0
    ended_at: float = 0.0
    records: int = 0
    held_out: int = 0
    data_digest: str = ""
    loaded_digest: str = ""  # of the data that a learner has loaded last
    epsilon: float | None = None
    continues: str = ""
    inherited: tuple[Part, ...] = ()
    gaps: tuple[str, ...] = ()
    is_shared: bool = False
    has_received: bool = False  # other members' models are mixed into this peer's
    is_taken: bool = False  # their models have replaced this peer's since its last step
    is_left_out: bool = False  # and none of this peer's steps had reached those models
    is_replaced: bool = False  # the owner has imported another model after the end
    model_sha256: str = ""


class Kept(msgspec.Struct, kw_only=True):
    """A run's record as it is stored: the statements by member, for the model with this hash."""

    format: int = FORMAT
    model_sha256: str = ""
    signed: dict[str, Signed] = {}

    def record(self, run: str) -> Record:
        """Return the record, with its statements in the same order at every site."""
        return Record(
            run, self.model_sha256, tuple(signed for _, signed in sorted(self.signed.items()))
        )


def tally_key(run: str) -> str:
    """Where the store has a run's Tally."""
    return f"record tally {run}"


def kept_key(run: str) -> str:
    """Where the store has a run's Kept."""
    return f"record statements {run}"


def events_key(run: str) -> str:
    """Where the store has what `daemon.results.run_record` notes of a run."""
    return f"record {run}"


def read_tally(store: JobStore, run: str) -> Tally | None:
    """Read a run's tally. Returns None if no learner of this release has loaded the run."""
    text = store.get(tally_key(run))
    return msgspec.json.decode(text, type=Tally) if text else None


def read_kept(store: JobStore, run: str) -> Kept:
    """Read a run's stored statements. The result is empty if there are none."""
    return msgspec.json.decode(store.get(kept_key(run), "{}"), type=Kept)


def data_digest(store: JobStore, fingerprint: str) -> str:
    """Return a keyed hash that identifies this site's records, and reveals nothing about them; ''
    without a fingerprint. Raises StoreFailed."""
    if not fingerprint:
        return ""
    if not (key := store.get(DATA_KEY)):
        store.put({DATA_KEY: (key := secrets.token_hex(32))})
    return hmac.new(bytes.fromhex(key), fingerprint.encode(), hashlib.sha256).hexdigest()


class Contribution:
    """Follows the training of one job. `daemon.job.posting.record_keeper` stores and publishes the
    result."""

    def __init__(self, store: JobStore, sees_older: Callable[[], bool]) -> None:
        """`sees_older`: whether a neighbour trains the run with a release without statements."""
        self._store = store
        self._sees_older = sees_older
        self.run = ""
        self.tally: Tally | None = None  # None until a learner has loaded the run
        self._held_out = 0

    def begin_run(self, run: str) -> None:
        """Another run is the current one, or the daemon has started."""
        if run != self.run:
            self.run = run
            self.tally = read_tally(self._store, run)

    def on_loaded(self, *, is_trained: bool, continues: str, held_out: int, digest: str) -> None:
        """A learner is ready, with a model that `is_trained`: in this run, or in the one that it
        `continues`."""
        if self.tally is None:
            self.tally = Tally(gaps=(OLDER,) if is_trained and not continues else ())
        self._held_out = held_out
        self.tally.loaded_digest = digest
        if not continues:
            return
        earlier = read_tally(self._store, continues)
        record = read_kept(self._store, continues).record(continues)
        is_imported = earlier is not None and earlier.is_replaced
        parts = [] if is_imported else record.parts
        kept = parts[:MAX_SIGNED_SITES]
        while len(msgspec.json.encode(kept)) > MAX_INHERITED_BYTES:
            kept.pop()
        self.tally.continues = continues
        self.tally.inherited = tuple(kept)
        if earlier is not None:
            unmixed_rounds = earlier.unmixed_rounds + earlier.earlier_unmixed_rounds
            self.tally.earlier_unmixed_rounds = unmixed_rounds
        new_gaps = []
        if earlier is None:
            new_gaps.append(OLDER)
        if is_imported:
            new_gaps.append(IMPORTED)
        if kept != parts:
            new_gaps.append(MANY)
        self.add_gaps(*record.gaps, *new_gaps)

    def add_gaps(self, *gaps: str) -> None:
        """The model has parts that no statement names."""
        if self.tally is not None and not self.tally.model_sha256:
            self.tally.gaps = tuple(sorted({*self.tally.gaps, *gaps}))[:8]

    def on_planned(self, epsilon: float | None) -> None:
        """See `Statement.epsilon`."""
        if self.tally is not None and not self.tally.model_sha256:
            self.tally.epsilon = epsilon

    def on_steps(self, number: int, records: int, *, span: int = 1) -> None:
        """This peer has taken steps on so many records, in `span` rounds up to `number`."""
        if (tally := self.tally) is None:
            return
        tally.records = records
        tally.held_out = self._held_out
        tally.data_digest = tally.loaded_digest
        tally.model_sha256 = ""
        tally.is_taken = False
        tally.is_left_out = False
        tally.is_replaced = False
        tally.ended_at = time.time()
        tally.began_at = tally.began_at or tally.ended_at
        if number > tally.last_round:
            tally.open_rounds = min(span, number - tally.last_round)
            tally.rounds += tally.open_rounds
            tally.unmixed_rounds += tally.open_rounds
            tally.last_round = number

    def on_round(self, seconds: float, *, has_mixed: bool) -> None:
        """A round or the merge has ended."""
        if (tally := self.tally) is None:
            return
        if has_mixed:
            tally.unmixed_rounds -= tally.open_rounds
            tally.open_rounds = 0
            self._on_received(tally)
        if tally.rounds and not tally.model_sha256:
            tally.seconds = tally.seconds + seconds
            tally.ended_at = time.time()
            tally.began_at = min(tally.began_at, tally.ended_at - tally.seconds)

    def on_replaced(self) -> None:
        """Other members' models have replaced this peer's."""
        if (tally := self.tally) is None:
            return
        if not tally.is_shared:
            # Steps under an earlier release may have been shared.
            gaps = (OLDER,) if OLDER in tally.gaps else ()
            tally = Tally(
                gaps=gaps,
                model_sha256=tally.model_sha256,
                loaded_digest=tally.loaded_digest,
                epsilon=tally.epsilon,
            )
            self.tally = tally
        tally.is_taken = True
        tally.is_replaced = False
        self._on_received(tally)

    def _on_received(self, tally: Tally) -> None:
        tally.has_received = True
        if OLDER not in tally.gaps and self._sees_older():
            self.add_gaps(OLDER)

    def on_imported(self) -> None:
        """The owner has replaced the model by that of a file."""
        if self.tally is not None:
            self.tally.is_replaced = bool(self.tally.model_sha256)
            self.add_gaps(IMPORTED)

    def on_end(self, model_sha256: str) -> None:
        """The run has ended here with this model."""
        if self.tally is not None and not self.tally.is_replaced:
            self.tally.model_sha256 = model_sha256
