"""Daemons of a release and of today in one network: their mean, and what they say of each other."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import numpy as np
import pytest

import gossipd
from cli.local.daemons import local_peer, wait_until
from daemon.version import VERSION
from tests.releases.programs import LAST, TODAY
from tests.releases.test_studies import LIMIT_S, prefix_of

pytestmark = pytest.mark.gate

WEIGHTS = {"old1": 1, "new1": 2, "old2": 5}


@pytest.fixture(scope="module", params=[LAST], ids=lambda release: release.commit)
def release(request):
    return request.param


@pytest.fixture(scope="module")
def peers(release, tmp_path_factory):
    folder = tmp_path_factory.mktemp("a")
    peers = {}
    with ExitStack() as stack:
        for name in WEIGHTS:
            flags = ["--no-learner", *(["--join", peers["old1"].ticket] if peers else [])]
            prefix = prefix_of(release.commit if name.startswith("old") else TODAY)
            peers[name] = stack.enter_context(local_peer(name, folder / name, flags, prefix=prefix))
        for peer in peers.values():
            wait_until(lambda p=peer: len(versions(p)) == len(peers), LIMIT_S, "all versions")
        yield peers


def versions(peer):
    """Return the versions that a peer knows, by id."""
    members = peer.call("overlay.members")
    return {member["peer"]: member["version"] for member in members if member["version"]}


@pytest.mark.parametrize(
    ("named", "masked"),
    [(None, False), (list(WEIGHTS), False), (list(WEIGHTS), True)],
    ids=["any members", "named members", "masked"],
)
def test_both_versions_get_the_true_mean(peers, masked, named):
    values = dict(zip(peers, np.random.default_rng(0).normal(size=(3, 1000)), strict=True))

    def average(name):
        return gossipd.connect(peers[name].data_dir).average(
            values[name], key="k", weight=WEIGHTS[name], peers=named, min_peers=3, masked=masked
        )

    with ThreadPoolExecutor(len(peers)) as threads:
        means = list(threads.map(average, peers))
    expected = np.average([*values.values()], axis=0, weights=[*WEIGHTS.values()])
    for mean in means:
        assert dict(zip(mean.peers, mean.weights, strict=True)) == WEIGHTS
        np.testing.assert_allclose(mean.value, expected, atol=1e-5 if masked else 1e-12, rtol=0)
        np.testing.assert_array_equal(mean.value, means[0].value)


def test_both_versions_get_the_same_bits_of_a_tensor_that_is_large_enough_for_shared_memory(peers):
    values = dict(zip(peers, np.random.default_rng(0).random((3, 300_000), "f4"), strict=True))

    def average(name):
        daemon = gossipd.connect(peers[name].data_dir)
        return daemon.average(values[name], key="large", min_peers=3).value

    with ThreadPoolExecutor(len(peers)) as threads:
        means = list(threads.map(average, peers))
    assert len({mean.tobytes() for mean in means}) == 1
    np.testing.assert_allclose(means[0], np.mean([*values.values()], axis=0), rtol=1e-6)


def test_an_older_member_gets_into_a_kept_group(peers):
    old1, new1, _ = (gossipd.connect(peer.data_dir) for peer in peers.values())
    x = np.ones(3)
    for number in (1, 2):
        assert new1.average(x, key="loop", min_peers=1, grace=0, keep=True).number == number
    with pytest.raises(gossipd.AverageFailed, match="late"):
        old1.average(x, key="loop")
    with ThreadPoolExecutor(1) as threads:
        for number in (3, 4):
            theirs = threads.submit(old1.average, 3 * x, key="loop", peers=["new1"])
            mean = new1.average(x, key="loop", peers=["old1"], after=number - 1, keep=True)
            assert mean.number == number
            assert mean.value.tolist() == theirs.result().value.tolist() == [2, 2, 2]
    assert new1.last_mean(x, key="loop").number == 4


def test_both_know_each_version_and_neither_asks_for_an_upgrade(peers, release):
    job = {"study": {"sites": ["old1", "new1"], "closed": True}}
    run = peers["old1"].call("job.submit", job=job)["run"]
    expected = {
        peer.peer_id: release.version if name.startswith("old") else VERSION
        for name, peer in peers.items()
    }
    for peer in peers.values():
        wait_until(lambda p=peer: p.call("job.show").get("run") == run, LIMIT_S, "the job")
        assert versions(peer) == expected
        assert "upgrade" not in str([peer.call("node.doctor"), peer.call("node.status")])
