"""A run's record and the status, beside the world's own log of who was mixed. Virtual time."""

import re
from collections import defaultdict
from dataclasses import replace

import pytest
import trio

from learner.job.settings import Partition
from learner.protocol.messages import Mix, Mixed
from tests.daemon.results.test_script_runs import runs_of
from tests.daemon.test_session import start_all, training
from tests.daemon.unreliable_peers import STEPS, begin, finish, owners_of

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")

ROUNDS = 30
TOOK_PART = r"[:,] (\w) in (\d+)"
RING = {"gossip": {"topology": "ring"}}
MATCHING = {"gossip": {"topology": "random-matching"}}


class MixLog:
    """Whose messages the learners have really averaged, read from their commands and replies."""

    def __init__(self, owners):
        self.rounds = defaultdict(set)  # by the sender's id
        for owner in owners:
            self._watch(owner)

    def _watch(self, owner):
        take_over = owner._take_over

        def watched(learner):
            take_over(learner)
            inner_call = learner.call

            async def call(command, answer, payload=(), between=None):
                reply, data = await inner_call(command, answer, payload, between)
                if isinstance(command, Mix) and isinstance(reply, Mixed):
                    for other in command.others:
                        if other.weight and other.sender not in reply.rejected:
                            self.rounds[other.sender].add(command.round)
                return reply, data

            learner.call = call

        owner._take_over = watched


async def reach(owner, round):
    await owner.peer.until(lambda: owner.peer.progress.position.round >= round)


async def record_of(owner):
    (run,) = await runs_of(owner.peer)
    return run


def rounds_by_name(run):
    return {owner["name"]: owner["rounds"] for owner in run["owners"]}


def missing_names(run):
    return {owner["name"] for owner in run["owners"] if owner["missing"]}


def lose_messages(receivers, sender):
    """The links stay, but the learners refuse the sender's values, which are not finite."""
    for receiver in receivers:
        learner = receiver.peer.learner

        async def call(command, answer, payload=(), between=None, inner_call=learner.call):
            if isinstance(command, Mix):
                payload = [
                    bytearray(b"\xff" * len(part)) if other.sender == sender.peer.id else part
                    for other, part in zip(command.others, payload, strict=True)
                ]
            return await inner_call(command, answer, payload, between)

        learner.call = call


@pytest.mark.parametrize(
    ("names", "sections", "event", "round"),
    [
        ("abc", {}, "nothing", 10),
        ("abc", {}, "death", 10),
        ("abc", {}, "cut", 10),
        ("abc", {}, "pause", 10),
        ("abc", {}, "refused values", 10),
        ("abcde", RING, "death", 10),
        ("abcde", RING, "death", ROUNDS - 2),
    ],
)
async def test_the_record_equals_the_log_of_the_learners(peers, names, sections, event, round):
    *others, victim = owners = owners_of(names, sections, rounds=ROUNDS, min_peers=2)
    log = MixLog(owners)
    async with peers() as start:
        await begin(start, owners)
        await reach(victim, round)
        if event == "death":
            victim.crash()
        elif event == "refused values":
            lose_messages(others, victim)
        elif event == "cut":
            start.cut_off(victim.name)
            await reach(others[0], round + 8)
            start.cut_off()
        elif event == "pause":
            victim.peer.job.pause(True)
            await reach(others[0], round + 8)
            victim.peer.job.pause(False)
        live = [owner for owner in owners if owner.is_up]
        await finish(live)
        await trio.sleep(10)
        truth = {owner.name: len(log.rounds[owner.peer.id]) for owner in owners}
        is_healthy = event == "nothing" or round == ROUNDS - 2
        assert (truth[victim.name] >= 0.9 * ROUNDS) == is_healthy
        for owner in live:
            run = await record_of(owner)
            assert rounds_by_name(run) == truth
            line = owner.peer.job.final_models.participation()
            assert {name: int(count) for name, count in re.findall(TOOK_PART, line)} == truth
            assert missing_names(run) == (set() if is_healthy else {victim.name})
            assert run["is_complete"] is is_healthy


@pytest.mark.parametrize(
    ("sections", "settings"), [({}, {}), (MATCHING, {}), ({}, {"mode": "async"})]
)
@pytest.mark.parametrize("has_own_end", [False, True])
async def test_rounds_that_one_owner_repeats_alone_make_the_run_incomplete(
    peers, sections, settings, has_own_end
):
    rounds = 1000 if has_own_end else ROUNDS
    a, b = owners = owners_of("ab", sections, rounds=rounds, **settings)
    if has_own_end:
        a.steps_left = ROUNDS * STEPS
    async with peers() as start:
        await begin(start, owners)
        await reach(a, 10)
        b.crash()
        await finish([a], 3000)
        run = await record_of(a)
        rounds = rounds_by_name(run)
        assert run["is_complete"] is False
        assert rounds["a"] == ROUNDS
        assert 9 <= rounds["b"] <= 11
        assert run["missing"] == (
            f"b took part in {rounds['b']} of {ROUNDS} rounds (its daemon does not answer)"
        )
        assert run["last_complete_round"] is not None
        line = a.peer.job.final_models.participation()
        assert re.search(rf"a in {ROUNDS} \(\d+ of them alone\), b in {rounds['b']}$", line)


async def test_the_record_of_secure_sums_equals_what_the_model_holds(peers):
    sections = {"privacy": {"secure_aggregation": True}}
    *others, victim = owners = owners_of("abcd", sections, rounds=12, min_peers=3)
    async with peers(certified=True) as start:
        await begin(start, owners)
        await reach(others[0], 4)
        victim.crash()
        await finish(others)
        # Each sum with the victim has added a quarter of its steps to its own weight.
        summed = round(float(others[0].peer.model()[victim.number]) * 4 / STEPS)
        assert summed >= 3
        for owner in others:
            run = await record_of(owner)
            assert rounds_by_name(run) == {"a": 12, "b": 12, "c": 12, "d": summed}
            assert missing_names(run) == {"d"}


async def test_the_status_of_a_built_in_job_names_a_dead_site(peers, small_job):
    job = training(replace(small_job, partition=Partition("iid", 3)), rounds=100_000, local_steps=1)
    async with peers() as start:
        a, _, c = await start_all(start, 3, job, together=False)
        await a.until(lambda: a.progress.results.metrics.get("mixed") == 2)
        c.vanish()
        await a.until(lambda: not a.overlay.members.is_live(c.id))
        await trio.sleep(1)
        headline = (await a.call("node.status"))["headline"]
        assert headline["tone"] == "attention"
        assert headline["sentence"].startswith("Training goes on without c, ")


async def test_rounds_that_are_repeated_until_a_partner_returns_leave_the_run_complete(peers):
    a, _ = owners = owners_of("ab", rounds=ROUNDS)
    async with peers() as start:
        await begin(start, owners)
        await reach(a, 10)
        start.cut_off("b")
        await a.peer.until(lambda: a.peer.progress.health.alone_rounds >= 8)
        start.cut_off()
        await finish(owners)
        assert [(await record_of(owner))["is_complete"] for owner in owners] == [True, True]


@pytest.mark.parametrize(
    ("names", "sections", "settings"),
    [
        ("abcde", {"robust": {"rule": "monna", "liars": 1}}, {}),
        ("abc", MATCHING, {}),
        ("abcde", MATCHING, {}),
        ("abcd", {"gossip": {"topology": "one-peer-exponential"}}, {"merge": "never"}),
        ("abc", {}, {"mode": "async"}),
    ],
    ids=["a rule that picks few", "three in pairs", "five in pairs", "one way", "async"],
)
async def test_a_short_healthy_run_with_few_exchanges_is_complete(peers, names, sections, settings):
    owners = owners_of(names, sections, rounds=7, min_peers=len(names), **settings)
    owners[1].work_s *= 3
    async with peers() as start:
        await begin(start, owners)
        await finish(owners)
        await trio.sleep(10)
        for owner in owners:
            run = await record_of(owner)
            assert rounds_by_name(run) == dict.fromkeys(names, 7)
            assert run["is_complete"] is True


@pytest.mark.parametrize(
    ("names", "sections", "settings"),
    [("abc", {}, {}), ("abcde", RING, {}), ("abc", {}, {"mode": "async"})],
    ids=["all are neighbours", "ring", "async"],
)
async def test_every_status_names_a_dead_owner_until_it_returns(peers, names, sections, settings):
    *others, victim = owners = owners_of(names, sections, rounds=1000, min_peers=2, **settings)
    async with peers() as start:
        await begin(start, owners)
        await reach(victim, 3)
        victim.crash()
        await others[0].peer.until(
            lambda: not others[0].peer.overlay.members.is_live(victim.peer.id)
        )
        await trio.sleep(3)
        for owner in others:
            assert f"Training goes on without {victim.name}, " in await owner.headline()
        await victim.start(start)
        await reach(victim, others[0].peer.progress.position.round + 6)
        for owner in others:
            assert "without" not in await owner.headline()


async def test_the_status_names_a_linked_partner_whose_changes_are_not_mixed(peers):
    a, b, c = owners = owners_of("abc", rounds=1000, min_peers=3)
    async with peers() as start:
        await begin(start, owners)
        await reach(a, 7)
        assert (await a.headline()).startswith("Training goes well.")
        lose_messages([a, b], c)
        await reach(a, 14)
        assert (await a.headline()).startswith("The last rounds were mixed without c.")


async def test_an_idle_partner_is_not_lost(peers):
    a, _, c = owners = owners_of("abc", rounds=1000, min_peers=3)
    c.steps_left = 2 * STEPS
    async with peers() as start:
        await begin(start, owners)
        await reach(a, 10)
        assert a.peer.saw("train.round")[-1]["weights"][c.peer.id] == 0
        assert not a.peer.progress.health.lost_partners


@pytest.mark.parametrize("round", [12, 18])
async def test_the_checkpoint_of_a_restarted_learner_undoes_no_round(peers, round):
    a, b = owners = owners_of("ab", rounds=ROUNDS, min_peers=2, checkpoint_every=10)
    async with peers() as start:
        await begin(start, owners)
        await reach(b, round)
        await trio.sleep(0.1)
        b.peer.learner.die()
        await finish(owners)
        assert b.peer.saw("train.resumed") == [{"round": 10}]
        assert float(a.peer.model().sum()) >= ROUNDS * STEPS - 1e-3
