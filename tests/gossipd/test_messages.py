import pickle

import pytest

from gossipd.messages import NO_MESSAGE, Message, Remedy
from learner.errors import LearnerError
from learner.protocol import messages

DECIMAL = Remedy("give --decimal ,", page="choose the decimal mark", field="decimal")
UNCLEAR = Message("1.234 is unclear", Remedy("see gossipd manual data", page=""), DECIMAL, "or ask")


def test_each_reader_gets_the_remedies_that_it_can_follow():
    assert str(UNCLEAR) == "1.234 is unclear; see gossipd manual data; give --decimal ,; or ask"
    assert str(UNCLEAR.for_page()) == "1.234 is unclear; choose the decimal mark; or ask"
    assert UNCLEAR.for_page().advice == "choose the decimal mark; or ask"
    assert UNCLEAR.field == UNCLEAR.for_page().field == "decimal"


@pytest.mark.parametrize("name", ["years in the job", "a; b", "--time", "gossipctl. peer"])
def test_a_quoted_name_stays_as_it_is(name):
    shown = UNCLEAR.prefixed(f"{name}: ").with_remedies(f"or drop {name}").for_page()
    assert shown.text == f"{name}: 1.234 is unclear"
    assert shown.advice == f"choose the decimal mark; or ask; or drop {name}"


def test_whole_sentences_are_joined_without_semicolons():
    assert str(Message("Is it so?", "Look.", "", "Ask.")) == "Is it so? Look. Ask."


def test_an_empty_message_is_false():
    assert not NO_MESSAGE
    assert str(NO_MESSAGE) == ""


def test_any_exception_carries_a_message():
    assert str(ValueError(UNCLEAR)) == str(UNCLEAR)
    assert Message.of(ValueError(UNCLEAR)) == UNCLEAR
    assert Message.of(OSError(2, "gone")) == Message("[Errno 2] gone")


def test_a_message_reaches_another_process_whole():
    assert pickle.loads(pickle.dumps(LearnerError("data", UNCLEAR))).message == UNCLEAR
    failed = messages.Failed("data", UNCLEAR)
    assert messages.decode(messages.encode(failed)) == failed
