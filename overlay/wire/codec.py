"""Encodes the messages between peers as msgpack arrays, and decodes them strictly.

Rules kept here:
- a message is `[tag, field, …]`: a short string that names its type, and then its fields in their
  order. Structs inside it have no tag;
- data are always decoded with their expected type. msgspec then checks every value against its
  field's annotation while it decodes, so invalid data takes no memory. Decoded without a type, a
  megabyte of nested empty lists would unpack to 68 MB;
- the struct checks the ranges of its values in `__post_init__`, where it raises ValueError. So
  they are also checked in the messages that a peer builds itself;
- every error in the data raises the same exception type, WireError;
- a struct only ever gets new fields at its end, each with a default and the protocol version that
  added it (`since`). A connection uses the lower of its two peers' versions, and `encode` leaves
  out newer fields, because the older peer would refuse the message.
"""

from __future__ import annotations

import functools
from typing import Annotated, Any, get_args, get_type_hints

import msgpack
import msgspec

# The type of a string field that has no length limit of its own.
Text = Annotated[str, msgspec.Meta(max_length=1024)]


class WireError(ValueError):
    """The other side sent an invalid or unexpected message."""


class Packed(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The base class of messages and their parts: a struct that is encoded as an array of its
    fields. A message's class also sets a `tag`.
    """


class Codec:
    """Encodes and decodes messages: `kinds` is the union of their types, `max_bytes` limits the
    size of a message."""

    def __init__(self, kinds: Any, *, max_bytes: int) -> None:
        self._decoder = msgspec.msgpack.Decoder(kinds)
        self.kinds = kinds
        self.max_bytes = max_bytes

    def encode(self, message: Any, version: int | None = None) -> bytes:
        """Encode a message for a peer that speaks this protocol version; None means the newest
        version. Raises WireError if the result exceeds `max_bytes`.
        """
        if version is None or version >= self._complete_since:
            data = _ENCODER.encode(message)
        else:
            data = msgpack.packb(message, default=functools.partial(_fields, version=version))
        if len(data) > self.max_bytes:
            raise WireError(f"{type(message).__name__} of {len(data)} bytes is over the limit")
        return data

    @functools.cached_property
    def _complete_since(self) -> int:
        """The oldest protocol version that knows all fields of all messages of this codec."""
        return _last_addition(self.kinds)

    def decode(self, data: bytes) -> Any:
        """Decode a message. Raises WireError unless `data` is exactly one valid message."""
        if len(data) > self.max_bytes:
            raise WireError(f"message of {len(data)} bytes is over the limit")
        try:
            return self._decoder.decode(data)
        except (msgspec.DecodeError, ValueError, RecursionError) as error:
            # The error quotes received data, which may be long or contain terminal control
            # characters.
            reason = str(error)[:200].encode("unicode_escape").decode()
            raise WireError(f"not a message: {reason}") from None


def size_of(value: msgspec.Struct) -> int:
    """Return a struct's size in bytes in the newest protocol version, alone or inside a message."""
    return len(_ENCODER.encode(value))


# This encoder takes a tenth of the time of the `msgpack` package, but cannot leave out fields.
_ENCODER = msgspec.msgpack.Encoder()


def since(version: int) -> msgspec.Meta:
    """Marks a field that protocol version `version` added: `Annotated[int, since(27)] = 0`."""
    return msgspec.Meta(extra={"since": version})


def _fields(value: msgspec.Struct | frozenset[Any], version: int) -> tuple[Any, ...]:
    """Return the array that encodes a struct or a set in an older protocol version."""
    if isinstance(value, frozenset):
        return tuple(value)
    tag = value.__struct_config__.tag
    fields = msgspec.structs.astuple(value)[: _known_fields(type(value), version)]
    return fields if tag is None else (tag, *fields)


@functools.cache
def _known_fields(kind: type[msgspec.Struct], version: int) -> int:
    """Return how many of a struct's first fields exist in this protocol version."""
    hints = get_type_hints(kind, include_extras=True)
    return sum(_added_in(hints[name]) <= version for name in kind.__struct_fields__)


def _last_addition(kind: Any) -> int:
    """Return the newest protocol version that added a field to a type or to a type inside it."""
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
        hints = get_type_hints(kind, include_extras=True)
        inside = tuple(hints[name] for name in kind.__struct_fields__)
    else:
        inside = get_args(kind)
    return max([_added_in(kind), *map(_last_addition, inside)])


def _added_in(annotation: Any) -> int:
    """Return the protocol version in a field's `since` annotation; 0 if it has none."""
    marks = getattr(annotation, "__metadata__", ())
    return max(((mark.extra or {}).get("since", 0) for mark in marks), default=0)
