"""Withdrawals that a release has stored without a signature for their job."""

import sqlite3
from contextlib import ExitStack, closing

import pytest

from cli.gossipd import main
from cli.local.daemons import wait_until
from daemon.job.posting.notice_table import read_stored
from tests.releases.networks import Network, stop
from tests.releases.programs import LAST, TODAY
from tests.releases.test_studies import LIMIT_S
from tests.system.swarm import links

pytestmark = pytest.mark.gate

BEFORE = "623938d7"


@pytest.fixture
def network(tmp_path_factory):
    with ExitStack() as stack:
        yield Network(tmp_path_factory.mktemp("n"), stack, "")


def withdrawals_at(peer):
    """Return each stored withdrawal's text, and whether it is signed for its job."""
    with closing(sqlite3.connect(peer.data_dir / "state.db")) as database:
        rows = database.execute("SELECT * FROM notices WHERE topic = 'withdrawal'").fetchall()
    notices = [read_stored(row[-1]) for row in rows]
    return [(notice.text, not notice.is_unbound) for notice in notices]


def await_withdrawal(peer, text, *, is_bound):
    """Wait until a peer has stored this notice of its only partner."""
    expected = [(text, is_bound)]
    wait_until(lambda: withdrawals_at(peer) == expected, LIMIT_S, f"{peer.name} has {text!r}")


def test_a_withdrawal_survives_upgrades_and_a_downgrade(network):
    ann = network.daemon("ann", BEFORE, *network.write_job(3))
    bob = network.daemon("bob", BEFORE, "--join", ann.ticket)
    bob.approve()
    bob.call("job.withdraw")
    await_withdrawal(ann, "withdrawn", is_bound=False)

    # It counts where it is stored. A joiner does not take it, and keeps its link.
    stop(ann.process, bob.process)
    ann = network.daemon("ann", LAST.commit)
    new = network.daemon("new", TODAY, "--join", ann.ticket)
    wait_until(lambda: new.call("job.show")["job"], LIMIT_S, "the job")
    assert not new.events("peer.misbehaved")
    stop(ann.process)
    ann = network.daemon("ann", TODAY)
    await_withdrawal(ann, "withdrawn", is_bound=False)
    wait_until(lambda: links(new), LIMIT_S, "a link")
    assert withdrawals_at(new) == []

    # The upgraded author signs it for the job.
    bob = network.daemon("bob", TODAY)
    for peer in (ann, new):
        await_withdrawal(peer, "withdrawn", is_bound=True)
    bob.approve()
    for peer in (ann, new):
        await_withdrawal(peer, "", is_bound=True)

    stop(bob.process)
    assert main(["downgrade", "--data-dir", str(bob.data_dir)]) == 0
    assert network.daemon("bob", BEFORE).call("job.show")["withdrawal"] == "withdrawn"
