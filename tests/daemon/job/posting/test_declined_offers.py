"""A decline answers the script that was offered then, and no later one."""

from daemon.advice.headline import headline
from learner.job import reasons
from tests.daemon.job.posting.test_approval_keeper import member, members, submitted

TAKES_OFFERS = {"learner": {"script": "python {offer}"}}


def offering(digit, number=1):
    experiment = {"number": number, "config": {"lr": number}, "script": digit * 64}
    return {"model": {"name": "script"}, "experiment": experiment}


async def until_leader_reads(leader, partner, code):
    await leader.until(lambda: leader.job.left_out.members().get(partner.id) == reasons.TEXTS[code])


async def test_only_a_new_text_is_announced_until_it_is_declined_too(peers):
    async with peers() as start:
        a = await member(start, "a")
        b = await member(start, "b", present=[a], **TAKES_OFFERS)
        await submitted(a, offering("1"), b)
        await b.call("job.decline")
        await submitted(a, offering("1", 2), b)
        await until_leader_reads(a, b, reasons.DECLINED)
        assert headline(b.node, b.job).tone == "quiet"
        await submitted(a, offering("2", 3), b)
    async with peers() as start:
        a = await member(start, "a")
        b = await member(start, "b", present=[a], **TAKES_OFFERS)
        await until_leader_reads(a, b, reasons.ASKED_AGAIN)
        assert headline(b.node, b.job).tone == "attention"
        assert "new script" in b.job.obstacle
        await b.call("job.decline")
        await until_leader_reads(a, b, reasons.DECLINED)
        assert headline(b.node, b.job).tone == "quiet"


async def test_an_owner_who_has_withdrawn_or_has_its_own_script_is_left_alone(peers):
    async with peers() as start:
        a, b = await members(start, "ab")
        c = await member(start, "c", present=[a, b], **TAKES_OFFERS)
        await submitted(a, offering("1"), b, c)
        await b.call("job.decline")
        await c.call("job.withdraw")
        await submitted(a, offering("2", 2), b, c)
        assert [headline(peer.node, peer.job).tone for peer in (b, c)] == ["quiet", "quiet"]
