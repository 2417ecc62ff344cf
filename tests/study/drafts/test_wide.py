"""The draft for tables with many measurements and few rows."""

import pytest

from gossipd.tasks import task_named
from gossipd_study.drafts.wide import LINEAR_OPTIONS, Adjustment, adjust_for_width


@pytest.mark.parametrize(
    ("kind", "count", "rows", "target", "wanted"),
    [
        ("number", 2000, 400, "class", Adjustment(0.025, 20, LINEAR_OPTIONS)),
        ("number", 2000, 400, "value", Adjustment()),
        ("number", 2000, 5000, "class", Adjustment()),
        ("number", 50, 40, "class", Adjustment()),
        ("yes/no", 2000, 400, "class", Adjustment()),
    ],
)
def test_only_classes_of_wide_measurements_get_another_model(kind, count, rows, target, wanted):
    columns = {f"gene {n}": {"kind": kind} for n in range(count)}
    assert adjust_for_width(columns, rows, task_named(target)) == wanted
