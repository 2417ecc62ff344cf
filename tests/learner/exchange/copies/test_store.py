"""Which changes a copy takes, whatever its codec."""

import pytest
import torch

from learner.exchange.copies.store import Copy, Store


class Digits:
    """A change appends a digit to the copy's only value, and 0 is invalid."""

    def first_copy(self, name):
        return Copy(torch.zeros(1), None, name) if name == "start" else None

    def add(self, changes, copy):
        copy.values.mul_(10).add_(changes)
        return changes != 0


def store_with(name):
    store = Store(Digits())
    store.copies["a"] = Copy(torch.tensor([9.0]), None, name)
    return store


@pytest.mark.parametrize(
    ("held", "first", "value"),
    [("one", "one", 912), ("two", "one", 92), ("three", "one", 9), ("two", "start", 12)],
)
def test_a_copy_gets_the_changes_that_it_lacks(held, first, value):
    store = store_with(held)
    copy = store.add("a", [1, 2], [first, "two", "three"])
    assert store.copies == {"a": copy}
    assert (copy.values.item(), copy.name) == (value, "three")


@pytest.mark.parametrize(
    ("held", "changes"), [("earlier", [1, 2]), ("later", [1, 2]), ("one", [1, 0])]
)
def test_a_copy_is_dropped_if_changes_do_not_continue_it_or_are_invalid(held, changes):
    store = store_with(held)
    assert store.add("a", changes, ["one", "two", "three"]) is None
    assert store.copies == {}


def test_a_new_sender_needs_changes_of_the_first_copy():
    store = store_with("one")
    assert store.add("b", [2], ["one", "two"]) is None
    assert store.add("c", [2], ["start", "one"]).values.item() == 2
    store.keep("bc")
    assert list(store.copies) == ["c"]
