"""Withdrawals between today's daemons and those of the release that signs for no job."""

import sqlite3
from contextlib import ExitStack, closing

import pytest

from cli.gossipd import main
from cli.local.daemons import wait_until
from daemon.job.posting.notice_table import read_stored
from tests.releases.networks import Network, stop
from tests.releases.programs import TODAY
from tests.releases.test_studies import LIMIT_S

pytestmark = pytest.mark.gate

BEFORE = "623938d7"


@pytest.fixture
def network(tmp_path_factory):
    with ExitStack() as stack:
        yield Network(tmp_path_factory.mktemp("n"), stack, "")


def await_withdrawal(peer, text, *, is_bound):
    """Wait until a peer has stored this notice of its only partner."""

    def is_stored():
        with closing(sqlite3.connect(peer.data_dir / "state.db")) as database:
            rows = database.execute("SELECT * FROM notices WHERE topic = 'withdrawal'").fetchall()
        notices = [read_stored(row[-1]) for row in rows]
        return [(notice.text, notice.is_bound) for notice in notices] == [(text, is_bound)]

    wait_until(is_stored, LIMIT_S, f"{peer.name} has {text!r}")


def test_a_withdrawal_survives_upgrades_and_a_downgrade(network):
    ann = network.daemon("ann", BEFORE, *network.write_job(3))
    bob = network.daemon("bob", BEFORE, "--join", ann.ticket)
    bob.approve()
    bob.call("job.withdraw")
    await_withdrawal(ann, "withdrawn", is_bound=False)

    # What the release has stored reaches a joiner, although its author is away.
    stop(ann.process, bob.process)
    ann = network.daemon("ann", TODAY)
    ticket = ann.call("network.invite", uses=2)["ticket"]
    await_withdrawal(network.daemon("new", TODAY, "--join", ticket), "withdrawn", is_bound=False)
    old = network.daemon("old", BEFORE, "--join", ticket)

    # The upgraded author binds it, and the release reads what it signs.
    bob = network.daemon("bob", TODAY)
    await_withdrawal(ann, "withdrawn", is_bound=True)
    bob.approve()
    await_withdrawal(ann, "", is_bound=True)
    await_withdrawal(old, "", is_bound=False)

    stop(bob.process)
    assert main(["downgrade", "--data-dir", str(bob.data_dir)]) == 0
    bob = network.daemon("bob", BEFORE)
    bob.call("job.withdraw")
    await_withdrawal(ann, "withdrawn", is_bound=False)
