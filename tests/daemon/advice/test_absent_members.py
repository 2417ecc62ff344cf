"""What `members` and `doctor` say of members that are away, or whose certificates have ended."""

import re

import pytest
import trio

from cli.control.members import members
from daemon.advice.absent_members import examine_absent
from daemon.advice.network_checks import membership
from overlay.identity.certificates import LIFETIME_S, certify
from overlay.identity.keys import new_key
from overlay.membership.signatures import MemberSigner
from overlay.membership.table import FORGET_S
from overlay.wire.entries import Member, MemberEntry, State


def absent_member(founder, name, state, *, lifetime_s=LIFETIME_S):
    """A certified member that is not there."""
    key, mine = new_key(), founder.credentials
    chain = certify(
        key.public_key(),
        "member",
        issuer_key=mine.authority_key,
        issuer=(),
        authority=mine.authority,
        lifetime_s=lifetime_s,
    )
    signer = MemberSigner(key, chain, mine.authority)
    record = MemberEntry(signer.certified.peer_id, name, ("wss://127.0.0.1:1",), 1, True, -1)
    return Member(signer.entry(record), state)


@pytest.mark.parametrize("is_former", [False, True])
async def test_silent_and_expired_members_are_named_with_the_way_back(peers, is_former):
    async with peers(certified=True) as start:
        founder = await start("founder")
        founder.overlay.remember(
            [
                absent_member(founder, "silent", State.DEAD),
                absent_member(founder, "stopped", State.LEFT),
                absent_member(founder, "late", State.LEFT, lifetime_s=-60),
                absent_member(founder, "founder", State.DEAD),  # before it was set up anew
            ]
        )
        if is_former:
            founder.overlay.table.forget(trio.current_time() + FORGET_S + 1)
        silent, expired = examine_absent(founder.node)
        assert re.fullmatch(r"no answer from silent \(\w{8}\)", silent.found)
        assert re.fullmatch(r"expired certificates: late \(\w{8}\)", expired.found)
        assert "gossipd start --join TICKET" in expired.remedy

        listed = await founder.call("overlay.members")
        assert [member["name"] for member in listed if member["expired"]] == ["late"]
        assert len(listed) == (2 if is_former else 5)
        lines = members(listed).splitlines()
        assert [line.split()[1:3] for line in lines if "EXPIRED" in line] == [["late", "expired"]]
        assert "gossipd start --join TICKET" in lines[-2]

        assert (await founder.call("network.revoke", peer="silent"))["name"] == "silent"
        assert [finding.subject for finding in examine_absent(founder.node)] == ["expired"]


async def test_a_peer_whose_own_certificate_has_expired_blames_no_other(peers, monkeypatch):
    async with peers(certified=True) as start:
        founder = await start("founder")
        founder.overlay.remember([absent_member(founder, "away", State.DEAD)])
        monkeypatch.setattr(MemberSigner, "has_expired", lambda signer, record: True)
        assert list(examine_absent(founder.node)) == []
        assert "its certificate has expired" in membership(founder.node).found
        assert "This peer's certificate" in members(await founder.call("overlay.members"))
