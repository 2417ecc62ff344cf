import enum
from typing import Annotated

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from overlay.wire.codec import Codec, Packed, Text, WireError, since


class Colour(enum.StrEnum):
    RED = "red"
    BLUE = "blue"


class Inner(Packed, frozen=True):
    number: int

    def __post_init__(self):
        if self.number < 0:
            raise ValueError("negative")


class Small(Packed, frozen=True):
    colour: Colour
    number: int

    def __post_init__(self):
        if self.number < 0:
            raise ValueError("negative")


class Everything(Packed, frozen=True, tag="all"):
    text: Text
    number: int
    share: float
    flag: bool
    raw: bytes
    colour: Colour
    inner: Inner
    many: tuple[Inner, ...]
    perhaps: float | None
    small: tuple[Small, ...]
    perhaps_inner: Inner | None


class Nothing(Packed, frozen=True, tag="none"):
    pass


CODEC = Codec(Everything | Nothing, max_bytes=4096)
GOOD = ["t", 1, 0.5, True, b"r", "red", [1], [[1], [2]], None, [["red", 1]], [5]]

inners = st.builds(Inner, st.integers(0, 2**63))
everything = st.builds(
    Everything,
    text=st.text(max_size=16),
    number=st.integers(-(2**63), 2**64 - 1),
    share=st.floats(allow_nan=False, allow_infinity=False),
    flag=st.booleans(),
    raw=st.binary(max_size=64),
    colour=st.sampled_from(Colour),
    inner=inners,
    many=st.lists(inners, max_size=32).map(tuple),
    perhaps=st.none() | st.floats(allow_nan=False, allow_infinity=False),
    small=st.lists(st.builds(Small, st.sampled_from(Colour), st.integers(0, 9)), max_size=32).map(
        tuple
    ),
    perhaps_inner=st.none() | inners,
)


def packed(*values, tag="all"):
    return msgpack.packb([tag, *values])


def changed(index, value):
    return packed(*GOOD[:index], value, *GOOD[index + 1 :])


@given(everything)
def test_decoding_an_encoded_message_gives_the_same_message(message):
    assert CODEC.decode(CODEC.encode(message)) == message


def test_a_message_without_fields_is_its_tag():
    assert CODEC.encode(Nothing()) == msgpack.packb(["none"])
    assert CODEC.decode(msgpack.packb(["none"])) == Nothing()


def test_the_valid_example_for_the_tests_below_is_accepted():
    message = CODEC.decode(packed(*GOOD))
    assert message.many == (Inner(1), Inner(2))
    assert message.small == (Small(Colour.RED, 1),)
    assert (type(message.small[0]), type(message.small[0].colour)) == (Small, Colour)
    assert message.perhaps_inner == Inner(5)


@pytest.mark.parametrize(
    ("index", "value"),
    [
        (0, 1), (0, b"bytes"), (0, None), (0, "x" * 1025),
        (1, "1"), (1, 1.0), (1, True), (1, None),
        (2, "0.5"), (2, True),
        (3, 1), (3, None),
        (4, "text"), (4, [1]),
        (5, "green"), (5, 0), (5, []), (5, None),
        (6, []), (6, [1, 2]), (6, [-1]), (6, 1), (6, None), (6, ["1"]),
        (7, [1]), (7, [[]]), (7, None), (7, "ab"), (7, b""),
        (8, "none"), (8, []),
        (9, [["green", 1]]), (9, [["red", -1]]), (9, [["red"]]), (9, [["red", 1, 1]]),
        (9, [["red", True]]), (9, [[[], 1]]), (9, ["red"]), (9, ["r1"]), (9, None),
        (10, 5), (10, []), (10, [-1]), (10, "x"), (10, [None]),
        (0, {}), (0, {"a": 1}), (7, {}), (1, msgpack.ExtType(1, b"")),
        (1, msgpack.ExtType(1, b"x")), (1, msgpack.Timestamp(1, 0)),
    ],
)  # fmt: skip
def test_a_field_with_a_wrong_type_or_value_is_refused(index, value):
    with pytest.raises(WireError):
        CODEC.decode(changed(index, value))


@pytest.mark.parametrize(
    "data",
    [
        b"",
        packed(*GOOD[:-1]),
        packed(*GOOD, 1),
        packed(*GOOD) + b"\xc0",
        packed(*GOOD)[:-1],
        packed(*GOOD, tag="other"),
        msgpack.packb([]),
        msgpack.packb([1, 2]),
        msgpack.packb([b"none"]),
        msgpack.packb([["none"]]),
        msgpack.packb("none"),
        msgpack.packb({"none": 1}),
        msgpack.packb({}),
        msgpack.packb(None),
        msgpack.packb(msgpack.ExtType(5, b"none")),
        b"\x91\xa4\xff\xff\xff\xff",  # a tag that is not UTF-8
        b"\x92\xa3all\xa2\xed\xa0",  # half a surrogate
        b"\xc1",  # never used in msgpack
    ],
)
def test_data_that_is_not_exactly_one_message_is_refused(data):
    with pytest.raises(WireError):
        CODEC.decode(data)


@pytest.mark.parametrize(("whole", "share"), [(1, 1.0), (-(2**63), -(2.0**63)), (0, 0.0)])
def test_an_integer_is_accepted_for_a_float_field(whole, share):
    read = CODEC.decode(changed(2, whole)).share
    assert (type(read), read) == (float, share)


def test_an_unknown_message_is_named_shortly_and_without_control_characters():
    with pytest.raises(WireError, match="Invalid value") as caught:
        CODEC.decode(msgpack.packb(["\x1b[31m\n" + "x" * 1000]))
    assert str(caught.value).isprintable()
    assert len(str(caught.value)) < 300


def test_a_message_over_the_limit_is_neither_encoded_nor_decoded():
    small = Codec(Nothing, max_bytes=4)
    with pytest.raises(WireError, match="over the limit"):
        small.encode(Nothing())
    with pytest.raises(WireError, match="over the limit"):
        small.decode(msgpack.packb(["none"]))


@pytest.mark.parametrize("depth", [100, 600, 4000])
def test_deeply_nested_arrays_are_refused(depth):
    with pytest.raises(WireError):
        CODEC.decode((b"\x91" * depth + b"\x90")[:4096])


@pytest.mark.parametrize(
    "head", [b"\xdd\xff\xff\xff\xff", b"\xdc\xff\xff", b"\xdf\xff\xff\xff\xff"]
)
def test_an_announced_size_is_refused_before_anything_is_allocated(head):
    with pytest.raises(WireError):
        CODEC.decode(b"\x92\xa3all" + head)


class Point12(Packed, frozen=True, tag="point"):
    x: int


class Point13(Packed, frozen=True, tag="point"):
    x: int
    y: Annotated[int, since(13)] = 0


class Line13(Packed, frozen=True, tag="line"):
    ends: tuple[Point13, ...]


OLD = Codec(Point12, max_bytes=100)
NEW = Codec(Point13 | Line13, max_bytes=100)


def test_an_older_peer_gets_a_message_without_the_fields_that_it_does_not_know():
    assert OLD.decode(NEW.encode(Point13(1, 2), 12)) == Point12(1)
    with pytest.raises(WireError):
        OLD.decode(NEW.encode(Point13(1, 2), 13))


def test_new_fields_are_left_out_inside_other_structs_too():
    assert msgpack.unpackb(NEW.encode(Line13((Point13(1, 2),)), 12)) == ["line", [["point", 1]]]


@pytest.mark.parametrize("version", [None, 13, 14])
def test_a_peer_of_the_same_or_a_later_version_gets_every_field(version):
    assert NEW.decode(NEW.encode(Point13(1, 2), version)) == Point13(1, 2)


def test_the_message_of_an_older_peer_has_the_defaults_of_new_fields():
    assert NEW.decode(OLD.encode(Point12(1))) == Point13(1)
