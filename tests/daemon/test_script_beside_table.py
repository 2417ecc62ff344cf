"""A daemon that has a table for other jobs still trains a script, which reads its own data."""

from functools import partial

import pytest

from tests.daemon.test_plans import Network, check_mean, lines_of

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")


async def test_the_table_is_not_read(peers, tmp_path):
    table = tmp_path / "ward.csv"
    table.write_text("age,stay\n" + "50,3\n61,4\n" * 20)
    network = Network(lines_of("ab", 0.01), rounds=2)
    async with peers() as start:
        await network.train(partial(start, data={"source": str(table)}))
        check_mean(network)
