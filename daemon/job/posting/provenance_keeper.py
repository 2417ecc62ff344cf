"""Keeps a run's provenance: signs this peer's statement, and collects those of the others.

Reports and signed exports name the sites behind a model. There is no server that knows them, so
each site sends its statement to all members as a notice. Here, every member that trains counts as a
site. This peer's statement is made from its `Tally` (`daemon.job.state.contribution`). A statement
also has *inherited* parts, which are the sites' contributions to an earlier run that this run
continues, and *gaps*, which are reasons why contributors may be missing.

A site may be gone before the end, while its training stays in the model. So it signs a statement
before it first shares its trained model, again whenever its rounds have doubled or it stops, and a
*final* one when the run ends. Only a final statement has a `model_sha256`, and lists the members
that contributed to that model.

Rules kept here:
- once this peer has received any model, the training of every site that has shared one may be in
  it. So the provenance accepts all such sites until this peer's model is final. That includes
  blocked and revoked members, whose training arrives through other members;
- after that the provenance is frozen. It still updates the statements of its sites until they are
  final, and adds sites that end with the same model;
- a peer may end with a model that it has *adopted*: copied from others in place of its own
  (`Tally.is_taken`). It then adopts their list of contributors too, and drops all other sites;
- each run's provenance is stored, and outlives the notices.
"""

from __future__ import annotations

from contextlib import suppress

import msgspec
import trio

from daemon.job.life import State
from daemon.job.posting.board import JobBoard
from daemon.job.posting.notices import Notices
from daemon.job.posting.posted_job import PostedJob
from daemon.job.provenance.statements import (
    MANY,
    MAX_SIGNED_SITES,
    OLDER,
    Provenance,
    Signed,
    Statement,
    makers,
)
from daemon.job.state.contribution import Kept, Tally, kept_key, read_kept, tally_key
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.messages import Notice
from daemon.job.state.topics import STATEMENT
from daemon.storage.rounds import WRITE_S
from daemon.storage.store import StoreFailed
from daemon.version import VERSION
from learner.job import sizes
from overlay.identity.ids import short

LAST_STATEMENTS_S = 5.0  # how long `of_run` waits for the other sites' final statements


class ProvenanceKeeper:
    """Signs this peer's statements about a job's current run, and collects those of the others."""

    def __init__(self, local: LocalPeer, notices: Notices, board: JobBoard) -> None:
        self._local = local
        self._notices = notices
        self._board = board
        self._posted: PostedJob | None = None  # the job of the run that `_kept` belongs to
        self._kept = Kept()  # the provenance in its stored form; `signed` has the statements by id
        self._stored: dict[str, str] = {}  # the entries last written to the store
        self._adopted_contributors = frozenset[str]()  # empty unless the final model was adopted
        self._last_inputs: object = None  # lets `update` skip the notices if nothing has changed

    # Following the run.

    def on_posted(self) -> None:
        """Finish the previous run's provenance, and switch to the board's current job.

        Call this before the notices of the previous run are forgotten.
        """
        self.update(at_once=True)
        self._posted = self._board.posted
        self._stored = {}
        self._last_inputs = None
        if self._posted is not None:
            self._kept = read_kept(self._local.store, self._posted.run)
            self._local.contribution.begin_run(self._posted.run)

    def on_model_leaves(self) -> None:
        """Send a statement just before another member first gets this peer's trained model."""
        tally = self._local.contribution.tally
        # `is_replaced`: the owner has imported another model since the run ended.
        if tally is None or tally.is_shared or tally.is_replaced:
            return
        has_contribution = tally.rounds or tally.inherited or tally.gaps
        if has_contribution:
            tally.is_shared = True
            self.update(at_once=True)

    async def keep(self) -> None:
        """Keep the provenance up to date, until cancelled."""
        try:
            while True:
                self.update()
                if self._local.progress.state is State.TRAINING:
                    # Rounds do not wake this task, so poll. After a crash, the tally lacks the
                    # rounds of at most WRITE_S seconds.
                    with trio.move_on_after(WRITE_S):
                        await self._until_not_training()
                else:
                    await self._local.news()
        finally:
            self.update()

    async def _until_not_training(self) -> None:
        while self._local.progress.state is State.TRAINING:
            await self._local.news()

    def update(self, *, at_once: bool = False) -> None:
        """Collect the others' statements, renew this peer's if that is due, and store them.

        With `at_once`, this peer's statement is renewed even if its rounds have not doubled."""
        local = self._local
        # This is not part of the provenance, but needs a regular call: an empty `put` makes the
        # table of runs retry the writes that have failed on a full disk.
        local.run_table.put({})
        posted = self._posted
        tally = local.contribution.tally
        if posted is None or tally is None:
            return
        # The provenance is full, and the peers that train, with this one, do not all fit into it.
        if (
            len(self._kept.signed) >= MAX_SIGNED_SITES
            and local.trainers.count_others() >= MAX_SIGNED_SITES
        ):
            local.contribution.add_gaps(MANY)

        versions = (self._notices.version(STATEMENT.name), local.overlay.members.version)
        inputs = (versions, tally.has_received, tally.is_taken, tally.model_sha256)
        if inputs != self._last_inputs:
            self._last_inputs = inputs
            self._collect_statements(tally)
        # Outside of training, statements change seldom, so publish each change at once.
        is_training = local.progress.state is State.TRAINING
        self._renew_own_statement(tally, posted, at_once=at_once or not is_training)
        self._store_changed({tally_key(posted.run): tally, kept_key(posted.run): self._kept})

    def _store_changed(self, values: dict[str, Tally | Kept]) -> None:
        """Write the values that have changed to the store. This blocks for about 1 ms."""
        changed = {}
        for key, value in values.items():
            text = msgspec.json.encode(value).decode()
            if text != self._stored.get(key):
                changed[key] = text
        if changed:
            with suppress(StoreFailed):  # the store reports it, and the next update tries again
                self._local.store.put(changed)
                self._stored |= changed

    # Reading the provenance.

    def current(self) -> Provenance:
        """Return the provenance of the current run."""
        self.update()
        return self._kept.provenance(self._current_run)

    async def of_run(self, run: str) -> Provenance:
        """Return the provenance of any run.

        Right after the run's end, this waits briefly for the final statements of the other
        sites."""
        # The tally is None until the learner has loaded the run. Until then, this peer has no
        # provenance of its own.
        if self._local.contribution.tally is None and run == self._current_run:
            return self.of_others()
        provenance = self.current()
        with trio.move_on_after(LAST_STATEMENTS_S):
            while provenance.run == run and self._awaits_final_statements(provenance):
                await self._local.news()
                provenance = self.current()
        if provenance.run == run:
            return provenance
        return read_kept(self._local.store, run).provenance(run)

    def of_others(self) -> Provenance:
        """Build a provenance from the others' statements, for a peer without the run's model."""
        received = self._received_statements()
        statements = [statement for _, statement in received]
        # If sites ended with different models, any fixed choice among them will do.
        final_hash = max((statement.model_sha256 for statement in statements), default="")
        contributors = makers(statements, final_hash)  # short ids; none until a site has ended
        included = []
        for signed, _ in received:
            if not contributors or short(signed.peer) in contributors:
                included.append(signed)
        return Provenance(self._current_run, final_hash, tuple(included))

    @property
    def _current_run(self) -> str:
        return self._posted.run if self._posted else ""

    def _awaits_final_statements(self, provenance: Provenance) -> bool:
        """Whether the run has ended here, and a site that still trains has no final statement."""
        if not provenance.model_sha256:
            return False
        for signed in provenance.signed:
            is_live = self._local.overlay.members.is_live(signed.peer)
            takes_part = is_live and signed.peer not in self._local.members.left_out
            if takes_part and not signed.read().is_final:
                return True
        return False

    # The other members' statements.

    def _received_statements(self) -> list[tuple[Signed, Statement]]:
        """Return the other members' valid statements about the current run, signed and decoded."""
        if self._posted is None:
            return []
        starts_fresh = self._posted.job.training.start == "fresh"
        received = []
        for notice in self._notices.of_all(STATEMENT.name, self._posted.run):
            if notice.peer == self._local.overlay.my_id:
                continue
            signed = _as_signed(notice)
            try:
                statement = signed.read()
            except msgspec.DecodeError:
                continue
            if starts_fresh and statement.inherited:
                continue  # a fresh model cannot inherit sites from an earlier run
            received.append((signed, statement))
        return received

    def _collect_statements(self, tally: Tally) -> None:
        provenance = self._kept
        # The provenance is frozen once it has the final model's hash. The first call with a final
        # model stores that hash only below, and so still accepts new sites.
        is_frozen = tally.has_final_model and tally.model_sha256 == provenance.model_sha256
        provenance.model_sha256 = tally.model_sha256
        self._adopted_contributors = self._find_adopted_contributors(tally)
        tally.is_left_out = self._is_missing_from_adopted_model(self._local.overlay.my_id)

        for signed, statement in self._received_statements():
            if self._accepts(signed.peer, statement, tally, is_frozen=is_frozen):
                provenance.signed[signed.peer] = signed

        for peer in list(provenance.signed):
            # A member with a new key goes on counting, so its new statement includes the old one.
            revocation = self._local.overlay.members.revocations.get(peer)
            has_new_key = revocation is not None and revocation.successor in provenance.signed
            if has_new_key or self._is_missing_from_adopted_model(peer):
                del provenance.signed[peer]

    def _accepts(self, peer: str, statement: Statement, tally: Tally, *, is_frozen: bool) -> bool:
        """Whether another member's statement belongs in the provenance."""
        if statement.is_empty:
            return False
        provenance = self._kept
        has_same_model = statement.is_final and statement.model_sha256 == provenance.model_sha256
        previous = provenance.signed.get(peer)
        if previous is not None:
            # The site is in the provenance already, so its statement is updated. But if that is
            # final and the provenance is frozen, the new one must have this peer's final model.
            return not is_frozen or has_same_model or not previous.read().is_final
        if len(provenance.signed) >= MAX_SIGNED_SITES:
            return False
        may_be_mixed_in = not is_frozen and tally.has_received and statement.is_shared
        return has_same_model or may_be_mixed_in or peer in self._adopted_contributors

    def _find_adopted_contributors(self, tally: Tally) -> frozenset[str]:
        """Return the contributors to this peer's final model, if it adopted that from others.

        The set is empty until a final statement lists them. It has each contributor's short id and,
        where known, its full id and its id after a change of key."""
        if not (tally.is_taken and tally.has_final_model):
            return frozenset()
        my_id = self._local.overlay.my_id
        # Search the received statements, and the stored ones, whose notices may be gone.
        others = self._received_statements()
        for signed in self._kept.signed.values():
            if signed.peer != my_id:
                others.append((signed, signed.read()))
        short_ids = makers((statement for _, statement in others), tally.model_sha256)

        # Callers look contributors up by their full ids.
        contributors = set(short_ids)
        known_peers = [my_id] + [signed.peer for signed, _ in others]
        for peer in known_peers:
            if short(peer) in short_ids:
                contributors.add(peer)
                contributors.add(self._local.overlay.members.revocations.successor(peer))
        return frozenset(contributors)

    def _is_missing_from_adopted_model(self, peer: str) -> bool:
        return bool(self._adopted_contributors) and peer not in self._adopted_contributors

    # This peer's statement.

    def _renew_own_statement(self, tally: Tally, posted: PostedJob, *, at_once: bool) -> None:
        """Sign this peer's statement if it has changed enough, and send it if others need it."""
        my_id = self._local.overlay.my_id
        statement = self._build_statement(tally, posted)
        # This peer has contributed nothing to its model, so it does not belong in the provenance.
        if statement.is_empty or tally.is_left_out:
            self._kept.signed.pop(my_id, None)
            return
        previous = self._kept.signed.get(my_id)
        if previous is None:
            is_due = not self._has_signed_with_old_key(statement)
        else:
            is_due = _is_renewal_due(previous.read(), statement, at_once=at_once)
        if not is_due:
            return

        text = STATEMENT.text_of(statement)
        notice = self._notices.signed(STATEMENT.name, text, run=posted.run)
        self._kept.signed[my_id] = _as_signed(notice)
        # Send the statement only if it can matter to others: they have got this peer's model, or
        # the run has ended. A first statement is not sent if the others have no room for it.
        has_sent_before = self._notices.own(STATEMENT.name) is not None
        has_room = has_sent_before or len(self._received_statements()) < MAX_SIGNED_SITES
        if has_room and (statement.is_shared or statement.is_final):
            self._notices.send(notice, at_once=True)

    def _has_signed_with_old_key(self, statement: Statement) -> bool:
        """Whether the provenance has this peer's final statement already, under an earlier id."""
        if not statement.is_final:
            return False
        for signed in self._kept.signed.values():
            earlier = signed.read()
            if (
                earlier.model_sha256 == statement.model_sha256
                and earlier.data_digest == statement.data_digest
                and earlier.began_at == statement.began_at
                and earlier.name == statement.name
            ):
                return True
        return False

    def _build_statement(self, tally: Tally, posted: PostedJob) -> Statement:
        job = posted.job
        me = self._local.overlay.members.me

        # The job decides whether the number of training records is exact, rounded to a power of two
        # (`sizes.about`), or withheld.
        # A training script that does not report its number has the placeholder 1.
        is_count_known = tally.records > (1 if job.trains_script else 0)
        records = None
        is_exact = False
        if is_count_known and not job.privacy.active:
            is_exact = sizes.are_recorded_exactly(job)
            records = tally.records if is_exact else sizes.about(tally.records)

        # With an adopted model, the statement becomes final only once the contributors are known.
        # The gap OLDER means that an earlier release has trained the model. Such a release never
        # lists contributors, so waiting would be in vain.
        awaits_contributors = (
            tally.is_taken and not self._adopted_contributors and OLDER not in tally.gaps
        )
        final_hash = "" if awaits_contributors else tally.model_sha256
        contributors = {*self._kept.signed, me.peer_id} if final_hash else set()

        return Statement(
            name=self._local.sites.name_in(me),
            gossipd=VERSION,
            job_sha256=posted.sha256,
            model_sha256=final_hash,
            is_shared=tally.is_shared,
            records=records,
            held_out=tally.held_out if is_exact and not job.trains_script else None,
            is_exact=is_exact,
            data_digest=tally.data_digest,
            rounds=tally.rounds,
            seconds=round(tally.seconds, 3),
            began_at=round(max(0.0, tally.began_at), 3),
            ended_at=round(tally.ended_at, 3),
            epsilon=tally.epsilon,
            delta=job.privacy.delta if job.privacy.active else 0.0,
            continues=tally.continues,
            inherited=tally.inherited,
            gaps=tally.gaps,
            members=tuple(sorted(short(peer) for peer in contributors)),
        )


def _is_renewal_due(previous: Statement, current: Statement, *, at_once: bool) -> bool:
    if current == previous:
        return False
    # A final statement is renewed only for another model, or when the model is first shared.
    if current.is_final:
        return (
            current.model_sha256 != previous.model_sha256 or current.is_shared != previous.is_shared
        )
    # Renewing after 1, 2, 4, 8, ... rounds needs few notices, and the published number is never
    # less than half of the true number.
    have_rounds_doubled = previous.rounds > 0 and current.rounds >= 2 * previous.rounds
    return at_once or have_rounds_doubled or current.gaps != previous.gaps


def _as_signed(notice: Notice) -> Signed:
    proof = notice.proof
    return Signed(notice.peer, notice.text, proof.at, proof.chain, proof.signature)
