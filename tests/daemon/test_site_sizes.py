"""Sites tell their records, and each record counts the same: peers in memory."""

import dataclasses

import pytest
import torch
import trio

from cli.control.training import status
from daemon.job.state.topics import RECORDS
from learner.job import sizes
from learner.job.reading import job_from_table
from learner.protocol.messages import Meet, RunLocal
from tests.daemon.test_scripts import script_of
from tests.daemon.test_slow_lines import Lines


def job_of(count, *, training=(), **table):
    return job_from_table(
        {
            "algorithm": {"name": "dpsgd", "weighting": "samples"},
            "model": {"name": "linear"},
            "data": {"source": "two-moons", "options": {"samples": 100}},
            "partition": {"kind": "dirichlet", "alpha": 0.5, "parts": count},
            "training": {"rounds": 4, "local_steps": 1, "min_peers": count, **dict(training)},
            "gossip": {"topology": "complete"},
            **table,
        },
        source="test",
    )


async def linked(start, count, **settings):
    running = [await start(f"site{number}", **settings) for number in range(count)]
    while any(peer.overlay.members.live_count < count for peer in running):  # noqa: ASYNC110
        await trio.sleep(1)
    return running


async def trained(running, job):
    await running[0].job.spreader.submit(job)
    for peer in running:
        await peer.until_state("finished", 3000)


def told(peer):
    """What a peer's learners were told in their rounds, without repetitions."""
    rounds = [c for one in peer.learners for c in one.commands if isinstance(c, RunLocal)]
    return [*dict.fromkeys((command.records, command.sites) for command in rounds)]


def total(running):
    return sum(peer.progress.data.samples for peer in running)


def scatter(running):
    """Let each peer begin with another model. Returns these, float32 [n, 6]."""
    models = torch.randn(len(running), 6, generator=torch.Generator().manual_seed(1))
    for peer, model in zip(running, models, strict=True):
        peer.on_configured = lambda learner, x=model: learner._session._trainer.put(x[None])
    return models


def weighted_mean(running, models):
    return torch.tensor([peer.progress.data.samples / total(running) for peer in running]) @ models


@pytest.mark.gate
@pytest.mark.usefixtures("seldom_heartbeats")
async def test_sites_that_are_not_neighbours_know_all_records_and_end_with_the_weighted_mean(peers):
    how = {"optimizer": {"lr": 0.0}, "gossip": {"topology": "ring"}}
    async with peers() as start:
        running = await linked(start, 9)
        models = scatter(running)
        running[7].configure_s = 10.0
        await trained(running, job_of(9, training={"rounds": 2, "merge": "end"}, **how))
        assert any(len(peer.overlay.links) < 8 for peer in running)
        mean = weighted_mean(running, models)
        assert float((mean - models.mean(0)).norm()) > 0.1
        for peer in running:
            assert told(peer) == [(total(running), 9)]
            torch.testing.assert_close(peer.model(), mean)


@pytest.mark.usefixtures("seldom_heartbeats")
async def test_the_total_grows_with_a_late_site_and_stays_while_one_is_away(peers):
    job = job_of(4, training={"rounds": 99, "min_peers": 3, "checkpoint_every": 2})
    async with peers() as start:
        a, b, c = await linked(start, 3, work_s=5.0)
        await a.job.spreader.submit(job)
        await a.until(lambda: a.progress.position.round >= 2)
        late = await start("late", work_s=5.0)
        await late.until(lambda: told(late))
        expected = [(total([a, b, c]), 3), (total([a, b, c, late]), 4)]
        c.vanish()
        await a.until(lambda: not a.overlay.members.is_live(c.id))
        await trio.sleep(60)
        b.vanish()
        await trio.sleep(1)
        again = await start("site1", work_s=5.0)
        await again.until(lambda: told(again))
        assert told(a) == told(b) == expected
        assert told(late) == told(again) == expected[1:]


@pytest.mark.parametrize("how", ["async", "slow line"])
@pytest.mark.usefixtures("seldom_heartbeats")
async def test_exchanges_that_no_round_waits_for_keep_the_weighted_mean(peers, how):
    training = {"rounds": 20, "mode": "async" if how == "async" else "sync"}
    async with peers() as start:
        running = await linked(start, 3, work_s=1.0)
        models = scatter(running)
        if how == "slow line":
            Lines(dict(zip(running, (0.01, 0.01, 12), strict=True)))
            training["rounds"] = 60
        await trained(running, job_of(3, training=training, optimizer={"lr": 0.0}))
        mean, last = weighted_mean(running, models), torch.stack([p.model() for p in running])
        assert float((mean - models.mean(0)).norm()) > 0.1
        torch.testing.assert_close(weighted_mean(running, last), mean, rtol=0, atol=1e-3)
        assert float((last - mean).norm()) < float((models - mean).norm()) / 5
        assert any(isinstance(c, Meet) for c in running[2].learner.commands) == (how != "async")


def claiming(monkeypatch, liar, text):
    """The peer `liar` tells `text` instead of its records."""
    post, own = liar.job.notices.post, liar.job.notices.own

    def lie(topic, true, **how):
        post(topic, text if topic == RECORDS.name else true, **how)

    def as_if_true(topic):
        notice = own(topic)
        if topic != RECORDS.name or notice is None:
            return notice
        true = sizes.announced(liar.job.posted.job, liar.progress.data.samples)
        return type(notice)(notice.peer, topic, notice.run, str(true), notice.proof)

    monkeypatch.setattr(liar.job.notices, "post", lie)
    monkeypatch.setattr(liar.job.notices, "own", as_if_true)


@pytest.mark.parametrize("liars", [0, 1])
async def test_a_claim_of_a_billion_records_is_shown_and_bounded_by_a_robust_rule(
    peers, monkeypatch, liars
):
    async with peers() as start:
        *honest, liar = running = await linked(start, 5)
        claiming(monkeypatch, liar, str(10**9))
        await trained(running, job_of(5, robust={"liars": liars}))
        answer = await honest[0].call("train.status")
        shown = answer["shares"][liar.id]
        assert "site4  1,000,000,000" in status(answer)
        if not liars:
            assert shown["share"] > 0.999
            return
        assert shown["counted"] <= max(peer.progress.data.samples for peer in honest)
        assert "count, by the robust rule" in status(answer)
        for peer in honest:
            assert told(peer)[-1][0] <= total(honest) + shown["counted"]
            weights = [row["weights"].get(liar.id, 0) for row in peer.saw("train.round")]
            assert max(weights) <= shown["share"] + 1e-6


@pytest.mark.parametrize("text", [str(2**50), "9" * 5000, "-5", "0", "²", "many"], ids=range(6))
async def test_an_impossible_claim_counts_as_one_record(peers, monkeypatch, text):
    async with peers() as start:
        a, b, liar = running = await linked(start, 3)
        claiming(monkeypatch, liar, text)
        await trained(running, job_of(3))
        assert told(a) == [(total([a, b]), 2)]
        assert a.saw("train.round")[-1]["weights"][liar.id] < 0.01


@pytest.mark.quick
@pytest.mark.parametrize(("samples", "share"), [({"samples": 10}, 0.25), ({}, 1 / 31)])
async def test_a_script_counts_by_its_samples_and_is_warned_without_any(peers, samples, share):
    """Both scripts lower their weights by 2 in the round, and the small one by 2 more."""

    def faster(peer, changed):
        small.model["w"] -= 2 * (not changed)

    table = {"model": {"name": "script"}, "data": {"source": "none"}, "partition": {}}
    job = job_of(2, training={"rounds": 1, "local_steps": 2}, **table)
    async with peers() as start:
        a, b = running = await linked(start, 2)
        large, small = script_of(a, 100, samples=30), script_of(b, 100, after=faster, **samples)
        await trained(running, job)
        for script in (large, small):
            script.ended()
        assert a.model().tolist() == pytest.approx([98 - 2 * share] * 4)
        assert any("samples=" in text for text in b.progress.to_json()["warnings"]) == (not samples)


async def test_a_blocked_member_no_longer_counts(peers):
    async with peers() as start:
        a, b, c = running = await linked(start, 3)
        await trained(running, job_of(3))
        await a.job.block(c.id, True)
        await a.until(lambda: a.local.sizes.total == total([a, b]), 5)


@pytest.mark.gate
async def test_a_private_job_tells_nothing_of_the_number_of_records(peers):
    job = job_of(2, algorithm="dpsgd", privacy={"mechanism": "records", "epsilon": 8.0})
    job = dataclasses.replace(job, training=dataclasses.replace(job.training, batch_size=8))
    async with peers() as start:
        a, b = running = await linked(start, 2)
        await trained(running, job)
        assert told(a) == [(0, 0)]
        assert not [*a.job.notices.newest(RECORDS.name)]
        assert a.local.view.state(b.id).samples == 0
        assert (await a.job.running().fetch_models())[b.id].samples == 0
