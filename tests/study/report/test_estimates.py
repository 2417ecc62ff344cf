from xml.etree import ElementTree

import pytest

from gossipd_study.report.document import Forest
from gossipd_study.report.estimates import forest_cells


def places(row):
    """Of no effect, and of the interval's ends."""
    null, span = ElementTree.fromstring(row).iter("line")
    return [float(x.rstrip("%")) for x in (null.get("x1"), span.get("x1"), span.get("x2"))]


@pytest.mark.parametrize(("span", "is_ratio"), [((1, 0.25, 4), True), ((0, -300, 300), False)])
def test_opposite_effects_are_equally_far_from_none(span, is_ratio):
    null, low, high = places(forest_cells(Forest([span], is_ratio))[1][0])
    assert null - low == pytest.approx(high - null)
    assert low < null


def test_an_interval_beyond_the_axis_ends_in_arrows():
    _, (huge, unknown) = forest_cells(Forest([(1e9, 0.0, 1e300), None], is_ratio=True))
    assert all(0 < x < 100 for x in places(huge))
    assert {"◀", "▶"} <= {*huge}
    assert "circle" not in huge + unknown
