"""Joining a peer that is a neighbour already."""

from cli.local.daemons import local_peer, wait_until


def test_joining_a_peer_that_has_just_opened_the_link_succeeds(tmp_path_factory):
    folder = tmp_path_factory.mktemp("j")
    with (
        local_peer("a", folder / "a", ["--no-learner"]) as a,
        local_peer("b", folder / "b", ["--no-learner", "--join", a.ticket]) as b,
    ):
        # The dial of the lower id wins, so the second one is refused as a duplicate.
        lower, higher = sorted((a, b), key=lambda peer: peer.peer_id)
        for one, other in ((lower, higher), (higher, lower)):
            wait_until(lambda: all(p.call("node.status")["neighbours"] for p in (a, b)), 60, "link")
            assert one.call("overlay.join", address=other.address)["peer"] == other.peer_id
