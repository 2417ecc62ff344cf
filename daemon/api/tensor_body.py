"""Moves the tensors of a call of `average` from the caller to this daemon, and the mean back.

There are two ways:
- `POST /average` has a whole safetensors file as its body, and so has the answer;
- a caller on this machine can POST to SHARED_PATH instead, without a body. The file is then in
  shared memory, whose file descriptor the caller has passed with the connection's first bytes. The
  header SHARED_LENGTH gives the file's size. If the answer has that header too, the daemon has
  written the mean into the same memory.

Rules kept here:
- the values are copied out of the shared memory before they are checked, so the caller cannot
  change them after the check;
- without usable shared memory, the answer is 404, and nothing has happened. The client then
  falls back to `POST /average`;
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
# The most digits in the header SHARED_LENGTH.
MAX_DIGITS = 18


class TensorBody(Upload):
    """Reads the safetensors file of a request, from its body or from shared memory, and sends the
    answer in the same way. `size_bytes` is the file's size.

    Call `read_into` for the file's header, then `read_values` once, and then `answer`.
    """

    def __init__(self, scope: dict[str, Any], receive: Receive) -> None:
        """Raises NotAdmitted if the request's headers are wrong, or if the shared memory is
        missing.
        """
        super().__init__(receive)
        self.size_bytes = content_length(scope)
        self._memory: PassedMemory | None = None
        self._offset = 0  # where the next read of the shared memory begins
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
        """Send the answer, a safetensors file that consists of these parts."""
        headers = []
        if self._memory is not None:
            with suppress(OSError):
                await trio.to_thread.run_sync(self._memory.write, parts)
                headers.append((SHARED_HEADER, b"%d" % sum(map(len, parts))))
                # The mean is in the shared memory now, so the body stays empty.
                parts = []
        await send_parts(parts, CONTENT_TYPE, self._receive, send, headers)

    def _copy(self, places: Sequence[memoryview]) -> None:
        assert self._memory is not None
        try:
            self._memory.read_into(places, self._offset)
        except OSError as error:
            raise malformed(f"its memory cannot be read: {error.strerror}") from None
        self._offset += sum(map(len, places))
