"""Seeded worlds of closed studies with outsiders, late sites, crashes and withdrawals.

Whatever a site has sent in a run, the approval that its owner gave for that run names the
recipient.
"""

from dataclasses import replace

import pytest
import trio

from daemon.job.state.messages import (
    JobOffer,
    JobRequest,
    JobState,
    Notice,
    NoticeOffer,
    NoticePage,
    NoticeRequest,
)
from learner.job.settings import Gossip, Partition, Privacy, Study
from tests.daemon.worlds import World, seeds

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")

NAMES = ("North", "South", "East", "West", "Lake")
LATE = "Hill"
FATES = ("job.withdraw", "job.decline", "crash", "none")  # of one partner, during the run


def drawn_job(small_job, draw):
    sites = NAMES[: draw.randint(2, 5)]
    kind = draw.choice(["sync", "async", "masked"] if len(sites) > 2 else ["sync", "async"])
    mode = "async" if kind == "async" else "sync"
    topology = "complete" if kind == "masked" else draw.choice(["complete", "ring", "expander"])
    return replace(
        small_job,
        study=Study(sites=sites, closed=True, evaluation=draw.choice(["none", "held-out"])),
        training=replace(small_job.training, rounds=4, local_steps=1, evaluate_every=4, mode=mode),
        gossip=Gossip(topology=topology),
        privacy=Privacy(secure_aggregation=kind == "masked"),
        partition=Partition("iid", 8),
    )


def is_about_a_run(note):
    """Whether an outsider must not get a message. Offers and requests have only ids of notices."""
    match note:
        case JobState() | JobRequest() | JobOffer() | NoticeOffer() | NoticeRequest():
            return False
        case NoticePage():
            return any(is_about_a_run(notice) for notice in note.notices if notice is not None)
        case Notice(topic="order" | "merge"):
            return False
    return bool(getattr(note, "run", True))


class ClosedWorld(World):
    """Its `peers` are the sites."""

    def __init__(self, start, seed):
        super().__init__(start, seed)
        self.outsiders = []
        self.approved = {}  # the sites that an owner has read, by its own site and the run
        self.leaks = []  # messages about a run that an outsider has received

    async def start_peer(self, name, job):
        site = None if job else name
        settings = {"learner": {"approve": "always"}, "share": {"metrics": True}}
        return await self.start(f"pc {name}", job=job, site=site, work_s=2, **settings)

    async def start_outsider(self):
        def listen(peer):
            handle = peer.job.dispatcher.on_note

            def on_note(sender, note):
                if is_about_a_run(note):
                    self.leaks.append(note)
                handle(sender, note)

            peer.job.dispatcher.on_note = on_note

        self.outsiders.append(await self.start(f"other {len(self.outsiders)}", prepare=listen))

    async def live_until(self, condition):
        """Let owners approve now and then, until the condition holds."""
        for _ in range(200):
            await trio.sleep(2)
            for name, peer in self.peers.items():
                shown = await peer.call("job.show")
                if not shown["job"] or shown["withdrawal"]:
                    continue
                is_asked = shown["unapproved"] or (shown["sums"] or {}).get("question")
                approves = is_asked and self.draw.random() < 0.4
                if approves:
                    await peer.call("job.approve", run=shown["run"])
                if approves or shown["author"] == peer.id:
                    self.approved[name, shown["run"]] = shown["job"]["study"]["sites"]
            if condition():
                return
        states = {name: peer.progress.to_json() for name, peer in self.peers.items()}
        pytest.fail(str({name: (s["state"], s["reason"]) for name, s in states.items()}))

    def has_ended(self):
        posted = self.peers["North"].job.posted
        peers = [self.peers[name] for name in posted.job.study.sites]
        return all(
            (peer.job.run, peer.progress.state) == (posted.run, "finished")
            and peer.job.extension.stage().state in ("done", "none")
            for peer in peers
        )


async def sent_by(peer):
    """All but the job itself, which the approval gives to every member."""
    return [row for row in (await peer.call("privacy.sent"))["sent"] if row["what"] != "job"]


@pytest.mark.parametrize("seed", sorted({*seeds(len(FATES)), 5}))
async def test_every_recipient_is_named_in_an_approval(peers, small_job, seed):
    """World 5 has both masked sums and an evaluation."""
    async with peers(certified=True) as start:
        world = ClosedWorld(start, seed)
        draw = world.draw
        job = drawn_job(small_job, draw)
        await world.join("North", job)
        founder = world.peers["North"]
        await founder.until(lambda: founder.credentials.site)
        # With more than seven members, some sites are linked only because of the study.
        arrivals = [*job.study.sites[1:], LATE, *[None] * draw.choice([1, 2, 9])]
        draw.shuffle(arrivals)
        for name in arrivals:
            await (world.join(name) if name else world.start_outsider())
            await world.live_until(lambda: draw.random() < 0.5)
        await world.live_until(lambda: founder.progress.position.round)

        partner = draw.choice(job.study.sites[1:])
        fate = FATES[seed % len(FATES)]
        withdraws = fate.startswith("job.")
        if withdraws:
            await world.peers[partner].call(fate)
            sent_before = await sent_by(world.peers[partner])
        if fate == "crash" or (withdraws and draw.random() < 0.5):
            await world.befall(partner, "restart", draw.uniform(1, 20))
        await world.live_until(
            lambda: founder.progress.withdrawals if withdraws else world.has_ended()
        )
        assert not world.peers[LATE].learners

        await founder.until(lambda: founder.overlay.members.is_live(world.peers[LATE].id))
        repeat = await founder.call("job.repeat")
        assert (repeat["added"], repeat["dropped"]) == ([LATE], [partner] if withdraws else [])
        await world.live_until(world.has_ended)

        for name, peer in world.peers.items():
            sent = await sent_by(peer)
            assert sent
            for row in sent:
                assert row["name"] in world.approved[name, row["run"]], (name, row)
        if withdraws:
            sent = await sent_by(world.peers[partner])
            assert {row["what"] for row in sent if row not in sent_before} <= {"statement"}
        assert not world.leaks
        assert not any(peer.learners for peer in world.outsiders)
