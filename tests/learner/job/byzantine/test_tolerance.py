"""How many Byzantine neighbours are tolerated for a degree."""

import pytest

from learner.job.byzantine.tolerance import advice, tolerated


@pytest.mark.parametrize(
    ("degree", "liars"),
    [(0, 0), (1, 0), (2, 0), (3, 0), (4, 1), (6, 1), (7, 2), (9, 2), (10, 3), (30, 9), (31, 10)],
)
def test_less_than_a_third_of_the_neighbours_is_tolerated(degree, liars):
    assert tolerated(degree) == liars


@pytest.mark.parametrize("degree", range(40))
def test_there_are_at_least_2b_plus_1_honest_neighbours(degree):
    liars = tolerated(degree)
    assert liars == 0 or degree - liars >= 2 * liars + 1
    assert degree - (liars + 1) < 2 * (liars + 1) + 1


@pytest.mark.parametrize(("liars", "degree"), [(0, 0), (0, 5), (1, 4), (2, 7), (3, 64)])
def test_no_warning_for_few_liars(liars, degree):
    assert advice(liars, degree) == ""


@pytest.mark.parametrize(
    ("liars", "degree", "tolerable", "wanted"),
    [(1, 3, 0, 4), (1, 0, 0, 4), (2, 6, 1, 8), (3, 6, 1, 10), (4, 12, 3, 14)],
)
def test_a_warning_names_a_degree_that_tolerates_the_liars(liars, degree, tolerable, wanted):
    text = advice(liars, degree)
    assert f"{degree} neighbours tolerate {tolerable} liars, not {liars}" in text
    assert f"raise gossip.degree to {wanted} or" in text
    assert 'gossip.topology = "complete"' in text
    assert wanted % 2 == 0  # an expander's degree is even
    assert advice(liars, wanted) == ""
