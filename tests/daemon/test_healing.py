"""Under a plan, one owner's trouble stays that owner's. Real scripts, in virtual time."""

import random
from statistics import fmean

import msgspec
import networkx
import pytest
import trio

from daemon.job.exchange.plans.conditions import ConditionsExchange
from daemon.job.exchange.plans.planner import Planner
from daemon.job.state.messages import Announce, Conditions, InHistory, TrainState
from learner.protocol.messages import LoadKernels, RunLocal, Working
from learner.protocol.slices import TakeJointState
from learner.slices.history import Report
from learner.slices.succession import first_head
from overlay.machine.reach import Reach
from tests.daemon.test_plans import (
    STEPS,
    UPLOAD_S,
    Network,
    check_mean,
    lines_of,
    small_model,  # noqa: F401 (a fixture)
)
from tests.daemon.unreliable_peers import begin, finish
from tests.daemon.worlds import have_one_model, seeds

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")


@pytest.fixture(autouse=True)
def no_relays(monkeypatch):
    """So that a pair that cannot dial each other has no link."""
    monkeypatch.setattr(Reach, "_relays_to", lambda reach, target: [])


async def reach(owner, round):
    await owner.peer.until(lambda: owner.peer.progress.position.round >= round, 3000)


def downloads(network):
    """The models and joint states that were fetched. A founder's state may have no bytes."""
    lines = network.lines
    kinds = [stream.partition(" ")[0] for _, _, stream in lines.fetched]
    is_large = [size > lines.whole_bytes / 2 for size in lines.sizes[-len(kinds) :]]
    return [
        kind
        for kind, large in zip(kinds, is_large, strict=False)
        if large and kind in ("model", "state")
    ]


def whole_exchanges(owner):
    return [
        row["round"] for row in owner.rows if row["mixed"] and not row.get("plan", {}).get("bits")
    ]


def warnings(owner):
    return [(event["kind"], event["reason"]) for event in owner.peer.saw("train.warning")]


async def run_of(owner):
    return (await owner.peer.call("job.runs"))["runs"][0]


async def end(owners):
    await finish(owners, 5000)
    await trio.sleep(30)
    for owner in owners:
        print(owner.name, *(f"{row['round']}:{row['mixed']}" for row in owner.rows))
    assert have_one_model([owner.peer for owner in owners])


async def befall(start, owners, event, lasts_s):
    """Let an event happen to the last owner, or to the last half of them."""
    owner = owners[-1]
    print(f"{trio.current_time():.1f} s: {event}, {owner.name}, {lasts_s} s")
    if event == "join":
        await owner.start(start)
    elif event == "restart":
        owner.crash()
        await trio.sleep(lasts_s)
        await owner.start(start)
    elif event == "pause":
        owner.peer.job.pause(True)
        await trio.sleep(lasts_s)
        owner.peer.job.pause(False)
    elif event == "hang":
        owner.hangs[0] = lasts_s
        await trio.sleep(lasts_s)
    elif event == "flap":
        for _ in range(4):
            await befall(start, owners, "cut", lasts_s / 8)
            await trio.sleep(lasts_s / 8)
    else:
        away = owners[len(owners) // 2 :] if event == "split" else [owner]
        if event == "sleep":
            owner.hangs[0] = lasts_s
        start.cut_off(*(other.name for other in away))
        await trio.sleep(lasts_s)
        start.cut_off()


# An event, its duration, and what the owner downloads after it.
ABSENCES = [
    ("join", 0.0, ["model", "state"]),
    ("restart", 20.0, ["model", "state"]),
    *((event, 9.0, []) for event in ("pause", "sleep", "cut")),
    ("hang", 15.0, []),
    *((event, 45.0, ["state"]) for event in ("pause", "hang", "cut")),
]


@pytest.mark.gate
@pytest.mark.parametrize(("event", "lasts_s", "fetched"), ABSENCES, ids=str)
async def test_only_a_new_or_long_absent_owner_downloads(peers, event, lasts_s, fetched):
    network = Network(lines_of("abcd"), rounds=60, training={"min_peers": 2})
    owners = network.owners
    async with peers() as start:
        await begin(start, owners[:3] if event == "join" else owners)
        await reach(owners[0], 5)
        await trio.sleep(1.5)
        network.lines.fetched.clear()
        await befall(start, owners, event, lasts_s)
        await end(owners)
        assert downloads(network) == fetched
        assert not [stream for _, _, stream in network.lines.fetched if stream.startswith("probe")]
        for owner in owners[:3]:
            assert not whole_exchanges(owner)
            assert min(row["mixed"] for row in owner.rows) >= 2
            assert not warnings(owner)
        assert owners[0].rows[-3]["mixed"] == 3
        assert float(owners[0].peer.model()[0]) == pytest.approx(60 * STEPS, rel=0.04)


async def test_a_restarted_owner_loads_its_kernels_before_it_counts_as_ready(peers):
    """That takes seconds, in which the others would go on with fewer than `min_peers`."""
    plan = {"bits": 4.0, "rounds": 1}
    training = {"min_peers": 3, "checkpoint_every": 1}
    network = Network(lines_of("abc"), rounds=12, plan=plan, training=training)
    async with peers() as start:
        await begin(start, network.owners)
        await reach(network.owners[0], 4)
        await befall(start, network.owners, "restart", 5.0)
        await end(network.owners)
        kinds = [type(command) for command in network.owners[-1].peer.learners[-1].commands]
        assert kinds.index(LoadKernels) < kinds.index(RunLocal)

        await befall(start, network.owners, "restart", 5.0)  # a finished run needs none
        await network.owners[-1].peer.until_state("finished")
        assert LoadKernels() not in network.owners[-1].peer.learners[-1].commands


@pytest.mark.gate
async def test_a_restarted_owner_does_not_count_as_ready_before_its_script_has_loaded(peers):
    plan = {"bits": 4.0, "rounds": 1}
    network = Network(lines_of("ab"), rounds=20, plan=plan, training={"checkpoint_every": 1})
    first, last = network.owners
    start_script = last._start_script
    calls = []

    async def load_slowly(between):
        calls.append(between)
        if len(calls) > 1:  # the first call comes with Configure
            await between(Working(0, 0, 0, "no training script is attached to this peer"))
            await trio.sleep(15)
            await start_script(between)

    async with peers() as start:
        await begin(start, network.owners)
        await reach(first, 12)
        last._start_script = load_slowly
        await befall(start, network.owners, "restart", 10.0)
        await end(network.owners)
        states = [event["state"] for event in last.peer.saw("train.state")]
        assert states[:2] == ["starting", "no script"]


async def test_a_restarted_owner_fetches_the_model_only_when_its_script_has_loaded(peers):
    network = Network(lines_of("abc"), rounds=60, training={"min_peers": 2})
    first, _, last = network.owners
    start_script = last._start_script
    calls = []

    async def load_slowly(between):
        """The first call comes with Configure, which needs no script beside a checkpoint."""
        calls.append(between)
        if len(calls) > 1:
            await between(Working(0, 0, 0, "no training script is attached to this peer"))
            await trio.sleep(15)
            await start_script(between)

    async with peers() as start:
        await begin(start, network.owners)
        await reach(first, 12)
        last._start_script = load_slowly
        await befall(start, network.owners, "restart", 10.0)
        await end(network.owners)
        assert len(calls) == 2
        assert downloads(network) == ["model", "state"]


async def test_an_owner_that_counts_too_few_peers_takes_the_turn_that_its_partners_have_begun(
    peers,
):
    network = Network(lines_of("abc"), rounds=20, plan={"bits": 3.0})
    first = network.owners[0]
    async with peers() as start:
        await begin(start, network.owners)
        await reach(first, 3)
        first.peer.job.local.trainers.count_ready = lambda: 2
        await end(network.owners)
        assert not downloads(network)
        assert {row["mixed"] for owner in network.owners for row in owner.rows} == {2}


async def test_an_owner_enters_although_its_download_lasts_many_exchanges(peers):
    network = Network(lines_of("abcd", d=30.0), rounds=60, training={"min_peers": 2})
    first, *_, joiner = network.owners
    async with peers() as start:
        await begin(start, network.owners[:3])
        await reach(first, 5)
        await joiner.start(start)
        await end(network.owners)
        assert downloads(network) == ["model", "state"]
        assert not whole_exchanges(first)
        assert first.rows[-3]["mixed"] == 3
        assert sum(row["wait_s"] > 25 for row in first.rows) == 1
        for owner in network.owners:
            run = await run_of(owner)
            assert "joined late" in run["owners"][0]["missing"]
            assert run["last_complete_round"] is None


@pytest.mark.parametrize("delay_s", [0.1, 1.0, 2.2])
@pytest.mark.parametrize("whose", ["all", "a needed owner's"])
async def test_a_pause_in_which_no_round_can_follow_costs_no_model(peers, whose, delay_s):
    network = Network(lines_of("abc"), rounds=12, plan={"bits": 3.0, "rounds": 2})
    first = network.owners[0]
    async with peers() as start:
        await begin(start, network.owners)
        await reach(first, 3)
        await trio.sleep(delay_s)
        if whose == "all":
            await first.peer.call("job.pause")
            await trio.sleep(100)
            assert {owner.peer.progress.state for owner in network.owners} == {"paused"}
            await first.peer.call("job.resume")
        else:
            await befall(start, network.owners, "pause", 100.0)
        await end(network.owners)
        check_mean(network)
        assert not downloads(network)
        for owner in network.owners:
            assert {(row["mixed"], row["plan"]["bits"] > 0) for row in owner.rows} == {(2, True)}
            assert max(row["round_s"] for row in owner.rows) < 20


@pytest.mark.parametrize(("names", "split_off"), [("abcd", 4), ("abcde", 2)])
async def test_both_halves_of_a_long_split_are_mixed_and_the_run_is_incomplete(
    peers, names, split_off
):
    network = Network(lines_of(names), rounds=70, training={"min_peers": 2})
    owners = network.owners
    async with peers() as start:
        await begin(start, owners)
        await reach(owners[0], 3)
        await befall(start, owners, "split", 45.0)
        await end(owners)
        count, *weights = owners[0].peer.model().tolist()
        assert sum(weights) / len(weights) / count == pytest.approx((len(names) - 1) / 2, abs=0.2)
        assert len(whole_exchanges(owners[0])) <= 1
        for owner in owners:
            run = await run_of(owner)
            assert run["is_complete"] is False
            assert sum("split off" in entry["missing"] for entry in run["owners"]) == split_off


async def train_with_a_paused_majority(peers, pause_s):
    """Return the network, and the steps that its final model holds."""
    network = Network(lines_of("abcde"), rounds=36, training={"min_peers": 2})
    async with peers() as start:
        await begin(start, network.owners)
        await reach(network.owners[0], 4)
        async with trio.open_nursery() as nursery:
            for owner in network.owners[2:]:
                nursery.start_soon(befall, start, [owner], "pause", pause_s)
        await end(network.owners)
        return network, float(network.owners[0].peer.model()[0])


async def test_a_majority_that_returns_does_not_discard_the_training_of_the_others(peers):
    network, held = await train_with_a_paused_majority(peers, 22.0)
    assert downloads(network) == ["state"] * 3
    assert held == pytest.approx(36 * STEPS, abs=STEPS)


async def test_a_majority_that_returns_soon_is_at_least_averaged_with_the_others(peers):
    """It replays the exchanges that it has missed, in rounds without steps."""
    network, held = await train_with_a_paused_majority(peers, 12.0)
    mean_steps = fmean(len(owner.script.seen) for owner in network.owners)
    assert mean_steps - STEPS / 2 < held < 37 * STEPS


@pytest.mark.parametrize("event", ["pause", "cut"])
async def test_an_owner_that_is_away_again_and_again_enters_each_time(peers, event):
    network = Network(lines_of("abc"), rounds=90, training={"min_peers": 2}, plan={"bits": 3.0})
    first = network.owners[0]
    async with peers() as start:
        await begin(start, network.owners)
        for _ in range(4):
            await first.peer.until(lambda: [row["mixed"] for row in first.rows[-4:]] == [2] * 4, 60)
            await befall(start, network.owners, event, 9.0)
        await end(network.owners)
        assert not whole_exchanges(first)
        assert not warnings(first)


@pytest.mark.gate
@pytest.mark.parametrize("down_s", [2.5, 12.0])
async def test_a_link_that_keeps_dropping_costs_its_ends_no_exchange(peers, down_s):
    network = Network(lines_of("abcd"), rounds=70, training={"min_peers": 2})
    async with peers() as start:
        await begin(start, network.owners)
        await reach(network.owners[0], 3)
        for _ in range(9 if down_s < 3 else 3):
            await unlink_a_and_c(start, down_s)
            await trio.sleep(4.3)
        await end(network.owners)
        assert not downloads(network)
        for owner in network.owners:
            assert {row["mixed"] for row in owner.rows} == {3}
            assert not warnings(owner)
            assert (await run_of(owner))["is_complete"]
        check_mean(network, tolerance=0.03)


@pytest.mark.gate
async def test_owners_who_become_partners_during_a_turn_get_each_others_notes(peers, monkeypatch):
    """As after a return, when the graph is stale. Each would wait for the other's note for ever."""
    publish = ConditionsExchange.publish
    unaware = set()

    def publish_once_without_partners(conditions, reference):
        with monkeypatch.context() as stale:
            if conditions._planner.exchange_round > 5 and conditions not in unaware:
                unaware.add(conditions)
                stale.setattr(conditions._partners, "near", list)
                stale.setattr(type(conditions._local.overlay.graph), "learners", lambda graph: [])
            publish(conditions, reference)

    monkeypatch.setattr(ConditionsExchange, "publish", publish_once_without_partners)
    network = Network(lines_of("ab", 0.05), rounds=20)
    async with peers() as start:
        await begin(start, network.owners)
        await finish(network.owners, 300)
        assert len(unaware) == 2
        assert [owner.rows[-2]["mixed"] for owner in network.owners] == [1, 1]


@pytest.mark.gate
@pytest.mark.parametrize(("names", "later_s"), [("ab", 0.0), ("ab", 0.5), ("abc", 0.5)])
async def test_a_founder_sends_a_whole_model_to_a_partner_that_waits_for_one(
    peers, monkeypatch, names, later_s
):
    """As after a restart, when that partner has decided without this owner's note."""
    await_conditions = ConditionsExchange.gather

    async def decide_alone_once(conditions):
        notes = await await_conditions(conditions)
        if conditions._planner.exchange_round > 1:
            return notes
        if conditions._local is network.owners[0].peer.job.local:
            return {}
        await trio.sleep(later_s)
        return notes

    monkeypatch.setattr(ConditionsExchange, "gather", decide_alone_once)
    network = Network(lines_of(names), rounds=20, plan={"bits": 4.0, "rounds": 1})
    async with peers() as start:
        await begin(start, network.owners)
        await end(network.owners)
        for owner in network.owners:
            assert whole_exchanges(owner) == [1]
            assert {row["round"] for row in owner.rows if row["mixed"]} == set(range(1, 21))


@pytest.mark.gate
async def test_no_history_is_founded_again_with_a_partner_that_has_fallen_silent(
    peers, monkeypatch
):
    foundings = []
    on_contributed = Planner.on_contributed

    def found_beside_silence(planner, way, *, completed):
        if way.first_head is not None:
            foundings.append((planner, planner.exchange_round))
        on_contributed(planner, way, completed=completed)

    def from_second_turn(terms, states, *, me, **options):
        return None if states[me].round == 1 else first_head(terms, states, me=me, **options)

    monkeypatch.setattr("daemon.job.exchange.plans.planner.first_head", from_second_turn)
    monkeypatch.setattr(Planner, "on_contributed", found_beside_silence)
    network = Network(lines_of("ab"), rounds=21, plan={"bits": 4.0, "rounds": 4})
    silent = network.owners[1]
    silent.hangs[2] = 60.0
    async with peers() as start:
        await begin(start, network.owners)
        await reach(silent, 1)
        await trio.sleep(0.1)
        with monkeypatch.context() as silence:
            silence.setattr(silent.peer.job.local, "send", lambda *_: None)
            await trio.sleep(60)
        await end(network.owners)
    assert foundings
    assert len(foundings) == len(set(foundings))


async def test_a_healthy_ring_is_complete(peers):
    network = Network(lines_of("abcde"), rounds=6, gossip={"topology": "ring"})
    async with peers() as start:
        await network.train(start)
        assert [(await run_of(owner))["is_complete"] for owner in network.owners] == [True] * 5


def with_status(**fields):
    return lambda note: {"status": msgspec.structs.replace(note.status, **fields)}


# By name: the kind of note, its wrong fields, and a part of the warning; None for no warning.
NOTE_FAULTS = {
    "far round": (Conditions, lambda note: {"round": note.round + 10**6}, "names rounds"),
    "near round": (Conditions, lambda note: {"round": note.round + 5}, "names rounds"),
    "old round": (Conditions, lambda note: {"round": 1}, "names rounds"),
    "announced round": (Announce, lambda note: {"round": min(50, note.round + 9)}, None),
    "steps": (Conditions, lambda note: {"steps_s": 1e6}, "reports a slowness"),
    "work": (Conditions, lambda note: {"work_s": 500.0}, "reports a slowness"),
    "rates": (Conditions, lambda note: {"rates": dict.fromkeys(note.rates, 1.0)}, "reports a slow"),
}
HISTORY_FAULTS = {
    "reported round": (TrainState, lambda note: {"round": min(49, note.round + 20)}, None),
    "head": (InHistory, with_status(head="wrong"), "keeps computing another"),
    "outlook": (InHistory, with_status(outlook=2**50), None),
    "times": (Report, None, None),
    "arithmetic": (None, None, "keeps computing another joint model"),
}
FAULTS = NOTE_FAULTS | HISTORY_FAULTS


def spoil(owner, fault):
    kind, wrong_fields, _ = FAULTS[fault]
    local = owner.peer.job.local
    send = local.send

    def send_wrong(peer, note):
        is_spoilt = type(note) is kind
        send(peer, msgspec.structs.replace(note, **wrong_fields(note)) if is_spoilt else note)

    local.send = send_wrong
    if kind is Report:
        sliced = owner.peer.job._supervisor.current.exchange._sliced
        report = sliced._report
        sliced._report = lambda done: msgspec.structs.replace(report(done), steps_s=1e6)
    elif kind is None:
        arithmetic = owner.peer.learner.learner._session._exchange.sliced._whole.round
        apply_joint = arithmetic.apply_joint

        def apply_wrongly(mean, round):
            is_incomplete = apply_joint(mean, round)
            arithmetic.view.start[0, -1] += 1
            return is_incomplete

        arithmetic.apply_joint = apply_wrongly


async def train_beside_a_fault(peers, fault, upload_s):
    network = Network(lines_of("abc", upload_s), rounds=50)
    *healthy, faulty = network.owners
    async with peers() as start:
        await begin(start, network.owners)
        await reach(faulty, 1)
        spoil(faulty, fault)
        await end(network.owners)
        for owner in healthy:
            assert [row["round"] for row in owner.all_rows] == list(range(1, 51))
            assert all(row["mixed"] for row in owner.rows)
            assert owner.share_in_steps() > 0.4
            texts = [text for _, text in warnings(owner)]
            if (named := FAULTS[fault][2]) is None:
                assert not texts
            else:
                assert any(text.startswith(f"c {named}") for text in texts)
        return network


@pytest.mark.parametrize("fault", NOTE_FAULTS)
async def test_healthy_owners_go_on_beside_wrong_notes_and_name_their_sender(peers, fault):
    await train_beside_a_fault(peers, fault, upload_s=0.05)


@pytest.mark.parametrize("fault", HISTORY_FAULTS)
async def test_healthy_owners_compress_beside_a_faulty_one_and_name_it_on_evidence(peers, fault):
    network = await train_beside_a_fault(peers, fault, UPLOAD_S)
    first, *_, faulty = network.owners
    assert not whole_exchanges(first)
    takers = [me for me, _, stream in network.lines.fetched if "state" in stream]
    assert takers.count(first.peer.id) <= (fault == "head")
    if fault == "arithmetic":
        assert warnings(faulty)[0][1].startswith("c keeps computing")


@pytest.mark.parametrize("fault", ["head", "outlook"])
@pytest.mark.parametrize("faulty", [0, 1])
async def test_an_only_partner_with_a_wrong_status_does_not_stop_the_run(peers, faulty, fault):
    network = Network(lines_of("ab"), rounds=20)
    async with peers() as start:
        await begin(start, network.owners)
        await reach(network.owners[faulty], 3)
        spoil(network.owners[faulty], fault)
        await end(network.owners)
        for owner in network.owners:
            assert max(row["round"] for row in owner.rows if row["mixed"]) >= 18


async def test_a_tie_blames_neither_side(peers):
    network = Network(lines_of("ab"), rounds=10)
    async with peers() as start:
        await begin(start, network.owners)
        await reach(network.owners[1], 1)
        spoil(network.owners[1], "arithmetic")
        await end(network.owners)
        for owner in network.owners:
            ((_, text),) = warnings(owner)
            assert text.startswith("a, b keep computing different joint models")


async def test_a_wrong_joint_state_is_refused_and_the_next_holder_is_asked(peers):
    network = Network(lines_of("abc"), rounds=60, training={"min_peers": 2})
    first, _, last = network.owners
    async with peers() as start:
        await begin(start, network.owners)
        await reach(first, 2)
        call = last.peer.learner.call

        async def damage_first(command, answer, payload=(), between=None):
            if isinstance(command, TakeJointState) and downloads(network).count("state") == 1:
                payload = [bytearray(len(payload[0]))]
            return await call(command, answer, payload, between)

        last.peer.learner.call = damage_first
        await befall(start, network.owners, "pause", 35.0)
        await end(network.owners)
        assert len({donor for _, donor, stream in network.lines.fetched if "state" in stream}) == 2
        assert not whole_exchanges(first)


@pytest.mark.parametrize("unlinked_s", [30, 100])
async def test_a_run_waits_for_a_missing_link_and_names_the_pair(peers, unlinked_s):
    """The minute of waiting counts, so the warning does not take a second one."""
    network = Network(lines_of("abcd"), rounds=40, training={"min_peers": 3})
    async with peers() as start:
        start.network._is_open = lambda *ends: set(ends) != {"c", "d"}
        await begin(start, network.owners)
        await trio.sleep(unlinked_s)
        if unlinked_s == 30:
            assert "no link between c and d" in str(network.owners[2].peer.progress.reason)
        else:
            for owner in network.owners:
                assert "c and d have no link" in str(owner.peer.progress.warnings)
        del start.network._is_open
        await end(network.owners)
        assert not any(owner.peer.progress.warnings for owner in network.owners)
        assert not whole_exchanges(network.owners[0])
        assert {row["mixed"] for owner in network.owners for row in owner.rows} == {3}
        assert network.owners[0].plans[-2]["bits"]


async def unlink_a_and_c(start, lasts_s):
    start.network._is_open = lambda *ends: set(ends) != {"a", "c"}
    start.cut_off()  # ends a split, and closes the link
    await trio.sleep(lasts_s)
    del start.network._is_open


@pytest.mark.parametrize(("round", "losses_s"), [(0, [30]), (2, [20, 20]), (2, [90])], ids=str)
async def test_a_lost_link_is_named_only_if_it_stays_away(peers, round, losses_s):
    network = Network(lines_of("abc"), rounds=100, training={"min_peers": 2})
    first = network.owners[0]
    async with peers() as start:
        await begin(start, network.owners)
        await first.peer.until_state("training")
        await reach(first, round)
        for lasts_s in losses_s:
            await unlink_a_and_c(start, lasts_s)
            await trio.sleep(50)
        await end(network.owners)
        for owner in network.owners:
            is_named = any("a and c have no link" in text for _, text in warnings(owner))
            assert is_named == (max(losses_s) > 60)
            assert {row["mixed"] for row in owner.rows} == {2}
            assert not owner.peer.progress.warnings


async def test_the_last_link_after_a_long_split_gets_time_to_open(peers):
    network = Network(lines_of("abcd"), rounds=120, training={"min_peers": 2})
    first = network.owners[0]
    async with peers() as start:
        await begin(start, network.owners)
        await reach(first, 2)
        start.cut_off("c", "d")
        await trio.sleep(70)
        await unlink_a_and_c(start, 40)
        assert [len(owner.peer.overlay.links) for owner in network.owners] == [2, 3, 2, 3]
        await end(network.owners)
        for owner in network.owners:
            assert "no link" not in str(warnings(owner))


@pytest.mark.gate
async def test_a_short_later_run_names_the_missing_link_without_waiting_again(peers):
    network = Network(lines_of("abc"), rounds=3, training={"min_peers": 2})
    later = Network(lines_of("abc"), rounds=4, training={"min_peers": 2, "start": "fresh"})
    first = network.owners[0]
    async with peers() as start:
        start.network._is_open = lambda *ends: set(ends) != {"b", "c"}
        await begin(start, network.owners)
        await finish(network.owners)
        for owner in network.owners:
            owner.script.kill()
            owner.has_ended = False
        await first.peer.job.submit(later.job)
        await trio.sleep(55)
        for owner in network.owners:
            named = [row for row in owner.peer.saw("train.warning") if "no link" in row["reason"]]
            assert [row["round"] for row in named] == [1, 1]


def rounds_with_most(rows_by_id):
    """Count from all rows in how many rounds each owner was in the largest group."""
    graphs = {}
    for peer, rows in rows_by_id.items():
        for row in filter(lambda row: row["own_weight"], rows):  # the others were only replayed
            for back in range(row.get("plan", {}).get("rounds", 1)):
                graph = graphs.setdefault(row["round"] - back, networkx.Graph())
                graph.add_edges_from((peer, partner) for partner in row["weights"])
    groups = [
        max(networkx.connected_components(graph), key=len, default=()) for graph in graphs.values()
    ]
    return {peer: sum(peer in group for group in groups) for peer in rows_by_id}


@pytest.mark.parametrize("seed", seeds(2))
@pytest.mark.parametrize("count", [2, 4, 9])
async def test_a_world_ends_with_one_model_a_true_record_and_no_false_warning(peers, count, seed):
    """Two successive seeds have all events."""
    events = ["join", "restart", "sleep", "pause", "hang", "split", "flap", "no link", "fault"]
    random.Random(seed // 2).shuffle(events)
    events = sorted(events[seed % 2 :: 2], key=lambda event: event != "join")
    draw = random.Random(seed)
    upload_s = {name: draw.choice([UPLOAD_S / 2, UPLOAD_S]) for name in "abcdefghi"[:count]}
    network = Network(upload_s, rounds=200, training={"min_peers": min(2, count - 1)})
    first, *others = network.owners
    rows = {owner.name: [] for owner in network.owners}
    troubled = set()
    async with peers() as start:
        await begin(start, network.owners[:-1] if "join" in events else network.owners)
        await reach(first, 2)
        for event in events:
            await trio.sleep(draw.uniform(5, 15))
            victim = others[-1]
            lasts_s = draw.choice([2.0, 20.0])
            if event == "fault":
                troubled.add(victim.name)
            if event == "restart":
                rows[victim.name] += victim.rows
            if event == "fault":
                spoil(victim, draw.choice(["reported round", "head", "outlook"]))
                await trio.sleep(lasts_s)
                del victim.peer.job.local.send
            elif event == "no link":
                pair = {first.name, victim.name}
                start.network._is_open = lambda *ends, pair=pair: set(ends) != pair
                await befall(start, [victim], "cut", lasts_s)
                del start.network._is_open
            else:
                await befall(start, [first, *others], event, lasts_s)
            draw.shuffle(others)
        await end(network.owners)

        assert first.rows[-3]["mixed"] == count - 1  # the last exchange admits every member
        truth = rounds_with_most(
            {owner.peer.id: rows[owner.name] + owner.rows for owner in network.owners}
        )
        for owner in network.owners:
            if not 175 < min(truth.values()) < 185:
                assert (await run_of(owner))["is_complete"] == (min(truth.values()) >= 180)
            for kind, text in warnings(owner):
                is_of_fault = text[0] in troubled or (troubled and "different joint" in text)
                assert kind == "alone" or is_of_fault, text
            assert not owner.peer.progress.warnings
