"""Daemons choose the algorithm of a job for scripts, and change it for an older member."""

import json

import pytest
import torch
import trio

from daemon.control.errors import RpcError
from tests.gossipd.conftest import Script

SCRIPT = {"model": {"name": "script"}}


async def shown(peer):
    return json.loads(json.dumps(await peer.call("job.show")))


async def algorithm_at(peer):
    algorithm = (await shown(peer))["job"]["algorithm"]
    return algorithm["name"], algorithm["weighting"]


async def submit_copy(peer, *, rounds=None, **facts):
    """Submit the current job again, as a script does."""
    job = (await shown(peer))["job"]
    job["training"]["rounds"] = rounds or job["training"]["rounds"]
    return await peer.call("job.submit", job=job, **facts)


def count_as_older(member, *, at):
    """Let a peer take a member for one of 0.4.0. tests/releases has the real one."""
    at.catalogue.versions.protocols = lambda: {member.id: 20}


async def until_all_have_the_job(author, *others):
    for peer in others:
        await peer.until(
            lambda peer=peer: peer.job.run == author.job.run and peer.job.defaults.current()
        )


async def test_the_leaders_script_decides_and_its_partners_learn_why(peers):
    async with peers() as start:
        ann = await start("ann", learner={"enabled": False})
        bob = await start("bob", learner={"enabled": False})
        first = await ann.call("job.submit", job=SCRIPT)
        assert await algorithm_at(ann) == ("scaffold", "equal")
        assert await submit_copy(ann, uncorrected="") == first
        await submit_copy(ann, uncorrected="", has_samples=True)
        assert await algorithm_at(ann) == ("scaffold", "samples")
        await submit_copy(ann, uncorrected="no optimizer\x1b", has_samples=True)
        await until_all_have_the_job(ann, bob)
        assert await algorithm_at(bob) == ("dpsgd", "samples")
        assert (await shown(bob))["fallback"] == (
            "this job uses dpsgd, not scaffold: the leader's script cannot correct its gradients"
            " (no optimizer\\x1b)"
        )
        await submit_copy(ann, uncorrected="")  # the owner has mended the script
        assert await algorithm_at(ann) == ("scaffold", "equal")


async def test_a_scripts_copy_does_not_replace_a_job_that_its_owner_submits_meanwhile(peers):
    async with peers() as start:
        ann = await start("ann", learner={"enabled": False})
        await ann.call("job.submit", job=SCRIPT)
        read = await shown(ann)
        copy = {"job": read["job"], "uncorrected": "", "has_samples": True, "copy_of": read["run"]}
        own = await ann.call("job.submit", job=SCRIPT | {"training": {"rounds": 2}})
        with pytest.raises(RpcError, match="another job was submitted meanwhile"):
            await ann.call("job.submit", **copy)
        assert ann.job.run == own["run"]


@pytest.mark.parametrize(
    ("named", "after"), [({}, "dpsgd"), ({"algorithm": "scaffold"}, "scaffold")]
)
async def test_only_a_default_gives_way_also_after_an_older_script_has_planned(peers, named, after):
    async with peers() as start:
        ann = await start("ann", learner={"enabled": False})
        await ann.call("job.submit", job=SCRIPT)
        await ann.call("job.submit", job=SCRIPT | named)
        await submit_copy(ann, rounds=7)
        await ann.call("job.pause")
        bob = await start("bob", learner={"enabled": False})
        await ann.until(lambda: bob.id in ann.overlay.links)
        count_as_older(bob, at=ann)
        await trio.sleep(5)
        assert await algorithm_at(ann) == ("scaffold", "equal")  # a new run would end the pause
        await ann.call("job.resume")
        await trio.sleep(5)
        assert await algorithm_at(ann) == (after, "equal")
        assert (await shown(ann))["job"]["training"]["rounds"] == 7


async def test_a_partner_approves_again_only_what_tells_more(peers):
    async with peers() as start:
        ann = await start("ann", learner={"enabled": False})
        bob = await start("bob", learner={"enabled": False, "approve": "always"})
        await ann.call("job.submit", job=SCRIPT)
        await until_all_have_the_job(ann, bob)
        await bob.call("job.approve", run=bob.job.run)
        await submit_copy(ann, uncorrected="", has_samples=True)
        await until_all_have_the_job(ann, bob)
        assert bob.job.board.unapproved
        assert (await shown(bob))["changed_keys"] == ["algorithm.weighting"]
        await submit_copy(ann, uncorrected="no optimizer")
        await until_all_have_the_job(ann, bob)
        assert not bob.job.board.unapproved


async def test_a_member_does_not_count_in_sums_because_the_run_gave_way_to_it(peers):
    async with peers() as start:
        members = [await start(name, learner={"enabled": False}) for name in "abc"]
        ann, bob, _ = members
        await ann.until(lambda: len(ann.overlay.links) == 2)
        await ann.call("job.submit", job=SCRIPT | {"privacy": {"secure_aggregation": True}})
        await until_all_have_the_job(ann, bob)
        approved = {member.id for member in members}
        await bob.job.spreader.approve_members(bob.job.posted, approved)
        late = await start("late", learner={"enabled": False})
        await ann.until(lambda: late.id in ann.overlay.links)
        count_as_older(late, at=ann)
        await bob.until(lambda: bob.job.posted.job.algorithm.name == "dpsgd")
        assert ann.local.approvals.named == bob.local.approvals.named == approved


async def test_a_member_does_not_count_in_sums_because_a_script_begins_its_next_run(peers):
    async with peers() as start:
        members = [await start(name, learner={"enabled": False}) for name in "abc"]
        ann = members[0]
        await ann.until(lambda: len(ann.overlay.links) == 2)
        await ann.call("job.submit", job=SCRIPT | {"privacy": {"secure_aggregation": True}})
        approved = {member.id for member in members}
        await ann.job.spreader.approve_members(ann.job.posted, approved)
        late = await start("late", learner={"enabled": False})
        await ann.until(lambda: late.id in ann.overlay.links)
        answer = await ann.call("script.find_run", name="fold0")
        await ann.call("job.submit", job=answer["job"], copy_of=answer["run"], uncorrected="")
        assert ann.job.posted.job.experiment.run == "fold0"
        assert ann.local.approvals.named == approved


@pytest.mark.parametrize(("begins", "disk_s"), [({}, 0), ({"start": "fresh"}, 0), ({}, 5)])
async def test_a_run_that_gives_way_goes_on_at_its_round(peers, begins, disk_s):
    async with peers() as start:
        ann = await start("ann", work_s=1.0)
        bob = await start("bob", work_s=1.0)
        await ann.until(lambda: bob.id in ann.overlay.links)
        training = {"rounds": 20, "local_steps": 2, "min_peers": 2, "checkpoint_every": 100}
        # The scripts' loss is their count of steps. It jumps while they train without a learner,
        # for as long as their threads get to run, and the guard would discard steps for that.
        training["guard"] = False
        await ann.call("job.submit", job=SCRIPT | {"training": training | begins})
        scripts = [Script(peer.config.data_dir, {"w": torch.zeros(2)}) for peer in (ann, bob)]
        await ann.until(lambda: ann.progress.position.round >= 5)
        store_job = ann.job.spreader._sign_and_store

        async def store_job_slowly(*arguments):
            saved_round = ann.progress.checkpoint.round
            await trio.sleep(disk_s)
            assert ann.progress.position.round <= saved_round + 1
            return await store_job(*arguments)

        ann.job.spreader._sign_and_store = store_job_slowly
        count_as_older(bob, at=ann)
        await bob.until(lambda: bob.job.posted.job.algorithm.name == "dpsgd")
        for peer in (ann, bob):
            await peer.until(lambda peer=peer: peer.saw("train.continued"))
            assert peer.saw("train.continued")[0]["round"] >= 5
            await peer.until_state("finished")
        rounds = [peer.saw("train.continued")[0]["round"] for peer in (ann, bob)]
        skipped_rounds = max(rounds) - min(rounds)
        assert skipped_rounds <= 1
        # No step counts twice. A peer that is a round behind jumps to its partner's round, perhaps
        # without that round's two steps, which are one step of the mean.
        for script in scripts:
            assert script.ended().model["w"].tolist() in ([-40] * 2, [-40 + skipped_rounds] * 2)


async def test_a_job_with_a_delay_gets_scaffold_only_without_a_member_of_0_5_0(peers):
    delayed = SCRIPT | {"training": {"delay": 1}}
    async with peers() as start:
        ann = await start("ann", learner={"enabled": False})
        await ann.call("job.submit", job=delayed)
        assert await algorithm_at(ann) == ("scaffold", "equal")
        bob = await start("bob", learner={"enabled": False})
        await ann.until(lambda: bob.id in ann.overlay.links)
        ann.catalogue.versions.protocols = lambda: {bob.id: 21}
        await bob.until(lambda: bob.job.posted and bob.job.posted.job.algorithm.name == "dpsgd")
        await ann.call("job.submit", job=SCRIPT)
        assert await algorithm_at(ann) == ("scaffold", "equal")
        await ann.call("job.submit", job=delayed)
        assert await algorithm_at(ann) == ("dpsgd", "equal")
