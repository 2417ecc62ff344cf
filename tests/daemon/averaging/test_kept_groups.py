"""Calls that repeat a key: their numbers, and what the kept group saves."""

from collections import Counter

import pytest
import torch
import trio

from daemon.averaging.partners import Partners
from tests.daemon.averaging.callers import average, members, together

ABC = ["a", "b", "c"]
GRACE_S = 2


@pytest.fixture
def notes(monkeypatch):
    """Count the notes of all peers by their kinds."""
    counts = Counter()
    send = Partners.send

    def counted(partners, peer, note):
        counts[type(getattr(note, "note", note)).__name__] += 1
        send(partners, peer, note)

    monkeypatch.setattr(Partners, "send", counted)
    return counts


async def all_average(group, **parameters):
    return await together(*(average(peer, n, **parameters) for n, peer in enumerate(group)))


@pytest.mark.parametrize("masking", [{}, {"masked": True, "peers": ABC}], ids=["plain", "masked"])
@pytest.mark.parametrize("lag_s", [0, 1])
async def test_a_repeated_call_takes_two_notes_a_member_and_two_round_trips(
    peers, notes, masking, lag_s
):
    async with peers() as start:
        start.network.one_way_s = 0.05
        a, b, c = await members(start, ABC)
        await all_average([a, b, c], **masking)
        await trio.sleep(1)
        notes.clear()
        means = await together(
            average(a, 1, **masking),
            average(b, 2, after_s=lag_s / 2, **masking),
            average(c, 6, after_s=lag_s, **masking),
        )
        await trio.sleep(10)
    assert [(mean.number, mean.peers) for mean in means] == [(2, ABC)] * 3
    assert [mean.value[0] for mean in means] == pytest.approx([3] * 3)
    assert notes == {"AverageAgain": 6, "SumState": 6}
    assert means[2].took_s < 0.21


async def test_members_that_do_not_call_cost_one_grace_period(peers):
    async with peers() as start:
        a, b, c, _ = await members(start, "abcd")
        took_s = [(await all_average([a, b, c]))[0].took_s for _ in range(2)]
        for _ in range(3):  # the program of c has gone
            mean, _ = await all_average([a, b])
            took_s.append(mean.took_s)
    assert took_s == pytest.approx([GRACE_S, 0, GRACE_S, 0, 0], abs=0.2)
    assert (mean.number, mean.peers) == (5, ["a", "b"])


@pytest.mark.parametrize("one_way_s", [0, 0.05])
async def test_a_newcomer_gets_into_a_tight_loop(peers, one_way_s):
    async def loop(peer, *, after_s=0):
        await trio.sleep(after_s)
        answers = [await average(peer, 1)]
        while answers[-1].why or answers[-1].number < 12:
            answers.append(await average(peer, 1, after_s=0.1))
        return answers

    async with peers() as start:
        start.network.one_way_s = one_way_s
        a, b, c = await members(start, ABC)
        await all_average([a, b])
        first, _, late = await together(loop(a), loop(b), loop(c, after_s=0.25))
    assert [mean.number for mean in first] == list(range(2, 13))
    assert [answer.why for answer in late[2:]] == [None] * (len(late) - 2)
    assert late[-1].peers == ABC
    assert max(mean.took_s for mean in first) < 1


async def test_two_groups_with_one_key_find_each_other_after_a_cut(peers):
    async with peers() as start:
        group = await members(start, "abcd")
        await all_average(group)
        start.cut_off("c", "d")
        await trio.sleep(20)
        await all_average(group)
        await all_average(group[:2])
        start.cut_off()
        await group[0].until(lambda: all(len(peer.overlay.links) == 3 for peer in group))

        async def until_a_mean(peer):
            while (answer := await average(peer, 1, after_s=0.1)).why or len(answer.peers) < 4:
                assert answer.why in (None, "late")
            return answer.number

        with trio.fail_after(10):
            numbers = await together(*map(until_a_mean, group))
    assert len(set(numbers)) == 1


async def test_the_kept_group_obeys_each_calls_limits(peers):
    async with peers() as start:
        a, b, c = await members(start, ABC)
        await all_average([a, b, c])
        errors = await together(average(a, 1), average(b, 1), average(c, torch.zeros(4)))
        assert [error.why for error in errors] == ["shapes"] * 3
        await trio.sleep(1)
        errors = await all_average([a, b, c], min_peers=4, timeout=3)
        assert [error.why for error in errors] == ["timeout"] * 3
        waited, _ = await all_average([a, b], min_peers=3, timeout=3)
        assert "has 2; no call came from c" in waited.message
        named = {"peers": ["a", "b"]}
        mean, _, outside = await together(
            average(a, 1, **named), average(b, 3, **named), average(c, 9, timeout=3)
        )
    assert (mean.number, mean.peers, outside.why) == (2, ["a", "b"], "timeout")


async def test_an_offer_ends_with_its_caller(peers):
    async with peers() as start:
        a, b, c = await members(start, ABC)
        await all_average([a, b, c])
        _, mean, _ = await together(
            average(a, 9, leaves_after_s=1), average(b, 1, after_s=2), average(c, 3, after_s=2)
        )
        assert not b.saw("average.retry")
    assert (mean.peers, mean.value[0]) == (["b", "c"], 2)


async def test_a_tensor_from_an_older_mean_is_refused(peers):
    async with peers() as start:
        a, b, c = await members(start, ABC)
        await all_average([a, b], after=0)
        here = await average(a, 9, after=0)
        elsewhere = await average(c, 9, after=0)
        assert not (await c.call("privacy.sent"))["sent"]
    for error in (here, elsewhere):
        assert error.why == "late"
        assert "follows mean 0 of the key 'k', whose last mean is 1" in error.message


async def test_programs_carry_their_number_over_a_restart_of_all_daemons(peers):
    async with peers() as start:
        group = await members(start, "ab")
        assert [mean.number for mean in await all_average(group, after=41)] == [42, 42]


async def test_a_program_with_an_older_checkpoint_is_told_and_can_follow(peers):
    async with peers() as start:
        a, b = await members(start, "ab")
        _, error = await together(
            average(a, 5, after=41, timeout=9), average(b, 4, after=40, timeout=8, after_s=0.5)
        )
        assert "a called for mean 42, not 41" in error.message
        _, mean = await together(average(a, 5, after=41), average(b, 4, after=41, weight=0))
    assert (mean.number, mean.value[0]) == (42, 5)


async def test_a_wrong_number_harms_only_its_caller(peers):
    async with peers() as start:
        a, b, c = await members(start, ABC)
        await all_average([a, b], after=0)
        error, mean, _ = await together(
            average(c, 9, after=500, timeout=9),
            *(average(p, 1, after=1, after_s=1) for p in (a, b)),
        )
        assert (error.why, mean.number) == ("timeout", 2)
        assert "called for mean 2, not 501" in error.message
        assert (await average(c, 9)).why == "late"
        assert [mean.number for mean in await all_average([a, b, c])] == [3] * 3


async def test_a_refused_tensor_leaves_the_others_offers_open(peers):
    async def twice(peer):
        assert (await average(peer, torch.nan, after_s=1)).why == "values"
        return await average(peer, 3, after_s=1)

    async with peers() as start:
        a, b = await members(start, "ab")
        await all_average([a, b])
        mean, _ = await together(twice(a), average(b, 1))
    assert (mean.why, mean.took_s < 0.1) == (None, True)


async def test_an_offer_may_overtake_the_end_of_the_first_mean(peers, monkeypatch):
    send = Partners.send
    put, delayed = trio.open_memory_channel(1000)

    def send_slowly_from_c_to_a(partners, peer, note):
        if (partners.overlay.my_id, peer) == (c.id, a.id):
            put.send_nowait((trio.current_time() + 0.1, partners, peer, note))
        else:
            send(partners, peer, note)

    async def deliver():
        async for due, *arguments in delayed:
            await trio.sleep_until(due)
            send(*arguments)

    async def loop(peer):
        return [await average(peer, 1, after_s=0.02, masked=True, peers=ABC) for _ in range(3)]

    async with peers() as start, trio.open_nursery() as nursery:
        start.network.one_way_s = 0.005
        a, b, c = await members(start, ABC)
        nursery.start_soon(deliver)
        monkeypatch.setattr(Partners, "send", send_slowly_from_c_to_a)
        loops = await together(*map(loop, (a, b, c)))
        nursery.cancel_scope.cancel()
    assert {(mean.why, mean.took_s < 1) for means in loops for mean in means} == {(None, True)}
