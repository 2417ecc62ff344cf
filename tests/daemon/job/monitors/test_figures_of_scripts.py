"""The best model and the neighbours' influence, of training scripts."""

import math

import pytest
import torch

import gossipd
from daemon.job.monitors import evaluator
from learner.metadata.model_figures import OTHER, SAME, TOO_GOOD
from learner.protocol.messages import HARMS
from tests.daemon.test_scripts import linked, script_job
from tests.gossipd.conftest import Script

Y = torch.arange(200) % 2
# For a positive weight, the logit of class 1 leans to the right answer.
X = (2 * Y - 1) * (0.5 + torch.randn(200, generator=torch.Generator().manual_seed(0)) / 2)


def script_of(peer, start, *, gives_outputs, **options):
    """Its one weight falls by 1 in each step."""
    model = {"w": torch.tensor([float(start)])}

    def evaluate():
        logits = X * model["w"]
        loss = torch.nn.functional.binary_cross_entropy_with_logits(logits, Y.float())
        return {"outputs": logits, "targets": Y} if gives_outputs else {"loss": float(loss)}

    return Script(peer.config.data_dir, model, evaluate=evaluate, **options)


@pytest.mark.parametrize(("gives_outputs", "chosen_on"), [(True, OTHER), (False, SAME)])
async def test_a_scripts_best_model_says_on_which_records_it_was_chosen(
    peers, tmp_path, gives_outputs, chosen_on
):
    async with peers() as start:
        a = await start("a")
        script = script_of(a, 4, gives_outputs=gives_outputs)
        await a.job.spreader.submit(script_job(evaluate_every=1))
        await a.until_state("finished")
        script.ended()
        best, last = a.progress.results.best, a.progress.results.last
        answer = await a.call("model.export", path=str(tmp_path / "best"), best=True)
        await a.call("model.export", path=str(tmp_path / "last"))
    assert (best["round"], best["chosen_on"]) == (1, chosen_on)
    assert (last["round"], last["chosen_on"]) == (3, "")
    assert (TOO_GOOD in best["text"]) == (answer.get("note") == TOO_GOOD) == (not gives_outputs)
    assert best["main"] == ("auroc" if gives_outputs else "loss")
    assert best["records"] < 200
    for which, shown in (("best", best), ("last", last)):
        assert gossipd.load(tmp_path / which).facts["figures"]["loss"] == shown["figures"]["loss"]


@pytest.mark.parametrize("gives_outputs", [True, False])
async def test_a_script_finds_the_neighbour_that_pulls_the_wrong_way(
    peers, monkeypatch, gives_outputs
):
    monkeypatch.setattr(evaluator, "MAX_TIME_FRACTION", math.inf)  # compare in every round
    async with peers() as start:
        a, bob = await start("a"), await start("bob")
        await linked(a, bob)
        scripts = []
        for peer, aim in ((a, 3.0), (bob, -1.0)):
            script = script_of(peer, aim, gives_outputs=gives_outputs)
            script.after = lambda *_, model=script.model, aim=aim: model["w"].fill_(aim)
            scripts.append(script)
        await a.job.spreader.submit(script_job(rounds=12, evaluate_every=1, min_peers=2))
        for peer, script in zip((a, bob), scripts, strict=True):
            await peer.until_state("finished")
            script.ended()
        found = a.local.influence[bob.id]
    assert found.verdict == HARMS
    assert (found.gain > -0.3) == gives_outputs  # of a probability, or of the loss
