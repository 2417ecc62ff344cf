from types import SimpleNamespace

import pytest

from daemon.api.network import peer_named
from daemon.control.errors import RpcError
from overlay.identity.ids import spelled

A, B, C, GONE = ("a" * 52, "ab" + "b" * 50, "c" * 52, "g" * 52)


def named(word, names, *, gone=(), besides=()):
    records = [SimpleNamespace(peer_id=peer, name=name, chain=()) for peer, name in names.items()]
    table = SimpleNamespace(records=lambda: records, is_live=lambda peer: peer not in gone)
    overlay = SimpleNamespace(members=table)
    return peer_named(SimpleNamespace(overlay=overlay), word, besides=besides)


NAMES = {A: "ann", B: "bob", C: "ann"}


@pytest.mark.parametrize(
    ("word", "peer"),
    [
        (A, A), (A.upper(), A), (spelled(A), A), (f" {spelled(B)} ", B),
        (spelled(B).replace("-", ""), B), ("bob", B), ("c", C), (B[:8], B), (B[:51], B),
    ],
)  # fmt: skip
def test_a_peer_is_found_by_id_beginning_of_the_id_or_name(word, peer):
    assert named(word, NAMES) == peer


@pytest.mark.parametrize(
    ("word", "message"),
    [
        ("", "no known peer is called ''"),
        ("zoe", "no known peer is called 'zoe'; gossipctl members lists them"),
        (GONE, "no known peer is"),
        ("ann", "2 known peers are called 'ann'"),
        ("a", "2 known peers are called 'a'"),
        ("x" * 200, f"'{'x' * 64}'"),
    ],
)
def test_no_match_or_several_matches_are_refused(word, message):
    with pytest.raises(RpcError) as caught:
        named(word, NAMES)
    assert message in str(caught.value)
    assert caught.value.data["kind"] == "unknown_peer"


def test_a_mistyped_id_matches_no_peer():
    for place, letter in enumerate(spelled(B)):
        if letter != "-":
            slip = spelled(B)[:place] + ("q" if letter != "q" else "r") + spelled(B)[place + 1 :]
            with pytest.raises(RpcError, match=r"mistyped|no known peer"):
                named(slip, NAMES)


def test_live_members_have_priority_over_those_that_left():
    assert named("ann", NAMES, gone=(A,)) == C
    assert named("bob", NAMES, gone=(B,)) == B
    with pytest.raises(RpcError, match="2 known peers"):
        named("ann", NAMES, gone=(A, C))


def test_an_id_has_priority_over_a_name():
    assert named(C, NAMES | {A: C}) == C


def test_ids_outside_the_member_table_can_be_given():
    assert named("gg", NAMES, besides=(GONE,)) == GONE
    assert named(GONE, NAMES, besides=(GONE,)) == GONE


def test_the_name_of_an_absent_peer_is_not_taken_for_the_beginning_of_another_id():
    with pytest.raises(RpcError, match="2 known peers"):
        named("c", NAMES | {B: "c"}, gone=(B,))
