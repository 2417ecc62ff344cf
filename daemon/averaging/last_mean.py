"""Fetches a key's last mean from a member that keeps it, so that a program can catch up.

This peer asks other members for two numbers: the number of the key's last mean, and the number of
the mean that they keep. A member that keeps the last mean is a *keeper*. This peer takes a mean
only if no member knows of a later mean.

Rules kept here:
- "the key has no mean yet" is said only after the neighbours and all known users have
  answered twice. A peer that has just started hears of further users meanwhile;
- a member that does not give its mean, or gives an invalid mean, is skipped, and the next keeper is
  asked;
- the size of a mean is checked against this peer's settings before memory is allocated.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterable
from typing import Annotated

import msgspec
import trio

from daemon.averaging.arithmetic import SCOPE, Arithmetic
from daemon.averaging.callers import digest
from daemon.averaging.kept_means import KEPT
from daemon.averaging.layout import LENGTH_BYTES, MAX_HEADER_BYTES, METADATA, Layout, malformed
from daemon.averaging.partners import LINKING_S, Partners
from daemon.averaging.policy import Policy
from daemon.averaging.request import AverageFailed, Lookup, Mean
from daemon.job.state.average_notes import AverageAnswer, AverageQuestion
from gossipd.printable import printable
from learner.job.secure_sums import MAX_MEMBERS
from learner.protocol.means import CheckValues
from learner.protocol.shared_memory import Payload
from overlay.identity.ids import is_id
from overlay.transfer.data_link import Blob, FetchFailed
from overlay.wire.messages import Offer

# The weight of each member in a mean, by id.
Weights = Annotated[
    dict[str, Annotated[float, msgspec.Meta(ge=0)]],
    msgspec.Meta(min_length=1, max_length=MAX_MEMBERS),
]


class LastMean:
    """One fetch of a key's last mean. `number` is that of the last mean that this peer knows of; it
    rises with the answers.
    """

    def __init__(
        self,
        partners: Partners,
        arithmetic: Arithmetic,
        policy: Policy,
        *,
        lookup: Lookup,
        number: int,
    ) -> None:
        self._partners = partners
        self._arithmetic = arithmetic
        self._policy = policy
        self._lookup = lookup
        self._key = digest(lookup.key)
        # The longest wait for a first link, and for further answers once a mean is known.
        self._patience_s = min(LINKING_S, lookup.timeout_s / 4)
        self.number = number
        # The random id of the current question, who was asked it, and who has answered.
        self._question = 0
        self._asked: set[str] = set()
        self._answers: dict[str, AverageAnswer] = {}
        self._failures: dict[str, str] = {}  # by member: why it has not given its mean
        self._source = ""  # the member whose mean is on its way
        self._changed = trio.lowlevel.ParkingLot()

    async def run(self, own: Blob | None) -> tuple[Layout, Mean] | None:
        """Return the last mean, or None if the key has had no mean. `own` is the mean that this
        peer keeps itself, if any. Raises AverageFailed.
        """
        with trio.move_on_after(self._lookup.timeout_s):
            await self._await_a_link()
            await self._ask()
            self.number = self._highest_number()
            # A blob's `version` is the mean's number.
            if own is not None and own.version >= self.number:
                return await self._parse_mean(own.data, own.version)
            if not self._keepers():
                # Ask again: a keeper may have answered just before that mean was complete.
                await self._ask()
                # A known number stays, so that a keeper of that mean or of a later one will do.
                self.number = self.number or self._highest_number()
            if not self.number:
                return None
            for peer in self._keepers():
                try:
                    return await self._fetch(peer)
                except FetchFailed as error:
                    self._failures[peer] = printable(str(error)[:200])
            raise self._not_kept()
        raise self._timed_out()

    def on_answer(self, peer: str, answer: AverageAnswer) -> None:
        """Take a member's answer, if it is for this fetch."""
        if answer.question == self._question and peer in self._asked:
            self._answers[peer] = answer
            self._changed.unpark_all()

    def follow(self, relinked: str = "") -> None:
        """Wake the fetch after a change of links, members or blocks. `relinked` is a member with a
        new link. It may have missed the question, so it is asked again.
        """
        self._asked.discard(relinked)
        self._changed.unpark_all()

    # Asking.

    async def _await_a_link(self) -> None:
        """Give a daemon that is just joining the time to meet its first member."""
        with trio.move_on_after(self._patience_s):
            while not self._partners.overlay.links:
                await self._changed.park()

    async def _ask(self) -> None:
        """Ask the members that could know of a mean, and wait for their answers.

        While no mean is known, all must answer, because any of them could know one. Once a mean is
        known, the wait ends at the latest `_patience_s` after its start.
        """
        self._question = secrets.randbits(53)
        self._asked = set()
        self._answers = {}
        enough_at = trio.current_time() + self._patience_s
        with trio.CancelScope() as scope:
            while unanswered := self._not_answered():
                linked = unanswered & self._partners.overlay.links.keys()
                for peer in sorted(linked - self._asked):
                    self._asked.add(peer)
                    self._partners.send(peer, AverageQuestion(self._key, self._question))
                if self._highest_number():
                    scope.deadline = enough_at
                await self._changed.park()

    def _not_answered(self) -> set[str]:
        """Return the members that could know of a mean, and have not answered.

        A peer without links has not heard yet who uses `average`, so it counts all live members.
        """
        partners = self._partners
        overlay = partners.overlay
        possible = {*partners.users(), *overlay.links}
        if not overlay.links:
            possible = {entry.peer_id for entry in overlay.members.live()}
        return partners.admitted(possible, self._lookup.peers) - self._answers.keys()

    def _highest_number(self) -> int:
        return max([self.number, *(answer.number for answer in self._answers.values())])

    def _keepers(self) -> list[str]:
        """Return the members that offer the last mean, in a random order to share the load."""
        # `answer.kept` is 0 if the member keeps no mean, so the number must be at least 1.
        number = max(1, self.number)
        keepers = [peer for peer, answer in self._answers.items() if answer.kept >= number]
        return sorted(keepers, key=lambda peer: digest((self._question, peer)))

    # Fetching.

    async def _fetch(self, peer: str) -> tuple[Layout, Mean]:
        """Raises FetchFailed, and AverageFailed if the mean is too large."""
        offered_sizes = []  # empty until the member has offered its mean

        def check(offer: Offer) -> None:
            offered_sizes.append(offer.size_bytes)
            if offer.size_bytes > self._policy.max_bytes:
                raise FetchFailed("it is too large")
            if not self.number <= offer.version < 2**53:
                raise FetchFailed("it offers another mean")

        self._source = peer
        overlay = self._partners.overlay
        try:
            offer, file = await overlay.fetch(peer, f"{SCOPE}#{self._key}", KEPT, 0, check=check)
        except FetchFailed:
            # If the mean is too large, `check_size` raises AverageFailed. No other keeper is asked
            # then, because all have the same mean.
            self._policy.check_size(max(offered_sizes, default=0))
            raise
        # The owner may have blocked the member during the download.
        if not self._partners.admitted([peer], self._lookup.peers):
            raise FetchFailed("the owner has blocked it")
        try:
            return await self._parse_mean(file, offer.version)
        except AverageFailed as error:
            # "failed" means that this peer's own process for the arithmetic has failed.
            if error.why == "failed":
                raise
            raise FetchFailed("it has sent an invalid mean") from None

    async def _parse_mean(self, file: Payload, number: int) -> tuple[Layout, Mean]:
        """Parse and check the safetensors file of a kept mean. Raises AverageFailed."""
        # The file has three parts: the header's length, the header (JSON), and the values.
        data = memoryview(file)
        header_bytes = int.from_bytes(data[:LENGTH_BYTES], "little")
        if header_bytes > MAX_HEADER_BYTES:
            raise malformed("its header is too long")
        header = bytes(data[LENGTH_BYTES : LENGTH_BYTES + header_bytes])
        values = data[LENGTH_BYTES + header_bytes :]
        layout = Layout(header)
        # The tensors must fill the values exactly, in the header's order.
        places = [slice(*entry.data_offsets) for entry in layout.entries.values()]
        if len(values) != layout.size_bytes or layout.places_in_file_order != places:
            raise malformed("its tensors do not fit its header")
        try:
            # The members' weights are a JSON text inside the header's metadata.
            weights = msgspec.json.decode(
                msgspec.json.decode(header)[METADATA]["weights"], type=Weights
            )
        except (msgspec.DecodeError, KeyError, TypeError):
            raise malformed("it has no weights") from None
        if not all(map(is_id, weights)):
            raise malformed("its weights are not by members' ids")
        checked, _ = await self._arithmetic.compute(
            CheckValues(layout.dtype_counts, is_masked=False), values
        )
        if checked.invalid is not None:
            raise malformed("it has a number that cannot be averaged")
        self.number = number
        return layout, Mean([values], weights, number)

    # Errors.

    def _not_kept(self) -> AverageFailed:
        """Return the error for a mean that exists, but that no member has given."""
        mean = f"mean {self.number} of the key {self._lookup.key!r}"
        if self._failures:
            reasons = (f"{self._names([peer])}: {why}" for peer, why in self._failures.items())
            text = f"{mean} could not be fetched ({'; '.join(reasons)})"
            return AverageFailed("lost", text, "call again", self._failures)
        text = f"no member that has answered keeps {mean} for this peer"
        remedy = (
            "a member must call with keep=True, and all must admit this peer; or call average with"
            " weight=0, which gets the next mean"
        )
        return AverageFailed("not_kept", text, remedy, self._not_answered())

    def _timed_out(self) -> AverageFailed:
        peers = {self._source} if self._source else self._not_answered()
        what = "the data" if self._source else "the answer"
        text = (
            f"no last mean of the key {self._lookup.key!r} within {self._lookup.timeout_s:g} s:"
            f" {what} of {self._names(peers) or 'this daemon'} did not arrive"
        )
        return AverageFailed(
            "timeout", text, "raise the timeout, or check gossipctl members", peers
        )

    def _names(self, peers: Iterable[str]) -> str:
        return self._partners.local.names_of(peers)
