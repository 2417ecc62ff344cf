"""Where a run's time goes, what limits it, and who took part."""

import pytest

from cli.control.training import progress as status_rows
from cli.launcher.watching import progress_of
from daemon.job.monitors.status_metrics import add_round
from daemon.job.monitors.time_report import TimeReport
from daemon.job.state import waiting
from daemon.job.state.progress import Progress
from daemon.job.state.round_result import RoundResult
from daemon.job.state.time_use import Limit, TimeUse
from learner.job.reading import job_from_table
from tests.daemon.test_plans import Network, lines_of
from tests.daemon.test_session import training
from tests.daemon.test_slow_lines import Lines, rows_of, running
from tests.daemon.unreliable_peers import begin, finish

PLAN = {"bits": 2.5, "rounds": 2, "overlap": 9, "slowest": None}


def train(progress, rounds, *, partner_s=0.0, **times):
    for number in range(1, rounds + 1):
        progress.waits.begin_round()
        progress.waits.add_wait(0.0, {"b": partner_s})
        add_round(progress, RoundResult(number, bytes_sent=10**6, bytes_received=10**6, **times))
    return progress


@pytest.mark.parametrize(
    ("rounds", "times", "limit"),
    [
        (9, {"round_s": 5, "steps_s": 1, "wait_s": 4}, Limit.TRANSFERS),
        (9, {"round_s": 5, "local_s": 1, "wait_s": 4, "partner_s": 3}, Limit.PARTNERS),
        (9, {"round_s": 5, "local_s": 1, "wait_s": 1}, Limit.OWN_WORK),
        (9, {"round_s": 5, "steps_s": 3, "wait_s": 2}, None),
        (2, {"round_s": 50, "steps_s": 1, "wait_s": 49}, None),  # a plan may yet adapt
        (9, {"round_s": 1, "steps_s": 0.1, "wait_s": 0.9}, None),  # a short run
        (999, {"round_s": 0.03, "steps_s": 0.01, "wait_s": 0.02}, None),  # on one machine
    ],
)
def test_a_limit_is_named_below_a_half_if_there_is_time_to_gain(rounds, times, limit):
    assert train(Progress(), rounds, **times).time_use.limit(is_over=False) is limit


def test_a_wait_that_steps_overlap_is_no_lost_time():
    progress = train(Progress(), 9, round_s=10, steps_s=9, wait_s=8, partner_s=8, plan=PLAN)
    assert progress.time_use.whole.share == pytest.approx(0.9)
    assert progress.waits.share == pytest.approx(0.1)
    assert not progress.waits.are_others_slower
    assert progress.results.pace_s == 5  # a result has two rounds


def test_a_script_that_has_ended_loses_no_time():
    progress = train(Progress(), 3, round_s=1, steps_s=0.9)
    progress.ending.has_script_ended = True
    assert train(progress, 30, round_s=1, wait_s=1).time_use.whole.share == pytest.approx(0.9)


@pytest.mark.parametrize(
    ("sections", "plan", "advice"),
    [
        ({}, None, "you can submit the job with plan.auto = true;"),
        ({"gossip": {"topology": "base-k"}}, None, "steps (the topology base-k allows no plan)"),
        ({"plan": {"bits": 4.0}}, PLAN, "plan.auto = true in place of its fixed plan"),
        ({"plan": {"auto": True}}, PLAN, "A faster line helps"),
    ],
)
async def test_the_last_lines_say_what_helps_this_job(peers, sections, plan, advice):
    job = job_from_table({"model": {"name": "script"}, **sections}, source="test")
    async with peers() as start:
        local = (await start("a")).local
        local.progress.model.size_bytes = 10**6
        plan = plan and plan | {"slowest": local.overlay.my_id}
        report = TimeReport(local, job, has_plan=plan is not None)
        assert report.last_lines() == []
        train(local.progress, 5, round_s=5, steps_s=1, wait_s=4, plan=plan)
        figures, limit = report.last_lines()
    assert figures.startswith("steps took 20 % of the time; sent 5.0 MB, received 5.0 MB")
    assert figures.endswith("2.5 bits a weight every 2 rounds, overlap of 9 steps") == bool(plan)
    assert ("limited by this peer's line" in limit) == bool(plan)
    assert advice in limit


@pytest.mark.usefixtures("seldom_heartbeats")
async def test_the_status_and_the_bar_name_slow_transfers(peers, small_job):
    async with peers() as start:
        (a, b), job = await running(start, "ab", small_job)
        Lines({a: 4, b: 4})
        await a.job.spreader.submit(job)
        await a.until(lambda: a.progress.position.round == 4)
        status = await a.call("train.status")
        headline = (await a.call("node.status"))["headline"]["sentence"]
    limit = "limited by the transfers between this peer and b"
    assert f"2 % in steps, {limit}" in progress_of(status, "", is_slow=False).figures
    assert limit in headline
    rows = dict(status_rows(status))
    assert rows["in steps"] == "2 % of the time, in the last 4 rounds"
    assert "more training.local_steps" in rows["limited by"]


@pytest.mark.usefixtures("seldom_heartbeats")
async def test_an_owner_that_is_not_mixed_is_named_and_took_part_in_few_rounds(peers, small_job):
    async with peers() as start:
        (a, b, c), job = await running(start, "abc", training(small_job, rounds=8))
        Lines({a: 0.01, b: 0.01, c: 5})
        await a.job.spreader.submit(job)
        await a.until(lambda: a.progress.position.round == 4)
        too_slow = (await a.call("train.status"))["time"]["too_slow"]
        assert too_slow.startswith("the connection to c is too slow for a round")
        await a.until(lambda: len(a.job.final_models.posted()) == 3)
        took_part = a.job.final_models.participation()
        assert sum(bool(row["mixed"]) for row in rows_of(c)) < 4
    assert "a in 8, b in 8, c in " in took_part
    assert "c in 8" not in took_part
    assert took_part.endswith("that no partner mixed)")


@pytest.mark.usefixtures("seldom_heartbeats")
async def test_a_block_that_prevents_compression_is_named(peers, monkeypatch):
    monkeypatch.setattr(waiting, "MIN_RATE", 1000)  # the model is tiny, and so are the rates
    network = Network(lines_of("abc"), rounds=24, training={"min_peers": 2})
    a, b, c = network.owners
    async with peers() as start:
        await begin(start, network.owners)
        await a.peer.until(lambda: a.peer.progress.position.round >= 3)
        await a.peer.job.block(c.peer.id, True)
        await finish(network.owners, 3000)
        for owner in (a, b):
            advice = (await owner.peer.call("train.status"))["time"]["advice"]
            assert advice.startswith("compression needs all owners to block c, or none")


@pytest.mark.parametrize(
    ("waits_s", "limit"), [([0.1] * 30 + [90.0], None), ([9.0] * 80 + [0.1] * 30, Limit.TRANSFERS)]
)
def test_a_run_is_limited_by_what_slows_most_of_its_exchanges(waits_s, limit):
    time_use = TimeUse()
    for wait_s in waits_s:
        result = RoundResult(round_s=1 + wait_s, local_s=1.0, steps_s=1.0, wait_s=wait_s)
        time_use.add(result, partners_s=0.0, is_idle=False)
    assert time_use.limit(is_over=True) is limit


def test_one_long_stop_of_the_daemon_is_not_the_limit():
    progress = train(Progress(), 9, round_s=2, steps_s=0.5, wait_s=1.4)
    train(progress, 1, round_s=42, steps_s=0.5, wait_s=1.4)
    assert progress.time_use.limit(is_over=False) is Limit.TRANSFERS
    assert progress.time_use.limit(is_over=True) is Limit.TRANSFERS


def test_the_usual_plan_is_not_that_of_the_last_exchange():
    progress = Progress()
    for rounds, bits in [(1, 3), (2, 3), (1, 3), (2, 3), (1, 6)]:
        train(progress, 1, round_s=1, plan=PLAN | {"rounds": rounds, "bits": bits})
    assert progress.time_use.usual_plan["bits"] == 3
