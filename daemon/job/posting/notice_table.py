"""Holds a job's newest notice for each member and topic, in memory and in the store.

`daemon.job.posting.notices` decides which notices to add.

Rules kept here:
- adding a notice takes the same time, and writes the same bytes, however many there are;
- a notice is stored whole, with its author's certificates, so it can be verified by itself;
- changes that a failed write has left out are included in the next write.
"""

from __future__ import annotations

import base64
import hashlib
import logging
from collections import Counter
from collections.abc import Iterable, Iterator

import msgspec

from daemon.job.state.messages import CHAIN_ID_BYTES, MAX_NOTE_BYTES, NOTES, NOTICE_ID_BYTES, Notice
from daemon.job.state.topics import TOPICS, topic_named
from daemon.storage.job_store import JobStore
from overlay.identity.certificates import Chain
from overlay.wire.codec import size_of

log = logging.getLogger("gossipd.train")

# Overflow rule: further notices are ignored.
MAX_BYTES = 16 << 20  # the limit for the texts of all notices together
MAX_TOPICS = 64  # The limit for one member. It leaves room for the topics of later releases.
# The margin lets a notice about an added job fit into a note when it is wrapped in an `InJob`.
MAX_NOTICE_BYTES = MAX_NOTE_BYTES - 64

Key = tuple[str, str]  # member and topic


def notice_id(notice: Notice) -> bytes:
    """Compute a notice's id, whose format `notice_transfer` describes."""
    fields = ("notice", notice.peer, notice.topic, notice.run, notice.text, notice.proof)
    encoded = msgspec.msgpack.encode(notice if notice.job_signature else fields)
    notice_hash = hashlib.sha256(encoded).digest()
    chain_hash = hashlib.sha256(msgspec.msgpack.encode(notice.proof.chain)).digest()
    return notice_hash[: NOTICE_ID_BYTES - CHAIN_ID_BYTES] + chain_hash[:CHAIN_ID_BYTES]


def chain_id(identifier: bytes) -> bytes:
    """Return the part of a notice's id that names its certificate chain."""
    return identifier[-CHAIN_ID_BYTES:]


def stored_text(notice: Notice) -> str:
    """Encode a notice for the store."""
    return base64.b64encode(NOTES.encode(notice)).decode()


def read_stored(text: str) -> Notice | None:
    """Decode a stored notice. Returns None, with a warning, if it is damaged."""
    try:
        notice = NOTES.decode(base64.b64decode(text))
    except ValueError:
        notice = None
    if isinstance(notice, Notice):
        return notice
    log.warning("a stored notice is damaged, and left out; neighbours that have it send it again")
    return None


class NoticeTable:
    """At most one notice for each member and topic."""

    def __init__(self) -> None:
        self._by_topic: dict[str, dict[str, Notice]] = {}
        self._by_id: dict[bytes, Notice] = {}
        self._ids: dict[Key, bytes] = {}
        # The certificate chains by `chain_id`, and how many notices use each chain.
        self._chains: dict[bytes, Chain] = {}
        self._chain_uses = Counter[bytes]()
        self._topic_counts = Counter[str]()  # the number of notices of each member
        self._text_bytes = 0
        self._unsaved: set[Key] = set()  # added or removed since the last `save`
        self.changes = Counter[str]()  # how often each topic has changed

    def __iter__(self) -> Iterator[Notice]:
        return iter(self._by_id.values())

    @property
    def authors(self) -> int:
        """How many members have a notice here."""
        return len(self._topic_counts)

    def on_topic(self, topic: str) -> Iterable[Notice]:
        return self._by_topic.get(topic, {}).values()

    def get(self, key: Key) -> Notice | None:
        peer, topic = key
        return self._by_topic.get(topic, {}).get(peer)

    def id_of(self, notice: Notice) -> bytes:
        return self._ids[notice.key]

    def with_id(self, identifier: bytes) -> Notice | None:
        """Return the notice with this id; None if there is none."""
        return self._by_id.get(identifier)

    def chain_for(self, identifier: bytes) -> Chain | None:
        """Return the certificates that a notice's id names, if any notice here has them."""
        return self._chains.get(chain_id(identifier))

    def has_room_for(self, notice: Notice) -> bool:
        """Whether the table stays within its limits with this notice."""
        if size_of(notice) > MAX_NOTICE_BYTES:
            return False
        replaced = self.get(notice.key)
        if replaced is None and self._topic_counts[notice.peer] >= MAX_TOPICS:
            return False
        freed = 0 if replaced is None else len(replaced.text)
        return self._text_bytes - freed + len(notice.text) <= MAX_BYTES

    def add(self, notice: Notice) -> None:
        """Add a notice, in place of its member's previous notice on that topic."""
        if (replaced := self.get(notice.key)) is not None:
            self.remove(replaced)
        identifier = notice_id(notice)
        self._by_topic.setdefault(notice.topic, {})[notice.peer] = notice
        self._by_id[identifier] = notice
        self._ids[notice.key] = identifier
        self._chains.setdefault(chain_id(identifier), notice.proof.chain)
        self._count(notice, identifier, +1)

    def remove(self, notice: Notice) -> None:
        identifier = self._ids.pop(notice.key)
        del self._by_topic[notice.topic][notice.peer]
        del self._by_id[identifier]
        self._count(notice, identifier, -1)
        # A member can invent topics without end, so an unknown topic must leave nothing behind. A
        # known topic keeps its count of changes.
        if notice.topic not in TOPICS and not self._by_topic[notice.topic]:
            del self._by_topic[notice.topic]
            del self.changes[notice.topic]
        if not self._topic_counts[notice.peer]:
            del self._topic_counts[notice.peer]
        if not self._chain_uses[chain_id(identifier)]:
            del self._chain_uses[chain_id(identifier)]
            del self._chains[chain_id(identifier)]

    def _count(self, notice: Notice, identifier: bytes, change: int) -> None:
        """`change` is +1 for an added notice, and −1 for a removed one."""
        self._chain_uses[chain_id(identifier)] += change
        self._topic_counts[notice.peer] += change
        self._text_bytes += change * len(notice.text)
        self.changes[notice.topic] += 1
        if topic_named(notice.topic).is_stored:
            self._unsaved.add(notice.key)

    def restore(self, store: JobStore) -> None:
        for text in store.notices():
            if (notice := read_stored(text)) is not None:
                self.add(notice)
                self._unsaved.discard(notice.key)

    def save(self, store: JobStore) -> None:
        """Write the changes since the last call, in one transaction. Raises StoreFailed."""
        texts = {}  # an empty text deletes the stored notice
        for key in self._unsaved:
            notice = self.get(key)
            texts[key] = "" if notice is None else stored_text(notice)
        if texts:
            store.put_notices(texts)
        self._unsaved.clear()
