"""A metric that only this file defines reaches everything that shows a job's figures."""

import dataclasses
import re

import pytest

import gossipd
from cli.control.training import progress
from cli.control.training import status as train_status
from daemon.prometheus import render
from gossipd.tasks import metrics
from gossipd_study.report.document import Table
from gossipd_study.report.facts import Facts
from gossipd_study.report.results import charts, results


@pytest.mark.parametrize(
    ("larger_is_better", "by"), [(True, "confidence"), (False, "confidence"), (True, "-confidence")]
)
async def test_a_new_metric_is_shown_and_chooses_the_best_model(
    peers, small_job, tmp_path, monkeypatch, larger_is_better, by
):
    monkeypatch.setitem(metrics.METRICS, "confidence", None)  # so that it is taken out afterwards
    del metrics.METRICS["confidence"]

    @metrics.metric("class", larger_is_better=larger_is_better)
    def confidence(outputs, y):
        return outputs.softmax(1).amax(1).median()

    training = dataclasses.replace(small_job.training, best_by=by)
    async with peers() as start:
        peer = await start("a", job=dataclasses.replace(small_job, training=training))
        await peer.until_state("finished")
        status, job = await peer.call("train.status"), await peer.call("job.show")
        rounds = (await peer.call("metrics.get"))["history"]
        evaluation = await peer.call("model.evaluate")
        exposition = render(peer.node)

    values = {row["round"]: row["reported"]["confidence"] for row in rounds if row["reported"]}
    assert len(set(values.values())) > 2
    choose = max if larger_is_better and not by.startswith("-") else min
    best, last = choose(rounds, key=lambda row: row["choosing"]["confidence"]), values[max(values)]
    assert status["best"]["round"] == best["round"]
    (kept,) = tmp_path.glob("a/checkpoints/*/best.safetensors")
    assert gossipd.load(kept).facts["figures"]["confidence"] == best["reporting"]["confidence"]

    shown = dict(progress(status))
    assert re.search(rf"\nconfidence +{last:.3f} ", train_status(status))
    assert "(best by confidence;" in shown["best model"]
    assert f'gossipd_reported{{name="confidence"}} {last}' in exposition
    facts = Facts(job["run"], "", job, {}, rounds, evaluation=evaluation)
    (table,) = [block for block in results(facts) if isinstance(block, Table)]
    assert table.head == ("figure", "constant", "joint")
    assert table.rows[-1][::2] == ["confidence", f"{last:.3f}"]
    assert charts(facts)[-1].title == "confidence"
