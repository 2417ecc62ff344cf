"""Runs that a release has streamed or summed securely go on after all owners have upgraded."""

import json
from contextlib import ExitStack

import pytest

from cli.local.daemons import wait_until
from tests.releases.networks import Network, outcome_of, stop
from tests.releases.programs import RELEASES, TODAY
from tests.releases.test_plans import ROUNDS, SCRIPT, THREE, history_of
from tests.releases.test_studies import LIMIT_S

pytestmark = pytest.mark.parametrize(
    "commit", [release.commit for release in RELEASES if release.protocol >= 26]
)

JOB = f"""
model.name = "script"
training = {{ rounds = {ROUNDS}, local_steps = 5, min_peers = 3 }}
"""
STREAMED = "plan = { bits = 4.0, rounds = 4, fragments = 4 }"
SECURE = "privacy.secure_aggregation = true\nplan.auto = false"


@pytest.fixture
def network(tmp_path_factory):
    with ExitStack() as stack:
        # At zero, ann has no gradient, and an update of zeros does not count in a sum.
        script = SCRIPT.replace("zeros_(model.weight)", "constant_(model.weight, 0.1)")
        yield Network(tmp_path_factory.mktemp("n"), stack, script)


def interrupt_and_upgrade(network, commit, setting, *, stops_in):
    """Train with a release until a round, and then with today's program until the end. Returns each
    script's state at the stop and its outcome, and the founder's rounds before and afterwards."""
    (network.folder / "job.toml").write_text(JOB + setting)
    ann = network.daemon("ann", commit, "--job", str(network.folder / "job.toml"))
    peers = [ann, *(network.daemon(name, commit, "--join", ann.ticket) for name in THREE[1:])]
    for peer in peers:
        wait_until(lambda p=peer: p.call("node.status")["members"] == 3, LIMIT_S, "all meet")
        peer.approve()
    scripts = [network.script(peer, commit, peer.name, str(stops_in)) for peer in peers]
    stopped = [json.loads(script.stdout.readline()) for script in scripts]
    run = ann.call("job.show")["run"]
    before = history_of(ann)
    stop(*(peer.process for peer in peers))
    stop(*scripts)

    peers = [network.daemon(name, TODAY) for name in THREE]
    scripts = [network.script(peer, TODAY, peer.name) for peer in peers]
    outcomes = [outcome_of(script)[0] for script in scripts]
    assert len({outcome["end"]["digest"] for outcome in outcomes}) == 1
    assert {peer.call("job.show")["run"] for peer in peers} == {run}
    history = history_of(peers[0])
    assert {row["round"] for row in history} == set(range(1, ROUNDS + 1))
    for then, now in zip(before[:-4], history, strict=False):
        assert then.items() <= now.items()  # a row may gain keys
    return stopped, outcomes, before, history


def exchanges_in(history):
    return [row for row in history if not row.get("exchange_round")]


@pytest.mark.gate
def test_a_streamed_run_goes_on_from_within_a_turn_and_streams_again(network, commit):
    stopped, outcomes, before, history = interrupt_and_upgrade(
        network, commit, STREAMED, stops_in=19
    )
    assert exchanges_in(before)[-1]["plan"]["fragments"] == 4
    for then, outcome in zip(stopped, outcomes, strict=True):
        assert then["round"] - 4 < outcome["start"]["round"] <= then["round"]
        # A streamed script holds its own weights at the stop, and gets the joint ones afterwards.
        # Their error began at 1, and plain averaging would end at 0.11.
        assert outcome["start"]["error"] < 0.2
        assert outcome["end"]["error"] < 0.11
    later = [row for row in exchanges_in(history) if 28 < row["round"] < ROUNDS - 4]
    assert {(row["plan"]["fragments"], row["mixed"]) for row in later} == {(4, 2)}


@pytest.mark.gate
def test_a_secure_run_goes_on_from_its_joint_model_under_its_approval(network, commit):
    stopped, outcomes, _, history = interrupt_and_upgrade(network, commit, SECURE, stops_in=15)
    assert [outcome["start"] for outcome in outcomes] == stopped == [stopped[0]] * 3
    assert outcomes[0]["end"]["error"] < 0.07
    assert {row["mixed"] for row in exchanges_in(history)} == {2}
