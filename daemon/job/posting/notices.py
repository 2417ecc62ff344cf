"""Notices: signed statements of a member to all other members, forwarded by its neighbours.

A notice is a short text on a topic, such as "ready" on the topic READY, and usually belongs to one
run of a job. Each peer keeps the newest notice for each (member, topic), floods new ones to its
neighbours, and sends all of them over each new link. An empty text withdraws a notice.

A *revoked* member has been removed from the whole network. A *blocked* one is ignored only here, by
choice of this peer's owner. Four methods list the notices on a topic:

    method       runs   members                       withdrawn notices
    about        one    neither blocked nor revoked   left out
    newest       all    not revoked                   left out
    of_all       one    all                           included
    of_revoked   all    only revoked                  included

Rules kept here:
- only a member's newest notice on each topic counts;
- a notice that its member did not sign ends the link to the neighbour that sent it;
- a newer notice replaces one that waits to be forwarded, so a member cannot make other peers send
  more than one notice per topic every PASS_S seconds;
- a notice about a run is forgotten when a later run begins. `daemon.job.state.topics` says which
  notices survive a restart of the daemon.
"""

from __future__ import annotations

import base64
import json
import math
import time
from collections.abc import Iterator

import trio

from daemon.job.record.statements import NOTICE
from daemon.job.state.gate import is_for_all_members
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.messages import NOTES, Notice, Proof
from daemon.job.state.topics import FINAL, PACE, PROGRAM, RESULTS, topic_named
from overlay.membership.signatures import Forged
from overlay.wire.codec import WireError

FIRST_VERSION = 13  # the first protocol version with notices
STORE_KEY = "notices"  # the key in the store
PASS_S = 0.5  # the pause between two forwarded notices of one member on one topic
# Overflow rule: further notices are ignored.
MAX_BYTES = 16 << 20  # of all notices' texts
MAX_TOPICS = 32  # of one member, with room for those of later releases
# Every member announces its version of gossipd on the topic PROGRAM, and each new link carries all
# notices. So in a network with more members than this, only a member's neighbours get that notice.
# The same holds for the topic FINAL.
MAX_PROGRAMS = 200

Key = tuple[str, str]  # member and topic


class Notices:
    """The newest notice of each member on each topic."""

    def __init__(self, local: LocalPeer) -> None:
        self._local = local
        self._known: dict[Key, Notice] = {}
        # The notices to forward, with the neighbour that sent each; '' for this peer's own.
        self._to_forward: dict[Key, str] = {}
        self._paused_until: dict[Key, float] = {}
        self._has_new_notice = trio.Event()
        self.version = 0  # counts changes, so that callers can tell when to read the notices again

    def about(self, topic: str, run: str) -> Iterator[Notice]:
        """Return the notices on a topic for one run, without those of blocked or revoked members.
        In a closed study, only its sites speak about the run."""
        local = self._local
        for notice in self.newest(topic):
            if notice.run != run or local.trust.blocks(notice.peer):
                continue
            if local.closed_group.admits(notice.peer) or is_for_all_members(notice):
                yield notice

    def newest(self, topic: str) -> Iterator[Notice]:
        """Return the notices on a topic for all runs, including those of members that this peer's
        owner has blocked, but not of revoked members."""
        for notice in self._known.values():
            is_revoked = notice.peer in self._local.overlay.members.revocations
            if notice.topic == topic and notice.text and not is_revoked:
                yield notice

    def of_all(self, topic: str, run: str) -> list[Notice]:
        """Return the notices on a topic for one run, also those of blocked and revoked members."""
        return [
            notice for notice in self._known.values() if notice.topic == topic and notice.run == run
        ]

    def of_revoked(self, topic: str) -> Iterator[Notice]:
        """Return the last notices of revoked members on a topic."""
        revoked = self._local.overlay.members.revocations
        for notice in self._known.values():
            if notice.topic == topic and notice.peer in revoked:
                yield notice

    def own(self, topic: str) -> Notice | None:
        """Return this peer's newest notice on a topic, also one from before a restart."""
        return self._known.get((self._local.overlay.my_id, topic))

    def post(self, topic: str, text: str, *, run: str = "", after: int = 0) -> None:
        """Send a notice to all members; an empty `text` withdraws the last one. Its timestamp is
        later than the Unix time `after`."""
        self.send(self.signed(topic, text, run=run, after=after))
        if topic == PACE:
            # This notice has the steps that this peer takes in a round of fixed duration. The next
            # round needs it, so it must go out before this round is announced.
            self._forward()

    def signed(self, topic: str, text: str, *, run: str = "", after: int = 0) -> Notice:
        """Sign this peer's next notice on a topic without sending it. Arguments as in `post`."""
        overlay = self._local.overlay
        signed_at = max(int(time.time()), after + 1)
        last = self.own(topic)
        if last is not None:
            signed_at = max(signed_at, last.proof.at + 1)  # it must replace the last one
        signed_fields = (overlay.my_id, topic, run, text, signed_at)
        chain, signature = overlay.signer.word(NOTICE, signed_fields)  # `word` signs them
        return Notice(overlay.my_id, topic, run, text, Proof(signed_at, chain, signature))

    def send(self, notice: Notice, *, at_once: bool = False) -> None:
        """Queue a notice from `signed` for all members. With `at_once`, send it now, even during
        its topic's pause."""
        self._accept(notice, sender="")
        if at_once:
            self._paused_until.pop((notice.peer, notice.topic), None)
            self._forward()

    def on_note(self, sender: str, notice: Notice) -> None:
        """Verify and accept a notice from a neighbour. Raises WireError if it is forged."""
        known = self._known.get((notice.peer, notice.topic))
        if known is not None and _rank(known) >= _rank(notice):
            return
        proof = notice.proof
        signed_fields = (notice.peer, notice.topic, notice.run, notice.text, proof.at)
        try:
            author = self._local.overlay.signer.author(
                NOTICE, signed_fields, proof.chain, proof.signature, float(proof.at)
            )
        except Forged as error:
            raise WireError(str(error)) from None
        # `author` is None in a network without certificates, where nothing is signed.
        if author is not None and author.peer_id != notice.peer:
            raise WireError("a notice in the name of another member")
        self._accept(notice, sender=sender)

    def on_linked(self, peer: str) -> None:
        """Send all known notices to a new neighbour."""
        for notice in self._known.values():
            self._send(peer, notice)

    def begin_run(self, run: str) -> None:
        """Forget the notices about earlier runs, and pass on those that came before this one."""
        self.version += 1
        self._known = {
            key: notice
            for key, notice in self._known.items()
            if not _is_superseded(notice.run, run)
        }
        for key, notice in self._known.items():
            if notice.run == run:
                self._to_forward.setdefault(key, "")
        self._has_new_notice.set()

    async def run(self) -> None:
        """Forward new notices, until cancelled.

        Each (member, topic) has a pause of its own. A shared pause could delay the notice that
        orders the final average of the models until a short job has ended."""
        while True:
            self._has_new_notice = trio.Event()
            self._forward()
            due = min((self._paused_until[key] for key in self._to_forward), default=math.inf)
            with trio.move_on_at(due):
                await self._has_new_notice.wait()

    def _forward(self) -> None:
        """Send the neighbours the new notices whose pause is over."""
        now = trio.current_time()
        self._paused_until = {
            key: until for key, until in self._paused_until.items() if until > now
        }
        for key in list(self._to_forward):
            if key in self._paused_until:
                continue
            sender = self._to_forward.pop(key)
            self._paused_until[key] = now + PASS_S
            for peer in self._local.overlay.links:
                if peer != sender and key in self._known:
                    self._send(peer, self._known[key])

    def restore(self) -> None:
        """Restore what was stored before a restart."""
        for text in json.loads(self._local.store.get(STORE_KEY, "[]")):
            notice = NOTES.decode(base64.b64decode(text))
            self._known[notice.peer, notice.topic] = notice
        self.version += 1

    def _accept(self, notice: Notice, *, sender: str) -> None:
        """Keep a notice and pass it on, unless it is about an earlier run or there are too many."""
        key = notice.peer, notice.topic
        topic_count = sum(peer == notice.peer for peer, _ in self._known)
        size = sum(len(known.text) for known in self._known.values())
        is_superseded = _is_superseded(notice.run, self._local.progress.run)
        if is_superseded or topic_count > MAX_TOPICS or size + len(notice.text) > MAX_BYTES:
            return
        self._known[key] = notice
        self._to_forward[key] = sender
        self.version += 1
        self._has_new_notice.set()
        if topic_named(notice.topic).is_stored:
            self._store()
        if notice.topic == RESULTS:
            self._local.report("site.results", {"peer": notice.peer})
        self._local.touch()  # wakes the tasks that wait for a change

    def _store(self) -> None:
        """Write the notices that must survive a restart to the store."""
        encoded = []
        for notice in self._known.values():
            if topic_named(notice.topic).is_stored:
                encoded.append(base64.b64encode(NOTES.encode(notice)).decode())
        self._local.remember({STORE_KEY: json.dumps(encoded)})

    def _send(self, peer: str, notice: Notice) -> None:
        """Send a notice to one neighbour, if its protocol version has notices.

        A large network does not relay PROGRAM and FINAL notices; see MAX_PROGRAMS."""
        overlay = self._local.overlay
        is_relayed = notice.topic in (PROGRAM, FINAL) and notice.peer != overlay.my_id
        if is_relayed and overlay.members.live_count > MAX_PROGRAMS:
            return
        if overlay.version_of(peer) >= FIRST_VERSION:
            self._local.send(peer, notice)


def _rank(notice: Notice) -> tuple[int, str]:
    """Return a key by which the newer of two notices is the greater."""
    return notice.proof.at, notice.text


def _is_superseded(run: str, current: str) -> bool:
    """Whether a run's job has a lower rank than the current one, and so has been replaced."""
    return bool(run and current) and _run_rank(run) < _run_rank(current)


def _run_rank(run: str) -> tuple[int, str]:
    """Split a run's name, 'VERSION-DIGEST', into a key by which the later job is the greater."""
    version, _, digest = run.partition("-")
    return int(version) if version.isdecimal() else 0, digest
