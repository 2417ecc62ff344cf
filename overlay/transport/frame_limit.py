"""Protects a websocket against floods of *idle frames*, which complete no message.

These are control frames such as pings, and all fragments of a message except the last. An empty one
costs the sender six bytes, and the receiver twenty microseconds and memory in the websocket
library. So `websocket.WatchedStream` has them counted here before the library parses them.

Only the frames' headers are read. Invalid frames are left to the library, which rejects them.

Source: RFC 6455, section 5.2 (base framing protocol) and 5.5 (control frames).
"""

from __future__ import annotations

import re

# gossipd sends each message as one frame and sends no pings; these limits leave room for other
# implementations.
MAX_IDLE_FRAMES = 64
# Each complete message reduces the count of idle frames by this.
FRAMES_A_MESSAGE = 4

# The blank line that ends the HTTP handshake. As lenient as h11, the library that parses the
# handshake.
BLANK_LINE = re.compile(rb"\n\r?\n")
# A frame's layout. Byte 0 has the bit FINAL (the last fragment of a message) and the OPCODE. Byte 1
# has the bit MASKED and a 7-bit LENGTH. Then follow an extended length of 0, 2 or 8 bytes, a mask
# of 4 bytes if MASKED is set, and the payload.
FINAL = 0x80
OPCODE = 0x0F
MASKED = 0x80
LENGTH = 0x7F
FIRST_CONTROL_OPCODE = 8
# The size of the extended payload length, by the value of the 7-bit length.
EXTENDED_LENGTH_BYTES = {126: 2, 127: 8}


class FrameCount:
    """Counts the idle frames that one end receives.

    Counting starts after the blank line that ends the other side's part of the HTTP handshake. A
    server also calls `begin` when it sends its response.
    """

    def __init__(self) -> None:
        self._begun = False  # whether the HTTP handshake is over
        self._idle = 0
        self._skip = 0  # bytes until the next frame
        self._head = b""  # an incomplete header

    def begin(self) -> None:
        """Mark the end of the handshake: all following bytes are frames."""
        self._begun = True
        self._skip = 0
        self._head = b""

    def feed(self, data: bytes | bytearray) -> bool:
        """Count the frames in the received bytes. Returns False if too many frames are idle."""
        # The blank line may be split over two reads, so `_head` keeps the last two bytes.
        if not self._begun:
            data = self._head + data
            blank = BLANK_LINE.search(data)
            self._begun = blank is not None
            self._head = b"" if blank else bytes(data[-2:])
            return blank is None or self.feed(data[blank.end() :])
        # Skip the rest of a frame that was counted in an earlier call, or continue its header.
        frames = self._head + data[self._skip :]
        at = 0
        self._skip = max(0, self._skip - len(data))
        # Jump from header to header. `at` is the position of the next header in `frames`.
        while (size := _frame_bytes(frames, at)) is not None:
            first = frames[at]
            completes = first & FINAL and first & OPCODE < FIRST_CONTROL_OPCODE
            self._idle = max(0, self._idle - FRAMES_A_MESSAGE) if completes else self._idle + 1
            if self._idle > MAX_IDLE_FRAMES:
                return False
            at += size
        # The last frame reaches beyond these bytes: its rest is skipped in the next call.
        if at > len(frames):
            self._skip = at - len(frames)
            at = len(frames)
        self._head = bytes(frames[at:])
        return True


def _frame_bytes(data: bytes | bytearray, at: int) -> int | None:
    """The size of the frame at `at`, with its header; None if the header is incomplete."""
    if len(data) < at + 2:
        return None
    second = data[at + 1]
    length = second & LENGTH
    header = 2 + (4 if second & MASKED else 0)
    if extended := EXTENDED_LENGTH_BYTES.get(length, 0):
        if len(data) < at + 2 + extended:
            return None
        length = int.from_bytes(data[at + 2 : at + 2 + extended])
    return header + extended + length
