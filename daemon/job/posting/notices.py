"""Publishes this peer's notices, and keeps and forwards those of the other members.

A notice is a short text, such as "ready" on the topic READY, and usually belongs to one run. An
empty text withdraws a notice.

A peer passes a new notice to its neighbours, and all notices to a new neighbour. It *offers* them
(`notice_transfer`), so that each arrives once. An offer takes three messages in place of one, so
the following notices are sent without an offer, as whole `Notice` messages:
- a peer's own notices, so that they arrive before its later messages;
- all notices in a network of at most MAX_FLOODED members;
- a new neighbour's own binding notices. If it no longer knows them, it learns that its disk was
  restored from a snapshot;
- new notices on an URGENT topic, in a network of at most MAX_PROGRAMS members.

`publish` and the methods `read…` take a `Topic`, work with decoded values, and leave malformed
notices out. The other methods take a topic's name, and work with signed notices. Four of them
return a selection of notices:

    method       runs   members                       withdrawn notices
    about        one    neither blocked nor revoked   left out
    newest       all    not revoked                   left out
    of_all       one    all                           included
    of_revoked   all    only revoked                  included

Rules kept here:
- only a member's newest notice on each topic counts;
- a notice that its member did not sign, or signed for another job, ends the link to its sender;
- a newer notice replaces one that waits to be forwarded, so a member cannot make other peers send
  more than one notice per topic every PASS_S seconds;
- a notice about a run is forgotten when a later run begins. `daemon.job.state.topics` says which
  notices survive a restart of the daemon.
"""

from __future__ import annotations

import logging
import math
import time
from collections import OrderedDict
from collections.abc import Iterable, Iterator
from typing import TypeVar

import trio

from daemon.job.posting.notice_signatures import NoticeSignatures
from daemon.job.posting.notice_table import Key, NoticeTable
from daemon.job.posting.notice_transfer import NoticeTransfer
from daemon.job.posting.own_notices import OwnNotices
from daemon.job.state.gate import is_for_all_members
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.messages import Notice, NoticeOffer, NoticePage, NoticeRequest
from daemon.job.state.topics import (
    FINAL,
    MERGE,
    ORDER,
    PACE,
    PROGRAM,
    RESULTS,
    Topic,
    topic_named,
)
from daemon.storage.store import StoreFailed
from overlay.identity.certificates import is_relay

log = logging.getLogger("gossipd.train")

T = TypeVar("T")

PASS_S = 0.5  # the pause between two forwarded notices of one member on one topic
# In a network of up to this many members, most members are each other's neighbours. Offers would
# save only a few kB for each notice.
MAX_FLOODED = 8
URGENT = (PACE.name, ORDER.name, MERGE.name)  # the next round depends on these topics
# Every member has a notice on the topics PROGRAM (its release) and FINAL (its final model), and
# renews it several times. In a network with more members than this, only a member's neighbours get
# these notices.
MAX_PROGRAMS = 200


class Notices:
    """The newest notice of each member on each topic."""

    def __init__(self, local: LocalPeer, job: str = "") -> None:
        """`job` is the job's id; '' for the network's first job."""
        self._local = local
        self._signatures = NoticeSignatures(local.overlay, job)
        self.table = NoticeTable()
        self.own_notices = OwnNotices(local.store, self.table)
        self._transfer = NoticeTransfer(local, self.table, self._may_send)
        # Each (member, topic) has a *pause* of PASS_S after it was forwarded.
        # The notices to forward, each with the neighbour that sent it; '' if all are to get it.
        self._to_forward: dict[Key, str] = {}
        # The same, for the notices that wait for the end of their pause.
        self._held: dict[Key, str] = {}
        # The Trio time at which each pause ends, the earliest first.
        self._paused_until = OrderedDict[Key, float]()
        self._has_work = trio.Event()  # wakes `run`
        self._has_overflowed = False  # so that a full table is logged only once

    @property
    def is_large_network(self) -> bool:
        """Whether the network is too large for a notice from each member."""
        return self._local.overlay.members.live_count > MAX_PROGRAMS

    # Values.

    def publish(
        self, topic: Topic[T], value: T | None, *, run: str = "", at_once: bool = False
    ) -> None:
        """Send a value to all members, unless it is what this peer has sent last. None withdraws
        the last value. With `at_once`, the notice is sent without the usual pause (PASS_S).
        """
        if self.is_published(topic, value, run=run):
            return
        text = topic.text_of(value)
        if at_once:
            self.send(self.signed(topic.name, text, run=run), at_once=True)
        else:
            self.post(topic.name, text, run=run)

    def is_published(self, topic: Topic[T], value: T | None, *, run: str = "") -> bool:
        """Whether `value` is what this peer has last published on a topic for a run."""
        last = self.own(topic.name)
        last_text = last.text if last is not None and last.run == run else ""
        return topic.text_of(value) == last_text

    def read(self, topic: Topic[T], run: str = "") -> dict[str, T]:
        """Return the values of the notices that `about` lists, by member."""
        return {notice.peer: value for notice, value in self.read_signed(topic, run)}

    def read_signed(self, topic: Topic[T], run: str = "") -> Iterator[tuple[Notice, T]]:
        """As `read`, with each value's notice, which has its time and its author's certificates."""
        return _with_values(topic, self.about(topic.name, run))

    def read_newest(self, topic: Topic[T]) -> dict[str, T]:
        """Return the values of the notices that `newest` lists, by member."""
        notices = self.newest(topic.name)
        return {notice.peer: value for notice, value in _with_values(topic, notices)}

    def read_own(self, topic: Topic[T]) -> T | None:
        """Return the value of this peer's newest notice, of whichever run."""
        last = self.own(topic.name)
        return None if last is None else topic.value_of(last.text)

    # Signed notices.

    def version(self, topic: str) -> int:
        """Count the changes on a topic, so that callers can tell when to read it again."""
        return self.table.changes[topic]

    def about(self, topic: str, run: str) -> Iterator[Notice]:
        """Return the notices on a topic for one run. In a closed study, those of members that are
        not sites are left out, unless they are of a kind that all members get.
        """
        local = self._local
        for notice in self.newest(topic):
            if notice.run != run or local.trust.blocks(notice.peer):
                continue
            if local.closed_group.admits(notice.peer) or is_for_all_members(notice):
                yield notice

    def newest(self, topic: str) -> Iterator[Notice]:
        for notice in self.table.on_topic(topic):
            if notice.text and notice.peer not in self._local.overlay.members.revocations:
                yield notice

    def of_all(self, topic: str, run: str) -> list[Notice]:
        return [notice for notice in self.table.on_topic(topic) if notice.run == run]

    def of_revoked(self, topic: str) -> Iterator[Notice]:
        revoked = self._local.overlay.members.revocations
        for notice in self.table.on_topic(topic):
            if notice.peer in revoked:
                yield notice

    def own(self, topic: str) -> Notice | None:
        """Return this peer's newest notice on a topic, also one from before a restart."""
        return self.table.get((self._local.overlay.my_id, topic))

    def post(self, topic: str, text: str, *, run: str = "", after: int = 0) -> None:
        """Send a notice to all members; an empty `text` withdraws the last one. Its timestamp is
        later than the Unix time `after`."""
        self.send(self.signed(topic, text, run=run, after=after))
        if topic == PACE.name:
            # This notice has the steps that this peer takes in a round of fixed duration. The next
            # round needs it, so it must go out before this round is announced.
            self._forward()

    def signed(self, topic: str, text: str, *, run: str = "", after: int = 0) -> Notice:
        """Sign this peer's next notice on a topic without sending it. Arguments as in `post`."""
        signed_at = max(int(time.time()), after + 1)
        if (last := self.own(topic)) is not None:
            signed_at = max(signed_at, last.proof.at + 1)  # it must replace the last one
        return self._signatures.sign(topic, text, run=run, at=signed_at)

    def send(self, notice: Notice, *, at_once: bool = False) -> None:
        """Queue a notice from `signed` for all members. With `at_once`, send it now, even during
        its topic's pause."""
        if topic_named(notice.topic).is_binding:
            try:
                self.own_notices.add(notice)
            except StoreFailed as error:
                self._local.report(error.kind, {"reason": str(error)})
        self._accept(notice, sender="")
        self._save()
        if at_once:
            self._end_pause(notice.key)
            self._forward()

    def on_note(self, sender: str, note: Notice | NoticePage) -> None:
        """Verify and accept notices from a neighbour. Raises WireError if one is forged."""
        notices = [note] if isinstance(note, Notice) else self._transfer.unpack(sender, note)
        self._has_work.set()  # other offers may have waited for this page
        try:
            for notice in notices:
                # An honest neighbour may pass on what an old release has signed, so the link stays.
                if notice.is_unbound:
                    continue
                # Verify the notice first, so that a neighbour cannot fake the sign of a restore.
                if self._is_lost(notice):
                    self._signatures.verify(notice)
                    self._local.timeline.on_unknown_notice(notice)
                # Skip outdated notices before the costly verification.
                known = self.table.get(notice.key)
                if known is not None and known.rank >= notice.rank:
                    continue
                self._signatures.verify(notice)
                # A relay-only member's notices do not count.
                if not is_relay(notice.proof.chain):
                    self._accept(notice, sender=sender)
        finally:
            self._save()

    def on_offer(self, sender: str, offer: NoticeOffer) -> None:
        """Ask a neighbour for those of its notices that this peer lacks."""
        self._transfer.on_offer(sender, offer)
        self._has_work.set()

    def on_request(self, sender: str, request: NoticeRequest) -> None:
        """Send a neighbour the offered notices that it lacks. Raises WireError."""
        self._transfer.on_request(sender, request)
        self._has_work.set()

    def _is_lost(self, notice: Notice) -> bool:
        """Whether a notice is binding, carries this peer's id, and is unknown to this peer's store.
        That is a sign of a restore from a snapshot.
        """
        if not _is_binding_notice_of(notice, self._local.overlay.my_id):
            return False
        # The notices of earlier runs are deleted on purpose, so their loss is no such sign.
        is_of_earlier_run = _is_superseded(notice.run, self._local.progress.run)
        return not is_of_earlier_run and self.own_notices.is_unknown(notice)

    def on_linked(self, peer: str) -> None:
        """Pass all known notices to a new neighbour."""
        self._transfer.start_over(peer)
        is_small = self._local.network_size <= MAX_FLOODED
        # Queue the URGENT notices last, because the end of a queue is sent first.
        for notice in sorted(self.table, key=lambda notice: notice.topic in URGENT):
            self._pass_on(
                notice, [peer], without_offer=is_small or _is_binding_notice_of(notice, peer)
            )
        self._has_work.set()

    def begin_run(self, run: str) -> None:
        """Forget the notices about earlier runs. Forward the notices about `run` that arrived
        before its job did.
        """
        for notice in list(self.table):
            if _is_superseded(notice.run, run):
                self.table.remove(notice)
            elif notice.run == run:
                self._to_forward.setdefault(notice.key, "")
        self._save()
        self._has_work.set()

    async def run(self) -> None:
        """Forward new notices, until cancelled.

        Each (member, topic) has a pause of its own. A shared pause could delay the notice that
        orders the merge until a short job has ended."""
        while True:
            self._has_work = trio.Event()
            self._forward()
            pause_ends = next(iter(self._paused_until.values())) if self._held else math.inf
            with trio.move_on_at(min(pause_ends, self._transfer.advance())):
                await self._has_work.wait()

    def _forward(self) -> None:
        """Pass the neighbours the new notices whose pause is over."""
        now = trio.current_time()
        while self._paused_until and next(iter(self._paused_until.values())) <= now:
            self._end_pause(next(iter(self._paused_until)))
        sender_by_key = self._to_forward
        self._to_forward = {}
        for key, sender in sender_by_key.items():
            if key in self._paused_until:
                self._held[key] = sender
            elif (notice := self.table.get(key)) is not None:
                self._paused_until[key] = now + PASS_S
                peers = [peer for peer in self._local.overlay.links if peer != sender]
                max_flooded_members = MAX_PROGRAMS if notice.topic in URGENT else MAX_FLOODED
                self._pass_on(
                    notice, peers, without_offer=self._local.network_size <= max_flooded_members
                )

    def _end_pause(self, key: Key) -> None:
        self._paused_until.pop(key, None)
        if key in self._held:
            self._to_forward.setdefault(key, self._held.pop(key))

    def _pass_on(self, notice: Notice, peers: Iterable[str], *, without_offer: bool) -> None:
        is_own = notice.peer == self._local.overlay.my_id
        for peer in peers:
            if not (without_offer or is_own):
                self._transfer.queue(peer, notice)
            elif self._may_send(peer, notice):
                self._local.send(peer, notice)

    def _may_send(self, peer: str, notice: Notice) -> bool:
        is_frequent_topic = notice.topic in (PROGRAM.name, FINAL.name)
        is_forwarded = notice.peer != self._local.overlay.my_id
        if is_frequent_topic and is_forwarded and self.is_large_network:
            return False
        return self._local.gate.may_receive(peer, notice)

    def restore(self) -> None:
        """Restore what was stored before a restart."""
        self.table.restore(self._local.store)
        self._signatures.complete_stored(self.table)
        self._local.notice_authors = self.table.authors

    def _accept(self, notice: Notice, *, sender: str) -> None:
        """Keep a notice, unless it is about an earlier run or the table is full, and queue it for
        forwarding. `sender` is '' for this peer's own notice.
        """
        if _is_superseded(notice.run, self._local.progress.run):
            return
        if not self.table.has_room_for(notice):
            if not self._has_overflowed:
                log.warning(
                    "notices are too many or too large: some are ignored (see Limits in the docs)"
                )
            self._has_overflowed = True
            return
        self.table.add(notice)
        self._to_forward[notice.key] = sender
        self._has_work.set()
        if notice.topic == RESULTS.name:
            self._local.report("site.results", {"peer": notice.peer})
        self._local.touch()

    def _save(self) -> None:
        self._local.notice_authors = self.table.authors
        try:
            self.table.save(self._local.store)
        except StoreFailed as error:
            self._local.report(error.kind, {"reason": str(error)})


def _with_values(topic: Topic[T], notices: Iterable[Notice]) -> Iterator[tuple[Notice, T]]:
    for notice in notices:
        if (value := topic.value_of(notice.text)) is not None:
            yield notice, value


def _is_binding_notice_of(notice: Notice, peer: str) -> bool:
    return notice.peer == peer and topic_named(notice.topic).is_binding


def _is_superseded(run: str, current: str) -> bool:
    """Whether a run's job has a lower rank than the current one, and so has been replaced."""
    return bool(run and current) and _run_rank(run) < _run_rank(current)


def _run_rank(run: str) -> tuple[int, str]:
    """Split a run's name, 'VERSION-DIGEST', into a key by which the later job is the greater."""
    version, _, digest = run.partition("-")
    return int(version) if version.isdecimal() else 0, digest
