import pytest

from overlay.machine.handshake import version_refusal
from overlay.machine.versions import (
    FORGET_S,
    MAX_CONFLICTS,
    VersionConflict,
    VersionConflicts,
    common_version,
    read_versions,
)
from overlay.wire.messages import OLDEST_VERSION, PROTOCOL_VERSION, Hello


def conflict(peer="p", oldest=5, newest=5, at=0.0):
    return VersionConflict(peer, "bob", oldest, newest, at)


def greeting(member, version, oldest):
    return Hello(version, "", member(7, name="bob"), bytes(16), bytes(16), 0, None, False, oldest)


@pytest.mark.parametrize(
    ("theirs", "link"),
    [(26, 26), (27, 27), (99, PROTOCOL_VERSION), (-1, OLDEST_VERSION)],
)
def test_a_link_speaks_the_lower_of_both_versions(theirs, link):
    assert common_version(theirs) == link


@pytest.mark.parametrize(
    ("version", "oldest", "older"),
    [
        (5, 0, "bob to 0.9.0 or later"),
        (25, 12, "bob to 0.9.0 or later"),
        (99, 98, "ann"),
        (99, 0, "ann"),
    ],
)
def test_a_refusal_names_both_peers_and_the_one_to_upgrade(member, version, oldest, older):
    me = member(0, name="ann")
    reason = version_refusal(greeting(member, version, oldest), me).reason
    assert reason.startswith(f"ann speaks the protocol versions {OLDEST_VERSION} to ")
    assert reason.endswith(f": upgrade gossipd at {older}")
    assert read_versions(reason) == (OLDEST_VERSION, PROTOCOL_VERSION)


@pytest.mark.parametrize(("version", "oldest"), [(26, 25), (27, 26), (99, 27)])
def test_peers_with_a_common_version_do_not_refuse_each_other(member, version, oldest):
    assert version_refusal(greeting(member, version, oldest), member(0)) is None


@pytest.mark.parametrize(
    ("reason", "versions"),
    [
        ("this peer speaks protocol version 5", (5, 5)),  # 0410fba
        (  # 10f101a
            "this peer speaks the protocol versions 12 to 12, the other 14 to 15: update gossipd"
            " at this peer",
            (12, 12),
        ),
        ("go away", None),
    ],
)
def test_the_refusals_of_released_versions_are_understood(reason, versions):
    assert read_versions(reason) == versions


def test_a_conflict_says_what_both_peers_speak_and_which_one_is_too_old():
    old, new = conflict(), conflict(oldest=98, newest=99)
    mine = f"this peer speaks the protocol versions {OLDEST_VERSION} to {PROTOCOL_VERSION}"
    assert old.found == f"bob speaks protocol version 5, {mine}"
    assert old.remedy == "upgrade gossipd at bob to 0.9.0 or later"
    assert new.remedy == "upgrade gossipd at this peer"


def test_a_conflict_is_news_once_and_ends_with_a_link_or_after_a_while():
    known = VersionConflicts()
    assert known.add(conflict())
    assert not known.add(conflict(at=10.0))
    assert known.add(conflict(newest=6, at=20.0))
    assert [c.newest for c in known.at(20.0 + FORGET_S / 2)] == [6]
    assert known.at(20.0 + FORGET_S) == ()
    known.linked("p")
    assert known.at(20.0) == ()


def test_only_the_newest_conflicts_are_kept():
    known = VersionConflicts()
    for number in range(MAX_CONFLICTS + 5):
        known.add(conflict(str(number)))
    assert [c.peer for c in known.at(0.0)] == [str(n) for n in range(5, MAX_CONFLICTS + 5)]
