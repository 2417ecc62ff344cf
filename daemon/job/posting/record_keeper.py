"""Tells all members this peer's statement about the current run, and keeps theirs as its record.

Theory of operation. A site may be gone before the end, and its steps stay in the model. So it signs
a statement before its trained model first leaves, again whenever its rounds have doubled or it
stops, and a last one with the hash of its final model. Statements travel as notices.

Rules kept here:
- until this peer's model is final, its record takes every site that has shared a model, if this
  peer has received any. That includes blocked and revoked members, whose steps arrive by others;
- after that the record is frozen. It only takes the last statement of a site that it has, and sites
  that end with the same model;
- a peer that ends with a model that it has taken from others takes their record too. Steps that a
  group took apart from them are not in it, although they were shared;
- records are stored by run, and outlive the notices.
"""

from __future__ import annotations

from contextlib import suppress

import msgspec
import trio

from daemon.job.posting.board import JobBoard, PostedJob
from daemon.job.posting.notices import Notices
from daemon.job.record.statements import (
    MANY,
    MOST_SITES,
    OLDER,
    Record,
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

LAST_STATEMENTS_S = 5.0  # how long a reader waits for sites that are about to end


class RecordKeeper:
    """The record of one job's current run."""

    def __init__(self, local: LocalPeer, notices: Notices, board: JobBoard) -> None:
        self._local, self._notices, self._board = local, notices, board
        self._posted: PostedJob | None = None
        self._kept = Kept()
        self._stored: dict[str, str] = {}  # what the store has of this run
        self._makers = frozenset[str]()  # see `_makers_of_taken`
        self._seen: object = None  # the state in which the notices were last looked at

    def on_posted(self) -> None:
        """The current job has changed. Call it while the notices of the run before are known."""
        self.update(at_once=True)
        self._posted, self._stored, self._seen = self._board.posted, {}, None
        if self._posted is not None:
            self._kept = read_kept(self._local.store, self._posted.run)
            self._local.contribution.begin_run(self._posted.run)

    def on_model_leaves(self) -> None:
        """Another member is about to get this peer's model, or values of it."""
        tally = self._local.contribution.tally
        if tally is None or tally.is_shared or tally.is_replaced:
            return
        if tally.rounds or tally.inherited or tally.gaps:
            tally.is_shared = True
            self.update(at_once=True)

    async def keep(self) -> None:
        """Follow the training and the notices, until cancelled."""
        try:
            while True:
                self.update()
                if self._local.progress.state == "training":
                    # Rounds are no news. The last WRITE_S of them are lost in a crash.
                    with trio.move_on_after(WRITE_S):
                        await self._until_not_training()
                else:
                    await self._local.news()
        finally:
            self.update()

    async def _until_not_training(self) -> None:
        while self._local.progress.state == "training":
            await self._local.news()

    def current(self) -> Record:
        """The record of the current run."""
        self.update()
        return self._kept.record(self._posted.run if self._posted else "")

    async def of_run(self, run: str) -> Record:
        """The record of any run. Right after the end, it waits a moment for the last statements of
        the other sites."""
        if self._local.contribution.tally is None and (told := self.of_others()).run == run:
            return told
        with trio.move_on_after(LAST_STATEMENTS_S):
            while (record := self.current()).run == run and self._awaits_statements(record):
                await self._local.news()
        return record if record.run == run else read_kept(self._local.store, run).record(run)

    def _awaits_statements(self, record: Record) -> bool:
        local = self._local
        return bool(record.model_sha256) and any(
            not one.read().model_sha256
            and local.overlay.members.is_live(one.peer)
            and one.peer not in local.left_out
            for one in record.signed
        )

    def of_others(self) -> Record:
        """The record as the other members tell it, for a peer that has no model of the run."""
        told = self._told()
        final = max((said.model_sha256 for _, said in told), default="")
        listed = makers((said for _, said in told), final)
        signed = tuple(one for one, _ in told if not listed or short(one.peer) in listed)
        return Record(self._posted.run if self._posted else "", final, signed)

    def update(self, *, at_once: bool = False) -> None:
        """Bring the record, the store and this peer's notice up to date. `at_once`: also with the
        rounds since the last statement."""
        local, posted, tally = self._local, self._posted, self._local.contribution.tally
        if posted is None or tally is None:
            return
        if len(self._kept.signed) >= MOST_SITES and local.others() >= MOST_SITES:
            local.contribution.add_gaps(MANY)
        is_open = not tally.model_sha256 or tally.model_sha256 != self._kept.model_sha256
        state = self._notices.version, tally.has_received, tally.is_taken, tally.model_sha256
        if state != self._seen:
            self._seen, self._kept.model_sha256 = state, tally.model_sha256
            self._makers = self._makers_of_taken(tally)
            tally.is_left_out = bool(self._makers) and local.overlay.my_id not in self._makers
            self._take_others(takes_shared=is_open and tally.has_received, is_open=is_open)
        self._state_own(tally, posted, at_once=at_once or local.progress.state != "training")
        self._store({tally_key(posted.run): tally, kept_key(posted.run): self._kept})

    def _store(self, values: dict[str, Tally | Kept]) -> None:
        """Write what has changed. This blocks for about 1 ms."""
        texts = {key: msgspec.json.encode(value).decode() for key, value in values.items()}
        if changed := {key: text for key, text in texts.items() if text != self._stored.get(key)}:
            with suppress(StoreFailed):  # the store reports it, and the next update tries again
                self._local.store.put(changed)
                self._stored |= changed

    def _told(self) -> list[tuple[Signed, Statement]]:
        """The other members' statements about the current run, without those that are not valid."""
        if (posted := self._posted) is None:
            return []
        is_fresh, found = posted.job.training.start == "fresh", []
        for notice in self._notices.of_all(STATEMENT, posted.run):
            with suppress(msgspec.DecodeError):
                said = (signed := _signed(notice)).read()
                if notice.peer != self._local.overlay.my_id and not (is_fresh and said.inherited):
                    found.append((signed, said))
        return found

    def _makers_of_taken(self, tally: Tally) -> frozenset[str]:
        """The members in the final model, with their ids of then and now, if this peer has taken it
        from others and one of them has told."""
        if not (tally.is_taken and tally.model_sha256):
            return frozenset()
        me, revocations = self._local.overlay.my_id, self._local.overlay.members.revocations
        others = [(one, one.read()) for one in self._kept.signed.values() if one.peer != me]
        others += self._told()
        listed = makers((said for _, said in others), tally.model_sha256)
        found = {peer for peer in (me, *(one.peer for one, _ in others)) if short(peer) in listed}
        return frozenset({*listed, *found, *map(revocations.successor, found)})

    def _take_others(self, *, takes_shared: bool, is_open: bool) -> None:
        kept, revocations = self._kept, self._local.overlay.members.revocations
        for signed, said in self._told():
            known = kept.signed.get(signed.peer)
            is_same = bool(said.model_sha256) and said.model_sha256 == kept.model_sha256
            if known is not None:
                is_taken = is_open or is_same or not known.read().model_sha256
            else:
                belongs = (
                    is_same or (takes_shared and said.is_shared) or signed.peer in self._makers
                )
                is_taken = belongs and len(kept.signed) < MOST_SITES
            if is_taken and not said.is_empty:
                kept.signed[signed.peer] = signed
        # A member with a new key goes on with its count, which is in the new statement.
        for peer in [*kept.signed]:
            has_new_key = (ended := revocations.get(peer)) and ended.successor in kept.signed
            if has_new_key or (self._makers and peer not in self._makers):
                del kept.signed[peer]

    def _state_own(self, tally: Tally, posted: PostedJob, *, at_once: bool) -> None:
        """Sign this peer's statement if it has changed enough, and tell it if others need it."""
        local, kept = self._local, self._kept
        me, said = local.overlay.my_id, self._statement(tally, posted)
        if said.is_empty or tally.is_left_out:
            kept.signed.pop(me, None)
            return
        if (known := kept.signed.get(me)) is not None:
            last = known.read()
            is_frozen = last.model_sha256 == said.model_sha256 != ""
            is_due = at_once or said.rounds >= 2 * last.rounds > 0 or said.gaps != last.gaps
            if said == last or (is_frozen and last.is_shared == said.is_shared):
                return
            if not (is_due or said.model_sha256):
                return
        elif self._has_signed_with_old_key(said):
            return
        text = msgspec.json.encode(said).decode()
        notice = self._notices.signed(STATEMENT, text, run=posted.run)
        kept.signed[me] = _signed(notice)
        has_room = self._notices.own(STATEMENT) is not None or len(self._told()) < MOST_SITES
        if (said.is_shared or said.model_sha256) and has_room:
            self._notices.send(notice, at_once=True)

    def _has_signed_with_old_key(self, said: Statement) -> bool:
        """Whether the frozen record has this peer already, under an earlier id."""
        return bool(said.model_sha256) and any(
            (last := one.read()).model_sha256 == said.model_sha256
            and (last.data_digest, last.began_at) == (said.data_digest, said.began_at)
            and last.name == said.name
            for one in self._kept.signed.values()
        )

    def _statement(self, tally: Tally, posted: PostedJob) -> Statement:
        """Of its records it tells what the job's approval says (`learner.job.sizes`)."""
        job = posted.job
        # 1 stands for a training script that does not say.
        tells = tally.records > job.trains_script and not job.privacy.active
        is_exact = tells and sizes.are_recorded_exactly(job)
        # Earlier releases never tell who is in their model.
        is_known = not tally.is_taken or self._makers or OLDER in tally.gaps
        final, me = tally.model_sha256 if is_known else "", self._local.overlay.members.me
        return Statement(
            name=self._local.sites.name_in(me),
            gossipd=VERSION,
            job_sha256=posted.sha256,
            model_sha256=final,
            is_shared=tally.is_shared,
            records=(tally.records if is_exact else sizes.about(tally.records)) if tells else None,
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
            members=tuple(sorted(map(short, {*self._kept.signed, me.peer_id}))) if final else (),
        )


def _signed(notice: Notice) -> Signed:
    proof = notice.proof
    return Signed(notice.peer, notice.text, proof.at, proof.chain, proof.signature)
