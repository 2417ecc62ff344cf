"""All methods that take a member's name read it in the same way; peers in memory."""

from dataclasses import replace

import pytest
import trio

from daemon.catalogue import Terms
from daemon.control.errors import Code, RpcError
from learner.job.settings import Study
from learner.protocol.messages import Configure
from tests.daemon.averaging.callers import average, members, together, with_arithmetic

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")

METHODS = ("network.revoke", "network.deputize", "relay.remove", "train.block", "train.unblock")


async def refusal(peer, method, word):
    with pytest.raises(RpcError) as caught:
        await peer.call(method, peer=word)
    assert caught.value.code == Code.UNKNOWN_PEER
    return caught.value


async def lose(founder, peer):
    peer.vanish()
    await founder.until(lambda: not founder.overlay.members.is_live(peer.id))


async def with_bob_set_up_anew(start):
    ann, old = await members(start, ["ann", "bob"])
    await lose(ann, old)
    new = await start("new", node={"name": "bob"}, prepare=with_arithmetic)
    await ann.until(lambda: new.id in ann.overlay.links)
    return ann, old, new


async def test_a_name_of_two_machines_excludes_neither_until_one_is_revoked(peers):
    async with peers(certified=True) as start:
        ann, old, new = await with_bob_set_up_anew(start)
        for method in METHODS:
            error = await refusal(ann, method, "bob")
            assert error.data["candidates"] == sorted([old.id, new.id])
        assert not ann.overlay.members.revocations
        assert not ann.local.trust.blocked

        await ann.call("train.block", peer=old.id[:5])
        assert await ann.call("train.unblock", peer="bob") == {"peer": old.id, "blocked": False}
        assert (await ann.call("network.revoke", peer=old.id[:8]))["revoked"] == old.id
        assert await ann.call("train.block", peer="bob") == {"peer": new.id, "blocked": True}


async def test_average_takes_the_live_one_of_two_machines_with_one_name(peers):
    async with peers(certified=True) as start:
        ann, _, new = await with_bob_set_up_anew(start)
        mean, _ = await together(average(ann, 1, peers=["bob"]), average(new, 3, peers=["ann"]))
        assert (mean.peers, mean.value[0]) == (["ann", "bob"], 2)

        third = await start("third", node={"name": "bob"})
        await ann.until(lambda: third.id in ann.overlay.links)
        error = await average(ann, 1, key="again", peers=["bob"])
        assert (error.why, error.peers) == ("invalid", sorted([new.id[:8], third.id[:8]]))


@pytest.mark.parametrize("named_in", ["first job", "added job", "ticket"])
async def test_a_site_without_a_member_is_not_a_member_that_has_its_name(
    peers, small_job, named_in
):
    study = replace(small_job, name="ward", study=Study(sites=("North", "Lake")))
    async with peers(certified=True) as start:
        north, outsider = await start("North"), await start("Lake")
        if named_in == "first job":
            await north.job.spreader.submit(study)
        elif named_in == "added job":
            await north.catalogue.add(study, Terms())
        else:
            await north.call("network.invite", site="Lake")
        await trio.sleep(1)
        for method in METHODS:
            assert "no member is certified" in str(await refusal(north, method, "Lake"))
        error, theirs = await together(
            average(north, 1, peers=["Lake"]), average(outsider, 3, peers=[north.id], timeout=9)
        )
        assert (error.why, error.was_read) == ("invalid", False)
        assert theirs.why is not None

        lake = await start("pc", site="Lake")
        assert (await north.call("train.block", peer="Lake"))["peer"] == lake.id


async def test_a_sites_member_can_be_revoked_before_its_record_is_known(peers):
    async with peers(certified=True) as start:
        north = await start("North")
        north.local.sites.add("k" * 52, "Lake")
        with pytest.raises(RpcError, match="try again when it is online"):
            await north.call("network.deputize", peer="Lake")
        assert (await north.call("network.revoke", peer="Lake"))["revoked"] == "k" * 52


async def test_without_certificates_a_site_is_the_member_with_its_name(peers, small_job):
    async with peers() as start:
        north, lake = await start("North"), await start("Lake")
        await north.job.spreader.submit(replace(small_job, study=Study(sites=("North", "Lake"))))
        await trio.sleep(1)
        assert (await north.call("train.block", peer="Lake"))["peer"] == lake.id


async def test_a_peer_cannot_block_itself_and_can_unblock_a_forgotten_one(peers):
    async with peers() as start:
        ann = await start("ann")
        assert "cannot block itself" in str(await refusal(ann, "train.block", "ann"))
        await ann.job.block("g" * 52, True)
        assert await ann.call("train.unblock", peer="ggg") == {"peer": "g" * 52, "blocked": False}
        assert not ann.local.trust.blocked


async def test_an_attacker_finds_its_accomplices_and_logs_an_unknown_one(peers, small_job, caplog):
    lie = {"attack": "SignFlipping", "accomplices": ("Lake", "zoe")}
    async with peers(certified=True) as start:
        north = await start("North", lie=lie)
        lake = await start("pc", site="Lake")
        await north.job.spreader.submit(small_job)
        await north.until(lambda: north.learners and north.learners[0].commands)
        [configure] = [c for c in north.learners[0].commands if isinstance(c, Configure)]
    assert configure.accomplices == (lake.id,)
    assert "treated as honest: no known peer is called 'zoe'" in caplog.text
