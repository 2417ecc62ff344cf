"""Jobs that end when no model gets better."""

import dataclasses
from types import SimpleNamespace

import pytest

from daemon.advice.headline import headline
from daemon.job.monitors.choice import score
from daemon.job.monitors.early_end import ABSTAINS, MIN_ROUNDS, Patience
from daemon.job.state.progress import Progress
from daemon.job.state.round_result import RoundResult
from learner.job.settings import Training


@pytest.fixture
def job(small_job):
    """Steps so long that the loss soon stops falling."""
    training = dataclasses.replace(small_job.training, rounds=100_000, patience=5, merge="end")
    optimizer = dataclasses.replace(small_job.optimizer, lr=2.0)
    return dataclasses.replace(small_job, training=training, optimizer=optimizer)


@pytest.mark.parametrize("mode", ["sync", "async"])
async def test_all_peers_end_in_the_same_round_when_nobody_gets_better(peers, job, mode):
    merge = "end" if mode == "sync" else ""
    training = dataclasses.replace(job.training, mode=mode, merge=merge)
    async with peers() as start:
        a = await start("a", job=dataclasses.replace(job, training=training))
        others = [await start("bob"), await start("carol")]
        for peer in (a, *others):
            await peer.until_state("finished")
            assert str(peer.progress.reason) == "no model has got better for 5 rounds"
            assert peer.progress.results.best["round"] + 5 <= peer.progress.position.round < 1000
        if mode == "sync":
            assert len({peer.progress.position.round for peer in (a, *others)}) == 1
            assert a.progress.results.merged["equal"]
        rounds = others[0].progress.position.round
        others[0].vanish()
        again = await start("bob")
        await again.until_state("finished")
        assert again.progress.position.round == rounds
        a.signer = None
        found = headline(a.node, a.job)
        assert found.tone == "good"
        assert f"It is of round {a.progress.results.best['round']}." in found.advice


def test_patience_begins_anew_with_a_lower_loss():
    progress = Progress()
    local = SimpleNamespace(progress=progress, touch=lambda: None)
    patience = Patience(local, Training(patience=3), can_evaluate=True)
    for number, loss in enumerate([0.9, 0.5, None, 0.6, 0.7], 1):
        patience.add(RoundResult(number, test_loss=loss))
    assert progress.ending.ends_at == 5 + MIN_ROUNDS
    patience.add(RoundResult(6, test_loss=0.4))
    assert not progress.ending.ends_at


def test_patience_counts_from_the_round_that_fixes_batch_norm():
    progress = Progress()
    local = SimpleNamespace(progress=progress, touch=lambda: None)
    settings = Training(patience=3, rounds=100_000)
    patience = Patience(local, settings, can_evaluate=True)
    number = 0
    while not progress.ending.ends_at:
        number += 1
        patience.add(RoundResult(number, test_loss=0.5, earliest_fixed=settings.earliest_fixed))
    assert (settings.earliest_fixed, number) == (31, 34)


def test_a_proposal_leaves_the_turns_whole_that_a_plan_has_fixed():
    progress = Progress()
    local = SimpleNamespace(progress=progress, touch=lambda: None)
    patience = Patience(local, Training(patience=3), can_evaluate=True)
    plan = {"bits": 2.0, "rounds": 3, "overlap": 29, "slowest": None}
    for number in (3, 6):
        patience.add(RoundResult(number, test_loss=0.5, plan=plan))
    assert progress.ending.ends_at == 6 + 2 * 3  # the turn that has begun, and its overlap


def halves(number, choosing, groups=40):
    """A round whose loss on all records falls, whatever it does on those that choose."""
    return RoundResult(number, test_loss=1 / number, choosing={"loss": choosing, "groups": groups})


@pytest.mark.parametrize(("least", "ends_at"), [(10, 4 + MIN_ROUNDS), (50, ABSTAINS)])
def test_patience_counts_on_the_records_that_choose_if_their_figures_may_leave(least, ends_at):
    progress = Progress()
    local = SimpleNamespace(progress=progress, touch=lambda: None, min_records=least)
    patience = Patience(local, Training(patience=3), can_evaluate=True)
    for number in range(1, 6):
        patience.add(halves(number, 0.5))
    assert progress.ending.ends_at == ends_at
    assert ("share.least_records is 50" in progress.ending.patience_off) == (ends_at == ABSTAINS)


def test_without_held_out_samples_a_peer_leaves_it_to_the_others():
    progress = Progress()
    Patience(
        SimpleNamespace(progress=progress, touch=lambda: None),
        Training(patience=3),
        can_evaluate=False,
    )
    assert progress.ending.ends_at


@pytest.mark.parametrize(
    ("by", "expected"),
    [("loss", -0.4), ("accuracy", 0.9), ("dice", 0.7), ("-wer", -0.2), ("bleu", None)],
)
def test_a_job_names_the_figure_that_counts(by, expected):
    figures = {"test_loss": 0.4, "accuracy_after": 0.9, "reported": {"dice": 0.7, "wer": 0.2}}
    assert score(RoundResult(**figures), by) == expected
    assert score(RoundResult(), by) is None
