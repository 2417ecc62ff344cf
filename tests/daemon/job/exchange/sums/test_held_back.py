"""A member of masked sums whose update the guard has held back."""

from dataclasses import replace

import pytest

from gossipd.messages import Message
from learner.protocol.messages import RunLocal
from learner.protocol.sums import OfferSum
from tests.daemon.job.exchange.sums import test_exchange
from tests.daemon.job.exchange.sums.test_exchange import ROUNDS, begin, finish, reach, sums_of

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")
job = test_exchange.job


def hold_back(peer, number):
    """Let the learner answer once as it does for a script's outlier in round `number`."""
    learner = peer.learner
    call = learner.call

    async def answer(command, *arguments, **options):
        if isinstance(command, RunLocal) and command.round == number:
            done, payload = await call(replace(command, rests=True), *arguments, **options)
            return replace(done, outlier=Message("held back")), payload
        reply, payload = await call(command, *arguments, **options)
        if isinstance(command, OfferSum) and command.round == number:
            learner.call = call
            reply = replace(reply, is_held_back=True)
        return reply, payload

    learner.call = answer


@pytest.mark.parametrize(("names", "repeats"), [("abc", 1), ("abcd", 0)])
async def test_it_trains_again_if_the_group_is_too_small_without_it(peers, job, names, repeats):
    async with peers() as start:
        started = await begin(start, names, job)
        member = started[1]
        await reach(member, 1)
        hold_back(member, ROUNDS)
        await finish(started)
        trained = [command for command in member.learner.commands if isinstance(command, RunLocal)]
        assert len(trained) == ROUNDS + repeats
        assert all(len(sums_of(peer)) == ROUNDS for peer in started)
        assert "held back" in member.progress.to_json()["warnings"]
        assert "outlier" in [event["kind"] for event in member.saw("train.warning")]
