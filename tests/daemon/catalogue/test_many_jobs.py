"""What a catalogue of many jobs costs a peer that trains none of them."""

import dataclasses

import trio

from daemon.catalogue import Terms
from learner.job.settings import Job

# Beyond 7 members, a peer has six links, however many there are.
PEERS, JOBS, IDLE_S = 16, 20, 120.0


def sent(peer):
    return peer.overlay.traffic().control_sent


async def test_an_idle_peer_sends_nothing_about_twenty_jobs(peers, seldom_heartbeats):
    async with peers() as start:
        everybody = [await start(f"p{n}", learner={"enabled": False}) for n in range(PEERS)]
        first, idle = everybody[0], everybody[-1]
        await idle.until(lambda: len(idle.overlay.members.live()) == PEERS)
        await trio.sleep(IDLE_S)

        async def idle_bytes():
            before = sent(idle)
            await trio.sleep(IDLE_S)
            return sent(idle) - before

        without = await idle_bytes()
        before = sent(idle)
        for number in range(JOBS):
            await first.catalogue.add(dataclasses.replace(Job(), name=f"job {number}"), Terms())
        await idle.until(lambda: len(idle.catalogue.jobs()) == 1 + JOBS)
        await trio.sleep(IDLE_S)
        once = sent(idle) - before - without
        found = await idle_bytes()
        print(f"\nidle for {IDLE_S:.0f} s: {without} bytes, with {JOBS} jobs {found}; once {once}")
        assert found <= 1.02 * without
        assert once < 1_000_000
