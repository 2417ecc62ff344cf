import dataclasses
import typing
from collections.abc import Mapping

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossipd.messages import Message, Remedy
from learner.job.forms import Form
from learner.job.plans import Turn
from learner.job.streaming import Fragment, Leg
from learner.protocol import means, messages, sums
from learner.protocol.records import Difference, NearTotal
from learner.protocol.rounds import Contribution
from learner.protocol.slices import EntryLayout

CLASSES = [*typing.get_args(messages.Command), *typing.get_args(messages.Reply)]
TEXT = st.text(max_size=40)
FLOAT = st.floats(allow_nan=False)
BY_TYPE = {
    str: TEXT,
    bytes: st.binary(max_size=40),
    tuple[int, int]: st.tuples(st.integers(-64, 64), st.integers(-64, 64)),
    int: st.integers(-(2**63), 2**63 - 1),
    float: FLOAT,
    bool: st.booleans(),
    float | None: st.none() | FLOAT,
    int | None: st.none() | st.integers(0, 2**40),
    means.DtypeCounts: st.lists(st.tuples(TEXT, st.integers(0, 2**40)), max_size=3).map(tuple),
    tuple[str, ...]: st.lists(TEXT, max_size=4).map(tuple),
    tuple[int, ...]: st.lists(st.integers(0, 2**31), max_size=4).map(tuple),
    tuple[int, ...] | None: st.none() | st.lists(st.integers(-64, 64), max_size=4).map(tuple),
    tuple[float, ...] | None: st.none() | st.lists(FLOAT, max_size=4).map(tuple),
    tuple[float, ...]: st.lists(FLOAT, max_size=4).map(tuple),
    tuple[tuple[str, str, bool], ...]: st.lists(
        st.tuples(TEXT, TEXT, st.booleans()), max_size=4
    ).map(tuple),
    tuple[tuple[float, float, int], ...]: st.sampled_from([(), ((1.5, 0.25, 3),)]),
    tuple[tuple[bool, float, float, int], ...]: st.lists(
        st.tuples(st.booleans(), FLOAT, FLOAT, st.integers(0, 2**31)), max_size=4
    ).map(tuple),
    tuple[str, ...] | None: st.none() | st.lists(TEXT, max_size=4).map(tuple),
    dict[str, str]: st.dictionaries(TEXT, TEXT, max_size=4),
    dict[str, float]: st.dictionaries(TEXT, FLOAT, max_size=4),
    dict[str, typing.Any]: st.dictionaries(TEXT, TEXT | FLOAT, max_size=4),
}


def instances(cls):
    hints = typing.get_type_hints(cls)
    return st.builds(cls, **{f.name: BY_TYPE[hints[f.name]] for f in dataclasses.fields(cls)})


BY_TYPE[dict[str, tuple[int, ...]]] = st.dictionaries(BY_TYPE[str], BY_TYPE[tuple[int, ...]])
BY_TYPE[NearTotal | None] = st.none() | instances(NearTotal)
BY_TYPE[tuple[Difference | None, ...]] = st.lists(st.none() | instances(Difference)).map(tuple)
BY_TYPE[messages.Scores | None] = st.none() | instances(messages.Scores)
BY_TYPE[tuple[sums.Term, ...]] = st.lists(instances(sums.Term), max_size=3).map(tuple)
BY_TYPE[Turn] = instances(Turn)
BY_TYPE[Fragment] = instances(Fragment)
BY_TYPE[Leg | None] = st.none() | instances(Leg)
BY_TYPE[EntryLayout | None] = st.none() | instances(EntryLayout)
BY_TYPE[Form] = st.one_of(
    [st.builds(form, *[TEXT for _ in form.__struct_fields__]) for form in typing.get_args(Form)]
)
BY_TYPE[Contribution] = instances(Contribution)
BY_TYPE[tuple[Contribution, ...]] = st.lists(instances(Contribution), max_size=3).map(tuple)
BY_TYPE[Mapping[str, float] | None] = st.none() | BY_TYPE[dict[str, float]]
BY_TYPE[Message] = st.builds(Message, TEXT, instances(Remedy), page=TEXT)
BY_TYPE[tuple[tuple[int, int], ...]] = st.lists(BY_TYPE[tuple[int, int]], max_size=3).map(tuple)
BY_TYPE[tuple[tuple[int, ...], ...]] = st.lists(BY_TYPE[tuple[int, ...]], max_size=3).map(tuple)


@pytest.mark.parametrize("kind", CLASSES)
@settings(max_examples=8)
@given(data=st.data())
def test_an_encoded_message_is_decoded_again(kind, data):
    message = data.draw(instances(kind))
    assert messages.decode(messages.encode(message)) == message


@given(st.binary(max_size=60))
def test_invalid_data_raises_value_error(data):
    try:
        messages.decode(data)
    except ValueError:
        return


@pytest.mark.parametrize(
    "fields",
    [
        {"a": 1},
        [],
        ["Nothing"],
        ["Snapshot", 1, True, 2],
        ["RunLocal"],
        3,
        {},
        [[1]],
        [{}],
        None,
        "Snapshot",
    ],
)
def test_an_unknown_kind_or_wrong_field_count_raises_value_error(fields):
    with pytest.raises(ValueError):
        messages.decode(msgpack.packb(fields))


def test_restart_is_false_by_default():
    assert messages.RunLocal(3).restart is False
    assert messages.decode(msgpack.packb(["RunLocal", 3, True])) == messages.RunLocal(3, True)


@pytest.mark.parametrize(
    "message",
    [
        messages.LocalDone(1, None, 0, 0.1),
        messages.Mixed(1, None, None, 0.1, None, None, ()),
        messages.Evaluated(1, None, None, 0),
    ],
)
def test_none_values_stay_none(message):
    assert messages.decode(messages.encode(message)) == message
