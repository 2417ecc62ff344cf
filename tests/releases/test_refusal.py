"""A daemon refuses the release before the last one, and both owners read who must upgrade."""

from contextlib import ExitStack

import pytest

from cli.local.daemons import wait_until
from tests.releases.networks import Network, stop
from tests.releases.programs import LAST, RELEASES, TODAY
from tests.releases.test_studies import LIMIT_S
from tests.system.swarm import links

pytestmark = pytest.mark.gate

TOO_OLD = RELEASES[-2].commit


@pytest.fixture
def network(tmp_path_factory):
    with ExitStack() as stack:
        yield Network(tmp_path_factory.mktemp("n"), stack, "")


def await_advice(peer, advice):
    def is_given():
        return advice in str(peer.call("node.doctor")["findings"])

    wait_until(is_given, LIMIT_S, f"{peer.name} reads {advice!r}")


def test_an_older_joiner_is_refused_until_it_has_followed_the_advice(network):
    new = network.daemon("new", TODAY, "--no-learner")
    old = network.daemon("old", TOO_OLD, "--no-learner", "--join", new.ticket)
    for peer in (new, old):
        await_advice(peer, f"upgrade gossipd at old to {LAST.version} or later")
        assert not links(peer)

    stop(old.process)
    old = network.daemon("old", LAST.commit, "--no-learner")
    wait_until(lambda: old.peer_id in links(new), LIMIT_S, "a link")
    assert "upgrade" not in str(new.call("node.doctor")["findings"])


def test_a_member_that_has_skipped_a_release_is_back_when_the_other_has_too(network):
    ann = network.daemon("ann", TOO_OLD, "--no-learner")
    bob = network.daemon("bob", TOO_OLD, "--no-learner", "--join", ann.ticket)
    wait_until(lambda: links(bob), LIMIT_S, "a link")
    stop(bob.process)
    bob = network.daemon("bob", TODAY, "--no-learner")
    await_advice(bob, f"upgrade gossipd at ann to {LAST.version} or later")
    await_advice(ann, "upgrade gossipd at this peer")
    assert not links(bob)
    members = [one for one in bob.call("node.doctor")["findings"] if "members" in one.values()]
    assert members
    assert all("ok" not in one.values() and "wait a minute" not in str(one) for one in members)

    stop(ann.process)
    ann = network.daemon("ann", TODAY, "--no-learner")
    wait_until(lambda: ann.peer_id in links(bob), LIMIT_S, "a link")
