"""A link of an older version carries the same types as a current one."""

from typing import Annotated

from overlay.wire.codec import Codec, Packed, since


class Holdings(Packed, frozen=True, tag="holdings"):
    slices: frozenset[int]
    later: Annotated[int, since(26)] = 0


def test_a_set_reaches_an_older_peer_without_the_later_field():
    codec = Codec(Holdings, max_bytes=1024)
    assert codec.decode(codec.encode(Holdings(frozenset({1, 4}), 7), 25)) == Holdings({1, 4})
