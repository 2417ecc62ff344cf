"""Counts how much this peer has contributed to the current run's model: rounds, records and time.

The count is a `Tally`. `daemon.job.posting.provenance_keeper` stores it, and turns it into this
peer's statement. If the run continues an earlier run's model, the sites' contributions to that
model are its *inherited parts*. A *gap* is a reason why contributors may be missing: an earlier
release has trained the model (OLDER), it was IMPORTED, or it has too MANY sites.

Rules kept here:
- a round counts once, even if it is repeated without partners or after a crash. But the steps of a
  try without partners stay in the model, so such tries have a count of their own;
- a round is *unmixed* until this peer has exchanged models with a partner. An exchange goes both
  ways, so a partner's message is taken as the sign that this peer's message was used too, unless
  the exchange says that it was not;
- when another model replaces this peer's model, the steps and inherited parts that no other member
  has received are forgotten;
- the numbers of training records come from the last round with steps, so data that change after the
  run's end do not change the tally.
"""

from __future__ import annotations

import hashlib
import hmac
import secrets
import time

import msgspec

from daemon.job.provenance.statements import (
    IMPORTED,
    MANY,
    MAX_SIGNED_SITES,
    OLDER,
    Contributor,
    Provenance,
    Signed,
)
from daemon.job.state.mixed_rounds import MixedRounds
from daemon.storage.job_store import JobStore

FORMAT = 1
# The maximum JSON size of a statement's inherited parts. 64 parts take about 11,000 bytes, and the
# whole statement must fit into one message.
MAX_INHERITED_BYTES = 20_000
MAX_GAPS = 8  # the limit of `Statement.gaps`
DATA_KEY = "record key"  # in the store: the secret of this site's data digests


class Tally(msgspec.Struct, kw_only=True):
    """This peer's count for one run. Unlike in the published `Statement`, no number is rounded."""

    format: int = FORMAT
    rounds: int = 0  # in which this peer took steps
    last_round: int = 0  # the last round with steps
    # A turn's rounds are first added to `unmixed_rounds`, and are *open*. If the turn's exchange
    # has a partner, they are subtracted again. The next turn closes them: if round 5 has no partner
    # and round 6 has one, then round 5 stays unmixed.
    unmixed_rounds: int = 0
    open_rounds: int = 0
    repeated_rounds: int = 0  # trained alone, and then begun again; they are not in `rounds`
    earlier_unmixed_rounds: int = 0  # the unmixed rounds of the runs that this run continues
    mixed_rounds: MixedRounds = {}  # by partner: the rounds mixed with it; only for scripts
    # The total duration of the rounds, and the Unix times at which training began and ended.
    seconds: float = 0.0
    began_at: float = 0.0
    ended_at: float = 0.0
    # The numbers of training and held-out records, and a keyed hash of the data (`data_digest`).
    records: int = 0
    held_out: int = 0
    data_digest: str = ""
    loaded_digest: str = ""  # of the data loaded last; the next steps make it `data_digest`
    # The ε of differential privacy; None without it.
    epsilon: float | None = None
    # The run whose model this run continues, or ''.
    continues: str = ""
    inherited: tuple[Contributor, ...] = ()
    gaps: tuple[str, ...] = ()
    is_shared: bool = False  # another member has received this peer's trained model
    has_received: bool = False  # other members' models are mixed into this peer's
    is_taken: bool = False  # their models have replaced this peer's since its last step
    is_left_out: bool = False  # `is_taken`, and none of this peer's steps had reached those models
    is_replaced: bool = False  # the owner has imported another model after the end
    # The hash of the final model; '' until the run has ended here.
    model_sha256: str = ""

    @property
    def has_final_model(self) -> bool:
        """Whether the run has ended at this peer."""
        return bool(self.model_sha256)


class Kept(msgspec.Struct, kw_only=True):
    """The stored form of a run's `Provenance`: the final model's hash, and each member's signed
    statement by peer id.
    """

    format: int = FORMAT
    model_sha256: str = ""
    signed: dict[str, Signed] = {}

    def provenance(self, run: str) -> Provenance:
        """Return the provenance, with its statements in the same order at every site."""
        return Provenance(
            run, self.model_sha256, tuple(signed for _, signed in sorted(self.signed.items()))
        )


def tally_key(run: str) -> str:
    return f"record tally {run}"


def kept_key(run: str) -> str:
    return f"record statements {run}"


def events_key(run: str) -> str:
    """Return the store's key for the events of a run (`daemon.results.run_history`)."""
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
        key = secrets.token_hex(32)
        store.put({DATA_KEY: key})
    return hmac.new(bytes.fromhex(key), fingerprint.encode(), hashlib.sha256).hexdigest()


class Contribution:
    """Updates the tally as one job trains."""

    def __init__(self, store: JobStore) -> None:
        self._store = store
        self.run = ""
        self.tally: Tally | None = None  # None until a learner has loaded the run
        self._held_out = 0  # the held-out records of the loaded data; `on_steps` enters them

    def begin_run(self, run: str) -> None:
        """Load the stored tally of `run`, unless it is the current run already."""
        if run != self.run:
            self.run = run
            self.tally = read_tally(self._store, run)

    def on_loaded(
        self, *, is_trained: bool, round: int, continues: str, held_out: int, digest: str
    ) -> None:
        """Start or update the tally after a learner has loaded its model and data.

        - `is_trained`: whether the model has been trained, in this run or in an earlier run.
        - `round`: the rounds of this run that the model has completed.
        - `continues`: the earlier run whose model was loaded, or ''.
        - `held_out`: the number of held-out records.
        - `digest`: the `data_digest` of the loaded data.
        """
        if self.tally is None:
            # If this run's model is trained and yet has no tally, an older release has trained it.
            self.tally = Tally(gaps=(OLDER,) if is_trained and not continues else ())
        self._held_out = held_out
        self.tally.loaded_digest = digest
        if continues:
            self._inherit(self.tally, continues)
            if not round:  # this run counts its rounds from 1 again
                self.tally.mixed_rounds = {}

    def _inherit(self, tally: Tally, continues: str) -> None:
        """Enter the parts of the earlier run `continues` into the tally."""
        earlier = read_tally(self._store, continues)
        provenance = read_kept(self._store, continues).provenance(continues)
        is_imported = earlier is not None and earlier.is_replaced
        parts = [] if is_imported else provenance.parts
        inherited_parts = parts[:MAX_SIGNED_SITES]
        while len(msgspec.json.encode(inherited_parts)) > MAX_INHERITED_BYTES:
            inherited_parts.pop()
        tally.continues = continues
        tally.inherited = tuple(inherited_parts)
        if earlier is not None:
            unmixed_rounds = earlier.unmixed_rounds + earlier.earlier_unmixed_rounds
            tally.earlier_unmixed_rounds = unmixed_rounds
            tally.mixed_rounds = earlier.mixed_rounds
        new_gaps = []
        if earlier is None:
            new_gaps.append(OLDER)
        if is_imported:
            new_gaps.append(IMPORTED)
        if inherited_parts != parts:
            new_gaps.append(MANY)
        self.add_gaps(*provenance.gaps, *new_gaps)

    def add_gaps(self, *gaps: str) -> None:
        """Note reasons why the model has contributions that no statement names."""
        if self.tally is not None and not self.tally.has_final_model:
            self.tally.gaps = tuple(sorted({*self.tally.gaps, *gaps}))[:MAX_GAPS]

    def on_noise_scheduled(self, epsilon: float | None) -> None:
        """Note the ε that the statement reports, unless the run has ended."""
        if self.tally is not None and not self.tally.has_final_model:
            self.tally.epsilon = epsilon

    def on_steps(
        self, number: int, records: int, *, span: int = 1, is_repeat: bool = False
    ) -> None:
        """Count a turn on `records` records, whose `span` rounds end with round `number`.
        `is_repeat` is true if the turn before it had no partner, and has not advanced the run."""
        if (tally := self.tally) is None:
            return
        tally.records = records
        tally.held_out = self._held_out
        tally.data_digest = tally.loaded_digest
        # New steps change the model. So it is no longer final, a copy of the others' models, or the
        # imported model.
        tally.model_sha256 = ""
        tally.is_taken = False
        tally.is_left_out = False
        tally.is_replaced = False
        tally.ended_at = time.time()
        tally.began_at = tally.began_at or tally.ended_at
        if is_repeat:  # this turn takes the place of that one
            tally.repeated_rounds += tally.open_rounds or span
            tally.rounds -= tally.open_rounds
            tally.unmixed_rounds -= tally.open_rounds
            tally.last_round -= tally.open_rounds
            tally.open_rounds = 0
        if number > tally.last_round:
            tally.open_rounds = min(span, number - tally.last_round)
            tally.rounds += tally.open_rounds
            tally.unmixed_rounds += tally.open_rounds
            tally.last_round = number

    def on_round(self, seconds: float, *, has_mixed: bool, sits_out: bool = False) -> None:
        """Count the duration of a round, or of the merge. `has_mixed` is true if a
        partner's model was averaged in, and `sits_out` if this peer's change was not counted.
        """
        if (tally := self.tally) is None:
            return
        if has_mixed:
            tally.has_received = True
        if has_mixed and not sits_out:
            tally.unmixed_rounds -= tally.open_rounds
            tally.open_rounds = 0
        if tally.rounds and not tally.has_final_model:
            tally.seconds = tally.seconds + seconds
            tally.ended_at = time.time()
            # `on_steps` has set the start only after the first steps. Move it back, so that the
            # time from start to end is at least the sum of the rounds' durations.
            tally.began_at = min(tally.began_at, tally.ended_at - tally.seconds)

    def on_replaced(self) -> None:
        """Note that other members' models have replaced this peer's model. This sets `is_taken`;
        `is_replaced` is only about imports.
        """
        if (tally := self.tally) is None:
            return
        # No other member has this peer's training, so it is lost.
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
        tally.open_rounds = 0  # their steps are lost, so no later exchange mixes them
        tally.is_taken = True
        tally.is_replaced = False
        tally.has_received = True

    def on_imported(self) -> None:
        """Note that the owner has imported a model. Before the run's end, that is a gap. After it,
        the tally still describes the run's own model, and only gets `is_replaced`.
        """
        if self.tally is not None:
            self.tally.is_replaced = self.tally.has_final_model
            self.add_gaps(IMPORTED)

    def on_end(self, model_sha256: str) -> None:
        """Note the hash of the model with which the run has ended here."""
        if self.tally is not None and not self.tally.is_replaced:
            self.tally.model_sha256 = model_sha256
