"""The state of one fetch, which `data_link` updates as the sender's messages arrive.

The link's reader task does the work, so the task that has asked for the blob wakes only once.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

import trio

from overlay.transfer.assembly import Assembly
from overlay.transfer.uploads import MAX_RETRIES, STALLED_S
from overlay.transport.resources import Allocate
from overlay.wire.messages import Again, Chunk, DataMessage, Decline, Offer, Want

Progress = Callable[[int, int], None]
"""Called during a transfer with (received bytes, total bytes)."""


class FetchFailed(Exception):
    """The blob is not available; the message says why."""


class Interrupted(FetchFailed):
    """The link ended during the transfer; what has arrived is in `assembly`."""

    def __init__(self, assembly: Assembly | None) -> None:
        super().__init__("the link ended during the transfer")
        self.assembly = assembly


@dataclass(slots=True, eq=False)
class Fetch:
    """One request for a blob. The requesting task waits for `ended`, inside the cancel scope
    `stalls`.
    """

    want: Want  # the request as it was sent
    # The caller's test of the sender's offer, such as of its size. Raises FetchFailed.
    check: Callable[[Offer], None]
    progress: Progress
    # Sends a message to the blob's sender.
    send: Callable[[DataMessage], None]
    assembly: Assembly | None  # before the offer: None, or what an interrupted transfer has left
    ended: trio.Event = field(default_factory=trio.Event)
    # Its deadline moves forward whenever data arrive, so it expires only if the transfer stalls.
    stalls: trio.CancelScope = field(default_factory=trio.CancelScope)
    offer: Offer | None = None  # None until an offer has passed `check`
    failure: FetchFailed | None = None
    is_declined: bool = False  # if so, the sender needs no message that the fetch has ended
    # When the offer arrived, on Trio's clock.
    began_s: float = 0.0
    has_progress: bool = False  # whether data have arrived since the last `on_progress`
    # How many chunks have arrived damaged.
    _retries: int = 0

    def fail(self, failure: FetchFailed) -> None:
        """Wake the requesting task, whose call of `result` then raises `failure`."""
        self.failure = failure
        self.ended.set()

    def on_answer(self, answer: Offer | Decline | Chunk, allocate: Allocate) -> None:
        """Handle the sender's first answer. If it is an offer, check it and allocate the blob's
        memory, before the first chunk is read.
        """
        if isinstance(answer, Decline):
            self.is_declined = True
            return self.fail(FetchFailed(answer.reason))
        if isinstance(answer, Chunk):
            return self.fail(FetchFailed("the answer to the request is not an offer"))
        try:
            self.check(answer)
            if self.assembly is None or not self.assembly.is_of(answer):
                self.assembly = Assembly(answer, allocate, self.want.scope, self.want.stream)
        except FetchFailed as error:
            return self.fail(error)
        except (OSError, MemoryError) as error:
            return self.fail(FetchFailed(f"no memory for {answer.size_bytes} bytes: {error}"))
        self.offer = answer
        self.began_s = trio.current_time()
        # A resumed transfer may be complete already.
        return self._finish_or_keep_waiting(self.assembly)

    def on_progress(self) -> int:
        """Handle newly arrived data: request damaged chunks again, and report the progress. Returns
        the number of bytes received since `began_s`.
        """
        assembly = self.assembly
        self.has_progress = False
        assert assembly is not None
        self._retries += len(assembly.damaged)
        if self._retries > MAX_RETRIES:
            self.fail(FetchFailed(f"more than {MAX_RETRIES} chunks arrived damaged"))
        else:
            while assembly.damaged:
                self.send(Again(self.want.request, assembly.damaged.pop(0)))
            self.progress(assembly.received_bytes, assembly.offer.size_bytes)
            self._finish_or_keep_waiting(assembly)
        return assembly.received_bytes - assembly.resumed_at

    def result(self, protocol_error: str) -> tuple[Offer, memoryview]:
        """Return the offer and the blob after the wait has ended, or raise FetchFailed.

        `protocol_error` says how the sender has broken the protocol; '' if it has not.
        """
        if self.failure is not None:
            raise self.failure
        if protocol_error:
            raise FetchFailed(f"the sender broke the protocol: {protocol_error}")
        if self.offer is not None and self.assembly is not None and self.assembly.complete:
            return self.offer, self.assembly.buffer
        if self.ended.is_set():  # the link has ended; otherwise, `stalls` has expired
            raise Interrupted(self.assembly)
        raise FetchFailed(f"received nothing for {STALLED_S:.0f} s")

    def _finish_or_keep_waiting(self, assembly: Assembly) -> None:
        if assembly.complete:
            self.ended.set()
        else:
            self.stalls.deadline = trio.current_time() + STALLED_S
