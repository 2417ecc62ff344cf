"""Of signed messages that were changed, nothing is believed but what somebody said."""

import pytest
import trio
from hypothesis import given

from overlay.membership.signatures import NoSigner
from overlay.membership.verification import believed
from overlay.wire.messages import CONTROL, News
from tests.fuzz.contract import Broken
from tests.fuzz.inputs import TARGETS, check, inputs, quick
from tests.fuzz.targets import believing
from tests.fuzz.world import World


@quick
@given(inputs("credence"))
def test_whatever_a_neighbour_says(data):
    check("credence", data)


def test_what_was_truly_said_is_believed():
    world = World(1)
    for message in world.words():
        heard = believed(message, world.judge, world.table)
        if isinstance(message, News):
            assert heard == message
            assert [f.votes for f in heard.fates] == [f.votes for f in message.fates]
    for data in TARGETS["credence"].corpus:
        check("credence", data)


def test_a_member_whose_certificate_has_expired_accuses_nobody(monkeypatch):
    world = World(1)
    news = next(word for word in world.words() if isinstance(word, News) and word.accusations)
    monkeypatch.setattr(type(world.judge), "has_expired", lambda signer, record: True)
    heard = believed(news, world.judge, world.table)
    assert heard.accusations == ()
    assert heard.fates == news.fates


def test_a_notary_that_believes_everything_would_be_noticed():
    world = World(1)
    world.judge = NoSigner(world.people[0].record.peer_id)
    changed = CONTROL.encode(world.words()[0]).replace(b"again", b"AGAIN")
    with pytest.raises(Broken):
        trio.run(believing, world, changed)
