"""What neighbours see of each other's progress."""

import dataclasses

import pytest

from cli.control.status import findings, status
from daemon.job.monitors.status_metrics import add_round
from daemon.job.state.round_result import RoundResult
from learner.job.settings import Training
from learner.protocol.messages import Evaluated
from tests.daemon.test_session import linked


@pytest.mark.parametrize(
    ("share", "seen_figures"),
    [
        ({"metrics": True}, {"accuracy", "loss"}),
        ({"metrics": False}, set()),
        ({"metrics": True, "least_records": 200}, {"accuracy"}),  # a round has 4 batches of 32
        ({"metrics": True, "least_records": 361}, set()),
    ],
)
async def test_the_owner_decides_what_neighbours_see(peers, small_job, share, seen_figures):
    job = dataclasses.replace(
        small_job, training=Training(rounds=12, local_steps=4, evaluate_every=1, min_peers=2)
    )
    async with peers() as start:
        a = await start("a", share=share)
        b = await start("b")
        await a.job.spreader.submit(job)
        for peer in (a, b):
            await peer.until_state("finished")
        seen = b.local.view.shared(a.id)
        assert {name for name, value in seen.items() if value is not None} == seen_figures
        assert bool(a.saw("share.withheld")) == ("least_records" in share)
        assert a.local.view.shared(b.id) == {"accuracy": None, "loss": None}


@pytest.mark.parametrize(("counted", "is_shared"), [(10, True), (9, False), (0, False)])
async def test_a_scripts_own_accuracy_is_shared_or_the_owner_reads_why_not(
    peers, counted, is_shared
):
    async with peers() as start:
        a, b = await start("a", share={"metrics": True}), await start("b")
        await linked(a, b)
        sent = []
        a.local.send = lambda peer, note: sent.append(note)
        seen = Evaluated(1, 0.7, None, 0, counted=counted)
        add_round(a.progress, RoundResult(1, accuracy_after=0.7, evaluation=seen))
        a.local.sharing.share(0, 0)
        assert [note.accuracy for note in sent] == [0.7 if is_shared else None]
        for shown in status(await a.call("node.status")), findings(await a.call("node.doctor")):
            why = "do not get your accuracy: the number of its records is not known"
            assert (why in shown, "outputs and targets" in shown) == (not is_shared,) * 2
        a.job.reconfigure(b.config)  # which shares nothing
        assert not a.progress.results.not_shared


async def test_a_script_without_samples_is_told_how_to_share_its_loss(peers):
    async with peers() as start:
        a = await start("a", share={"metrics": True})
        add_round(a.progress, RoundResult(1, loss=0.3))
        a.local.sharing.share(0, 0)
        (reason,) = (await a.call("train.status"))["not_shared"]
        assert "give `attach` your script's `samples`" in reason
