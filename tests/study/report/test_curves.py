import re
from xml.etree import ElementTree

import pytest

from gossipd_study.report.curves import BOTTOM, HEIGHT, LEFT, RIGHT, TOP, WIDTH, svg, ticks
from gossipd_study.report.document import Chart

SVG = "{http://www.w3.org/2000/svg}"


def drawn(chart):
    """(the places of each line's points, the texts beside the axes)."""
    picture = ElementTree.fromstring(svg(chart))
    lines = [
        [tuple(map(float, place.split(","))) for place in line.get("points").split()]
        for line in picture.iter("polyline")
    ]
    return lines, [text.text for text in picture.iter("text")]


@pytest.mark.parametrize(
    ("low", "high", "found"),
    [
        (0, 100, [0, 50, 100]),
        (0.91, 0.975, [0.9, 0.92, 0.94, 0.96, 0.98]),
        (-3, 3, [-4, -2, 0, 2, 4]),
        (1e-9, 3e-9, [1e-9, 1.5e-9, 2e-9, 2.5e-9, 3e-9]),
    ],
)
def test_an_axis_has_a_few_round_numbers_around_the_values(low, high, found):
    assert ticks(low, high) == pytest.approx(found)


def test_points_lie_within_the_axes_in_their_order():
    lines, texts = drawn(
        Chart("x", {"a": [(1, 20), (50, 60), (100, 80)], "b": [(1, 30), (2, 20)]}, " %")
    )
    (first, middle, last), _ = lines
    assert first[0] == LEFT
    assert last[0] == WIDTH - RIGHT
    assert TOP <= last[1] < middle[1] < first[1] <= HEIGHT - BOTTOM
    assert {"20 %", "80 %", "50", "100"} <= set(texts)


def test_a_logarithmic_axis_has_powers_of_ten_and_leaves_out_zero():
    chart = Chart("x", {"a": [(1, 1.0), (2, 0.1), (3, 0.01), (4, 0.0)]}, is_logarithmic=True)
    ((one, two, three),), texts = drawn(chart)
    assert one[1] - two[1] == pytest.approx(two[1] - three[1], abs=0.2)
    assert {"1", "0.1", "0.01"} <= set(texts)


@pytest.mark.parametrize("value", [0.0, 5.0, -1e-20, 1e30])
@pytest.mark.parametrize("is_logarithmic", [False, True])
def test_equal_and_extreme_values_are_drawn(value, is_logarithmic):
    chart = Chart("<b>", {"a": [(3, value)], "b": [(3, value), (4, value)]}, "", is_logarithmic)
    text = svg(chart)
    assert "&lt;b&gt;" in text
    assert not re.search(r"nan|inf", text)
    ElementTree.fromstring(text)
