"""Daemons choose the algorithm of a job for scripts."""

import json

import pytest

from daemon.control.errors import RpcError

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


async def test_a_job_with_a_delay_gets_scaffold(peers):
    delayed = SCRIPT | {"training": {"delay": 1}}
    async with peers() as start:
        ann = await start("ann", learner={"enabled": False})
        await ann.call("job.submit", job=delayed)
        assert await algorithm_at(ann) == ("scaffold", "equal")
