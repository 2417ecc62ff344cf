"""Which courses of figures are a collapse, and where the owner reads of one."""

import dataclasses
import random

import pytest

from daemon.advice.doctor import examine
from daemon.advice.headline import headline
from daemon.job.monitors.collapse import COLLAPSED, Collapse
from daemon.job.state.metric_drops import ACCURACY
from daemon.job.state.round_result import RoundResult
from learner.job.reading import job_from_table
from learner.protocol.messages import Evaluated

SCRIPT = job_from_table({"model": {"name": "script"}}, source="test")
SCORES = [0.2, 0.6, 0.8, *[0.87, 0.88] * 8]  # of 19 rounds
LOSSES = [2.3, 1.2, 0.6, *[0.4, 0.42] * 8]


def rounds(name, values, *, every=1, **others):
    results = []
    for count, value in enumerate(values, start=1):
        fields = {name: value}
        if not hasattr(RoundResult, name):
            fields = {
                "reported": fields,
                "evaluation": Evaluated(count, None, None, 0, figures=fields),
            }
        results.append(RoundResult(count * every, **fields, **others))
    return results


def warned(results):
    monitor = Collapse(SCRIPT)
    return [result.round for result in results if monitor.add(result).warnings[COLLAPSED]]


@pytest.mark.parametrize(
    ("name", "values"),
    [
        ("accuracy_after", [*SCORES, 0.1, 0.2, 0.3, 0.6, 0.85]),
        ("dice", [*SCORES, 0, 0, 0, 0, 0.85]),
        ("hits", [*SCORES, 0, 0, 0, 0, 0.85]),
        ("distance", [*LOSSES, 3, 3, 3, 3, 0.5]),
        ("test_loss", [*LOSSES, 1e4, 100, 3, 2, 0.5]),
        ("loss", [*LOSSES, 2.3, 2.3, 2.3, 2.3, 0.5]),
        ("loss", [*[-0.5] * 19, 1e4, 1e4, 1e4, 1e4, -0.4]),
    ],
)
def test_a_collapse_is_reported_until_the_figure_has_recovered(name, values):
    assert warned(rounds(name, values)) == [22, 23]


def test_one_of_few_evaluations_is_enough():
    assert warned(rounds("accuracy_after", [0.87, 0.2], every=15)) == [30]


def test_the_final_model_is_judged_at_once():
    monitor = Collapse(SCRIPT)
    for result in rounds("accuracy_after", SCORES):
        monitor.add(result)
    assert "to 10.0 %" in monitor.end(19, {ACCURACY: 0.1}).warnings[COLLAPSED].text


def test_healthy_courses_are_no_collapse():
    noise = random.Random(0)
    assert not warned(rounds("loss", [noise.gauss(0, 1) for _ in range(500)]))
    assert not warned(rounds("loss", [*[0.7] * 20, *[3.0] * 20]))  # of a generator
    assert not warned(rounds("loss", [None, 0.1, *[0.02] * 20, *[0.15] * 9]))  # of a late joiner
    assert not warned(rounds("loss", [*LOSSES, 1e6, None, None, 0.4]))
    assert not warned(rounds("loss", [*[1e-8] * 20, *[0.02] * 20]))  # at a site with one class
    assert not warned(rounds("accuracy_after", [*SCORES, *[0.5] * 9], reporting={"groups": 8}))
    rates = rounds("lr", [*SCORES, 0, 0, 0, 0])
    assert not warned([dataclasses.replace(result, evaluation=None) for result in rates])


def test_a_new_partner_may_lower_the_accuracy():
    results = rounds("accuracy_after", [*SCORES, *[0.4] * 9])
    assert not warned([dataclasses.replace(r, neighbours=int(r.round > 19)) for r in results])


@pytest.mark.parametrize(
    ("accuracies", "expected"), [({15: 0.9, 23: 0.9}, [22]), ({1: 0.2, 23: 0.2}, [22, 23])]
)
def test_only_a_good_evaluation_overrules_the_training_loss(accuracies, expected):
    results = rounds("loss", [*LOSSES, 3, 3, 3, 3])
    results = [dataclasses.replace(r, accuracy_after=accuracies.get(r.round)) for r in results]
    assert warned(results) == expected


def reads_of_collapse(peer):
    top = headline(peer.node, peer.job)
    findings = [finding.found for finding in examine(peer.node, peer.job)]
    assert ("collapsed" in top.sentence) == any("collapsed" in text for text in findings)
    return top.tone == "attention" and "collapsed" in top.sentence


async def test_the_healthy_owner_reads_it_in_every_state(peers, small_job):
    training = dataclasses.replace(small_job.training, rounds=40, min_peers=2)
    async with peers() as start:
        healthy = await start("a", job=dataclasses.replace(small_job, training=training))
        other = await start("b")
        await healthy.until(lambda: healthy.progress.position.round >= 20)
        assert not reads_of_collapse(healthy)
        trainer = other.learner.learner._session._trainer
        trainer.put(-1000 * trainer.x)
        await healthy.until(lambda: healthy.progress.position.round >= 25)
        assert reads_of_collapse(healthy)
        healthy.job.pause(True)
        await healthy.until_state("paused")
        assert reads_of_collapse(healthy)
        assert "Training is paused" in headline(healthy.node, healthy.job).advice
        healthy.job.pause(False)
        await healthy.until_state("finished")
        assert reads_of_collapse(healthy)

        healthy.vanish()
        await other.until(lambda: healthy.id not in other.overlay.links)
        again = await start("a", by=other, prepare=lambda peer: setattr(peer, "configure_s", 5))
        await again.until_state("starting")
        assert reads_of_collapse(again)
        await again.until_state("finished")
        assert reads_of_collapse(again)


@pytest.mark.parametrize(("partners", "jump"), [(1, 0), (4, 0), (3, 30)])
def test_a_drop_after_a_split_a_join_or_a_sleep_names_that_cause(partners, jump):
    def last_warnings(name, values):
        monitor = Collapse(SCRIPT)
        for result in rounds(name, values, neighbours=3):
            if result.round >= 19:
                result = dataclasses.replace(result, round=result.round + jump, neighbours=partners)
            verdict = monitor.add(result)
        return {kind: str(text) for kind, text in verdict.warnings.items() if text}

    ((kind, text),) = last_warnings("accuracy_after", [*SCORES, *[0.4] * 5]).items()
    assert kind == "regrouped"
    assert f"after partners came or went in round {19 + jump}" in text
    assert not last_warnings("loss", [*LOSSES, *[2.3] * 5])
    assert list(last_warnings("loss", [*LOSSES, *[1e4] * 5])) == [COLLAPSED]
    assert list(last_warnings("accuracy_after", [*SCORES, *[0.88] * 15, *[0.4] * 5])) == [COLLAPSED]


@pytest.mark.parametrize(
    ("name", "values"),
    [
        ("loss", [*LOSSES, *[0.4] * 5, *[2.3] * 5]),
        ("accuracy_after", [*SCORES, *[0.88] * 5, *[0.1] * 5]),
    ],
)
def test_a_short_absence_does_not_explain_a_later_collapse(name, values):
    monitor = Collapse(SCRIPT)
    for result in rounds(name, values, neighbours=3):
        verdict = monitor.add(
            dataclasses.replace(result, neighbours=2 if result.round == 17 else 3)
        )
    assert [kind for kind, text in verdict.warnings.items() if text] == [COLLAPSED]


def test_a_late_joiners_loss_may_rise_when_it_gets_the_joint_model():
    monitor = Collapse(SCRIPT)
    for result in rounds("loss", [0.07, 0.07, *[7.6] * 5], neighbours=3):
        partners = 0 if result.round == 1 else 3
        late = dataclasses.replace(result, round=result.round + 100, neighbours=partners)
        assert not any(monitor.add(late).warnings.values())


def test_a_late_joiners_loss_explodes_also_after_a_partner_has_left():
    monitor = Collapse(SCRIPT)
    for result in rounds("loss", [*[0.4] * 20, *[1e4] * 5], neighbours=3):
        partners = 3 if result.round < 14 else 2
        late = dataclasses.replace(result, round=result.round + 100, neighbours=partners)
        verdict = monitor.add(late)
    assert verdict.warnings[COLLAPSED]


def joiners_warnings(job, losses, mixed):
    """`mixed` has the number of mixed partners in each round; None where the joiner sits out."""
    monitor = Collapse(job)
    warnings = []
    for number, (loss, count) in enumerate(zip(losses, mixed, strict=True), start=16):
        weights = dict.fromkeys("ab"[: count or 0], 1 / 3)
        result = RoundResult(
            number, neighbours=2, weights=weights, loss=loss, sits_out=count is None
        )
        warnings += filter(None, monitor.add(result).warnings.values())
    return warnings


@pytest.mark.parametrize(
    ("own_losses", "mixed"),
    [
        ([2.0, 0.3, 0.05], [None, None, 2]),
        ([0.05] * 7, [2] * 7),  # the joint model arrives late
        ([2.0, *[0.05] * 20], [*[0] * 20, 2]),  # it has had partners, but has not mixed them
    ],
)
def test_the_joint_models_loss_on_a_joiners_data_is_no_collapse(own_losses, mixed):
    assert not joiners_warnings(SCRIPT, [*own_losses, *[2.3] * 5], [*mixed, *[2] * 5])


def test_a_joiner_of_an_async_run_reads_of_no_collapse():
    job = job_from_table({"model": {"name": "script"}, "training": {"mode": "async"}}, source="t")
    assert not joiners_warnings(job, [0.05, 0.05, *[2.3] * 5], [0, *[1] * 6])


def test_a_run_that_continues_a_model_has_not_regrouped():
    monitor = Collapse(SCRIPT, loaded_round=100)
    for result in rounds("accuracy_after", [0.9, 0.9, *[0.1] * 5], neighbours=2):
        verdict = monitor.add(dataclasses.replace(result, round=result.round + 100))
    assert verdict.warnings[COLLAPSED]


@pytest.mark.parametrize(("values", "expected"), [([0.3, 0.1], []), ([0.87, 0.2], [30])])
def test_an_accuracy_in_per_cent_collapses_like_a_fraction(values, expected):
    for scale in (1, 100):
        scaled = [scale * value for value in values]
        assert warned(rounds("accuracy_after", scaled, every=15)) == expected
