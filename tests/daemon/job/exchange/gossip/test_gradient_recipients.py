"""Who can fetch a message that has a mean gradient."""

from dataclasses import replace

import pytest

from daemon.job.exchange.edges import ASK
from daemon.job.exchange.inbox import MODEL, NEWEST, STREAM
from overlay.transfer.data_link import FetchFailed
from overlay.wire.messages import Want


async def test_a_member_that_is_no_partner_gets_the_model_but_no_gradient(peers, small_job):
    job = replace(
        small_job,
        algorithm=replace(small_job.algorithm, name="scaffold"),
        training=replace(small_job.training, min_peers=2),
    )
    async with peers() as start:
        a = await start("a", job=job, work_s=2)
        partner = await start("b", work_s=2)
        onlooker = await start("c", learner={"enabled": False})
        onlooker.overlay.describe_me(learner=False)
        await a.until(lambda: a.progress.position.round == 2)

        async def size_for(peer, stream, version):
            blob = await a.job.provide(peer.id, Want(1, a.job.run, stream, version))
            return len(blob.data)

        assert await size_for(partner, STREAM, 2) > await size_for(onlooker, MODEL, NEWEST)
        for stream, version in ((STREAM, 2), (STREAM, NEWEST), (ASK, NEWEST)):
            with pytest.raises(FetchFailed, match="only for its partners"):
                await size_for(onlooker, stream, version)
