"""Members tell each other which version of gossipd they run."""

import pytest

from daemon.job.posting import member_versions, notices
from daemon.job.state.topics import PROGRAM
from daemon.version import VERSION
from tests.daemon.test_session import linked


def known(peer):
    return peer.catalogue.versions.known()


async def test_members_learn_the_new_version_of_a_peer_that_was_upgraded(peers, monkeypatch):
    async with peers() as start:
        a, b = await start("a"), await start("b")
        await linked(a, b)
        await a.until(lambda: known(a) == {a.id: VERSION, b.id: VERSION})
        b.vanish()
        await a.until(lambda: b.id not in a.overlay.links)
        assert known(a)[b.id] == VERSION
        monkeypatch.setattr(member_versions, "VERSION", "7.1.0rc1")
        b = await start("b")
        await linked(a, b)
        await a.until(lambda: known(a).get(b.id) == "7.1.0rc1")


@pytest.mark.parametrize(("most", "is_passed_on"), [(2, True), (1, False)])
async def test_versions_are_passed_on_only_in_a_network_that_is_not_huge(
    peers, monkeypatch, most, is_passed_on
):
    async with peers() as start:
        a, b = await start("a"), await start("b")
        await linked(a, b)
        await a.until(lambda: len(known(a)) == 2 and a.job.notices.own(PROGRAM.name))
        monkeypatch.setattr(notices, "MAX_PROGRAMS", most)
        sent = []
        monkeypatch.setattr(a.job.local, "send", lambda peer, note: sent.append(note.peer))
        a.job.notices.on_linked(b.id)
        assert set(sent) == ({a.id, b.id} if is_passed_on else {a.id})


@pytest.mark.parametrize("text", ["\x1b[2J {now}", "0.2.0", "9" * 40 + " {now}", "0.2.0 {before}"])
async def test_what_is_no_version_of_this_incarnation_is_not_shown(peers, monkeypatch, text):
    async def tell_nothing(self):
        pass

    monkeypatch.setattr(member_versions.MemberVersions, "announce", tell_nothing)
    async with peers() as start:
        a, b = await start("a"), await start("b")
        await linked(a, b)
        now = a.overlay.members.get(b.id).incarnation
        b.job.notices.post(PROGRAM.name, text.format(now=now, before=now - 1))
        await a.until(lambda: list(a.job.notices.newest(PROGRAM.name)))
        assert known(a) == {a.id: VERSION}
