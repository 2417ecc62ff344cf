import tomllib

import pytest

from gossipd_study.drafts.exchange import exchange_for
from gossipd_study.drafts.length import length_lines


@pytest.mark.parametrize(
    ("rows", "own_rows", "owners", "passes", "batch"),
    [
        (0, 0, 3, 30, None),
        (0, 200_000, 1, 30, None),
        (0, 300_000, 1, 22, 256),
        (0, 1_000_000, 1, 7, 1024),
        (0, 1_000_000, 5, 30, None),  # the others may have few
        (5_000_000, 100, 5, 7, 1024),
        (0, 10**9, 1, 1, 1024),
    ],
)
def test_only_very_long_tables_get_fewer_passes(rows, own_rows, owners, passes, batch):
    found = tomllib.loads(length_lines(rows, own_rows, owners, exchange_for(1000, owners)))
    assert (found["passes"], found.get("batch_size")) == (passes, batch)
