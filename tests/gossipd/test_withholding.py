import pytest

from gossipd.tasks.withholding import why_withheld


@pytest.mark.parametrize(
    ("figure", "least", "groups", "of_classes", "reason"),
    [
        ("accuracy", 10, 10, (), ""),
        ("accuracy", 10, 9, (), "it rests on 9 records or groups, and share.least_records is 10"),
        ("accuracy", 10, 100, (97, 3), ""),
        ("auroc", 10, 100, (90, 10), ""),
        ("auroc", 10, 100, (91, 9), "it rests on 9 records or groups of one class"),
        ("specificity", 10, 100, (100, 0), "it rests on 0 records or groups of one class"),
        ("macro_f1", 10, 100, (50, 0, 50), ""),
        ("macro_f1", 10, 100, (50, 1, 49), "it rests on 1 records or groups of one class"),
        ("loss", 10, 0, (), "the number of its records is not known"),
        ("auroc", 0, 0, (1, 1), ""),
    ],
)
def test_a_figure_is_withheld_if_it_rests_on_too_few(figure, least, groups, of_classes, reason):
    found = str(why_withheld(figure, least, groups, of_classes))
    assert found.startswith(reason)
    assert bool(found) == bool(reason)
