"""An owner trains before its partner comes. Real scripts, in virtual time."""

import pytest

from learner.protocol.messages import Bootstrap
from tests.daemon import test_streaming
from tests.daemon.test_healing import downloads, end, reach, run_of, whole_exchanges
from tests.daemon.test_plans import (
    STEPS,
    Network,
    lines_of,
    small_model,  # noqa: F401 (a fixture)
)
from tests.daemon.unreliable_peers import begin, finish

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")

DOWNLOAD_S = 8.0  # of one model
ALONE = {"min_peers": 1}


async def join_late(start, network, *, after_round=3):
    *early, late = network.owners
    await begin(start, early)
    await reach(early[0], after_round)
    await late.start(start)


def first_exchange(owner):
    return next(row for row in owner.rows if row["mixed"])


@pytest.mark.gate
async def test_the_first_partner_downloads_once_while_the_owner_trains_on(peers):
    plan = {"bits": 4.0, "rounds": 1}
    network = Network(
        lines_of("ab", DOWNLOAD_S), rounds=18, training=ALONE, plan=plan, algorithm="dpsgd"
    )
    first, late = network.owners
    async with peers() as start:
        await join_late(start, network)
        await end(network.owners)
        assert downloads(network) == ["model"]
        assert not whole_exchanges(first)
        assert max(row["wait_s"] for row in first.rows) < DOWNLOAD_S / 2
        (taken,) = (one for one in late.peer.learner.commands if isinstance(one, Bootstrap))
        assert first_exchange(first)["round"] > taken.round + 5
        # The first exchange is the plain mean of the two models, so each step counts once.
        steps = len(first.script.seen), taken.round * STEPS + len(late.script.seen)
        assert float(first.peer.model()[0]) == pytest.approx(sum(steps) / 2, abs=0.5)


@pytest.mark.parametrize(
    "sections",
    [pytest.param({"plan": test_streaming.FIXED}, marks=pytest.mark.gate), {}],
    ids=["fixed plan", "automatic"],
)
async def test_a_streamed_run_begins_with_the_model_that_the_first_partner_has_fetched(
    peers, sections
):
    download_s = 2 * DOWNLOAD_S  # far longer than the probes of a new line
    network = test_streaming.Network(
        lines_of("ab", download_s), rounds=32, training=ALONE, **sections
    )
    first = network.owners[0]
    async with peers() as start:
        await join_late(start, network)
        await end(network.owners)
        assert downloads(network) == ["model"]
        assert first_exchange(first)["wait_s"] < download_s
        # The first exchange has all fragments, so the joint model gets the owner's lead at once.
        _, *later = (row["round"] for row in first.rows if row["mixed"])
        assert test_streaming.streams(first) == later
        scripts = network.final_scripts()
        assert scripts[0].model.shared().equal(scripts[1].model.shared())
        assert scripts[0].accuracy() > test_streaming.GOOD_ACCURACY / 2  # with half of the classes


async def test_owners_that_wait_for_a_download_name_it(peers):
    network = Network(
        lines_of("abc", c=30.0), rounds=60, training={"min_peers": 2}, plan={"bits": 3.0}
    )
    first = network.owners[0]
    async with peers() as start:
        await join_late(start, network)
        await first.peer.until(lambda: "on its way" in str(first.peer.progress.reason), 200)
        sentence = "The exchange waits while the joint model is on its way to c."
        assert (await first.headline()).startswith(sentence)
        await first.peer.until(lambda: first.rows[-1]["mixed"] == 2, 200)
        assert not first.peer.progress.reason


async def records_of(owners):
    """Return each owner's rounds and why it is missing, and the last line, which all agree on."""
    records = [
        (
            {
                entry["name"]: (entry["rounds"], entry["missing"])
                for entry in (await run_of(owner))["owners"]
            },
            owner.peer.job.final_models.participation(),
        )
        for owner in owners
    ]
    assert records == [records[0]] * len(owners)
    return records[0]


@pytest.mark.parametrize(
    "sections",
    [pytest.param({"plan": {"bits": 3.0}}, marks=pytest.mark.gate), {}],
    ids=["fixed plan", "automatic"],
)
async def test_both_owners_count_the_rounds_with_whose_model_the_partner_has_begun(peers, sections):
    network = Network(lines_of("ab", 0.05), rounds=10, training=ALONE, **sections)
    async with peers() as start:
        await join_late(start, network)
        await end(network.owners)
        alone = first_exchange(network.owners[0])["round"] - 1
        record, line = await records_of(network.owners)
        assert record == {
            "a": (10, ""),
            "b": (10 - alone, "it has joined late, or was away for a while"),
        }
        assert f"a in 10 ({alone} of them alone), b in {10 - alone}" in line


async def test_a_partner_that_comes_after_the_end_counts_the_owners_rounds(peers):
    network = Network(lines_of("ab", 0.05), rounds=4, training=ALONE)
    first, late = network.owners
    async with peers() as start:
        await begin(start, [first])
        await finish([first])
        await late.start(start)
        await end(network.owners)
        record, line = await records_of([late])
        assert record["a"] == (4, "")
        assert line.endswith("a in 4 (4 of them alone), b in none")


async def test_the_turn_that_a_download_drops_is_not_called_alone(peers):
    plan = {"bits": 3.0, "rounds": 2}
    network = Network(lines_of("abc", 1.0), rounds=21, training={"min_peers": 2}, plan=plan)
    async with peers() as start:
        await join_late(start, network)
        await end(network.owners)
        record, line = await records_of(network.owners)
        rounds, _ = record["c"]
        unmixed = len(network.owners[-1].script.seen) // STEPS - rounds
        assert line.endswith(f"c in {rounds} (and trained {unmixed} that no partner mixed)")
