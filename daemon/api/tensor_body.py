"""Moves the tensors of a call of `average` from the calling program to this daemon, and the mean
back.

`POST /average` has a whole safetensors file as its body. A caller on this machine can POST to
SHARED_PATH instead, without a body. The file is then in memory whose descriptor came with the
connection's first bytes, and the header SHARED_LENGTH has its size. An answer with that header has
left its own file in the same memory.

Rules kept here:
- the values are copied before they are checked, so the caller cannot change them afterwards;
- without usable memory, the answer is 404 and nothing has happened. A daemon of 0.4.0 answers the
  same, so a client has one reason to send the whole file;
- a mean that cannot be written to the memory goes into the answer's body.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import trio

from daemon.averaging.layout import malformed
from daemon.control.access import NotAdmitted
from daemon.control.bodies import Upload, content_length, send_parts
from daemon.control.responses import Receive, Send
from gossipd.averaging import SHARED_LENGTH, SHARED_PATH
from gossipd.system.passed_memory import PassedMemory
from learner.protocol.shared_memory import Payload

CONTENT_TYPE = "application/octet-stream"
SHARED_HEADER = SHARED_LENGTH.lower().encode()
MAX_DIGITS = 18


class TensorBody(Upload):
    """The file of a request, which has `size_bytes`."""

    def __init__(self, scope: dict[str, Any], receive: Receive) -> None:
        """Raises NotAdmitted."""
        super().__init__(receive)
        self.size_bytes = content_length(scope)
        self._memory: PassedMemory | None = None
        self._offset = 0  # of the next byte in the memory
        if scope.get("path") == SHARED_PATH:
            self._memory = scope["state"]["passed_memory"]()
            if self._memory is None:
                raise NotAdmitted(404, "no memory came with the request; POST to /average\n")
            length = dict(scope["headers"]).get(SHARED_HEADER, b"")
            if self.size_bytes or not length.isdigit() or len(length) > MAX_DIGITS:
                raise NotAdmitted(400, f"send the header {SHARED_LENGTH}, and no body\n")
            self.size_bytes = int(length)

    async def read_into(self, memory: memoryview) -> None:
        """Read a part of the file's header. Raises AverageFailed, NotAdmitted."""
        if self._memory is None:
            await super().read_into(memory)
        else:
            self._copy([memory])

    async def read_values(self, places: Sequence[memoryview]) -> None:
        """Read the rest of the file into these buffers. Raises AverageFailed, NotAdmitted."""
        if self._memory is None:
            for place in places:
                await self.read_into(place)
        else:
            await trio.to_thread.run_sync(self._copy, places)
        await self.finish()

    async def answer(self, parts: Sequence[Payload], send: Send) -> None:
        """Send the parts of a file."""
        headers = []
        if self._memory is not None:
            with suppress(OSError):
                await trio.to_thread.run_sync(self._memory.write, parts)
                headers.append((SHARED_HEADER, b"%d" % sum(map(len, parts))))
                parts = []
        await send_parts(parts, CONTENT_TYPE, self._receive, send, headers)

    def _copy(self, places: Sequence[memoryview]) -> None:
        assert self._memory is not None
        try:
            self._memory.read_into(places, self._offset)
        except OSError as error:
            raise malformed(f"its memory cannot be read: {error.strerror}") from None
        self._offset += sum(map(len, places))
