"""Which part of a shared data set a script trains on, when all owners run on one machine."""

from __future__ import annotations

import os

PART = "GOSSIPD_DATA_PART"


def part() -> tuple[int, int]:
    """Return this owner's part as `(index, count)`, with the index from 0. It needs no daemon, so
    call it before you load the data.

    `gossipd local` and the laboratory give each owner a part. Elsewhere it is `(0, 1)`, unless
    GOSSIPD_DATA_PART is set, as in `2/8` for the second of eight. Raises ValueError for another
    text there."""
    text = os.environ.get(PART, "").strip()
    if not text:
        return 0, 1
    number, _, count = text.partition("/")
    if not (number.isdecimal() and count.isdecimal() and 1 <= int(number) <= int(count)):
        raise ValueError(f"{PART} is {text!r}; write it as 2/8 for the second of eight parts")
    return int(number) - 1, int(count)
