from types import SimpleNamespace

from daemon.job.exchange.inbox import Gathered, Received
from daemon.job.exchange.interface import Trained
from daemon.job.exchange.outbox import Outgoing
from daemon.job.monitors.twins import TWINS, Twins

MINE, EQUAL, OTHER = bytearray(5000), memoryview(bytes(5000)), bytes(4999) + b"x"


async def warnings_in(rounds):
    """Return the warnings by round. Each of `rounds` has the messages by sender."""
    warnings = {}

    async def warn(kind, text):
        warnings[number] = text

    view = SimpleNamespace(round_of=lambda peer: 0, announced=lambda peer, number: None)
    twins = Twins(SimpleNamespace(view=view, name_of=str), warn)
    for number, messages in enumerate(rounds, 1):
        gathered = Gathered({peer: Received(number, data) for peer, data in messages.items()})
        await twins.before_mixing(Trained(number, Outgoing(MINE), 0.0, False), gathered)
    return warnings


async def test_equal_messages_in_successive_rounds_are_told_once():
    assert await warnings_in([{"a": OTHER, "b": EQUAL}] * 4) == {2: TWINS.format("b")}


async def test_a_single_equal_round_can_be_a_learning_rate_of_0():
    assert not await warnings_in({"b": theirs} for theirs in [EQUAL, OTHER, EQUAL, bytes(3)])
