"""External algorithms, rules and topologies at peers in memory."""

import dataclasses

from learner.job.settings import Algorithm, Gossip, Partition, Robust, Training

CODE = "tests.own_code"


def with_topology(job, name, **training):
    return dataclasses.replace(
        job, gossip=Gossip(f"{CODE}:{name}"), training=Training(rounds=6, **training)
    )


async def test_peers_train_with_code_that_their_owners_allowed(peers, small_job):
    job = dataclasses.replace(
        with_topology(small_job, "ring", min_peers=3),
        algorithm=Algorithm(f"{CODE}:Lazy", options={"share": 1.0}),
        robust=Robust(rule=f"{CODE}:weighted"),
    )
    allow = {"allow": job.local_names()}
    async with peers() as start:
        all_of_them = [await start("a", job=job), await start("b", learner=allow)]
        all_of_them.append(await start("c", learner=allow))
        for peer in all_of_them:
            await peer.until_state("finished")
            assert peer.progress.state == "finished"
            assert peer.saw("train.round")[-1]["mixed"] == 2


async def test_a_topology_is_not_called_without_its_owners_permission(peers, small_job):
    async with peers() as start:
        await start("a", job=with_topology(small_job, "ring"))
        stranger = await start("b")
        await stranger.until_state("failed")
        assert f"{CODE}:ring" in str(stranger.progress.reason)
        assert "gossipctl allow" in str(stranger.progress.reason)
        graph = stranger.overlay.graph
        assert graph.choice.own is None
        stranger.job.spreader.allow((f"{CODE}:ring",), "member")
        await stranger.until_state("finished")
        assert graph.choice.own is not None


async def test_a_topology_without_a_graph_pauses_training_until_it_has_one(peers, small_job):
    job = with_topology(small_job, "even_only", min_peers=3)
    job = dataclasses.replace(job, partition=Partition(parts=4))
    allow = {"allow": job.local_names()}
    async with peers() as start:
        there = [await start("a", job=job)]
        there += [await start(name, learner=allow) for name in "bc"]
        for peer in there:
            await peer.until_state("failed")
            assert "no graph of 3 peers" in str(peer.progress.reason)
            assert "it pairs peers" in str(peer.progress.reason)
            (told,) = peer.saw("train.failed")
            assert told == {"kind": "job", "reason": str(peer.progress.reason)}
        there.append(await start("d", learner=allow))
        for peer in there:
            await peer.until_state("finished")
