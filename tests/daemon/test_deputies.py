"""A deputy keeps the authority's key as soon as its disk takes it."""

from types import SimpleNamespace

import trio

from daemon import deputies
from daemon.identity.credentials import Credentials
from daemon.job.posting.notices import Notices
from daemon.job.state.topics import DEPUTIES, DEPUTY
from overlay.enrolment.protocol import Enrolled


async def test_a_full_disk_delays_an_appointment(tmp_path, monkeypatch):
    for name in ("founder", "member"):
        (tmp_path / name).mkdir()
    founder, member = Credentials(tmp_path / "founder"), Credentials(tmp_path / "member")
    founder.found()
    member.take(Enrolled(founder.authority, founder.certify(member.key.public_key(), "member")))
    scope = trio.CancelScope()
    posted, reported, failures = {}, [], [OSError("no space left")]

    class Board(Notices):
        def __init__(self):
            pass

        def about(self, topic, run):
            return [posted[topic]] if topic in posted else []

        def own(self, topic):
            return posted.get(topic)

        def post(self, topic, text, run):
            proof = SimpleNamespace(chain=founder.chain)
            posted[topic] = SimpleNamespace(peer=founder.peer_id, run=run, text=text, proof=proof)

    async def changed():
        scope.cancel()  # in a quiet network, nothing may change after the appointment
        await trio.lowlevel.checkpoint()

    def node(mine):
        record = SimpleNamespace(chain=member.chain)
        overlay = SimpleNamespace(
            my_id=mine.peer_id, members=SimpleNamespace(get=lambda peer: record)
        )
        return SimpleNamespace(
            credentials=mine, overlay=overlay,
            catalogue=SimpleNamespace(notices=Board(), news=changed),
            report=lambda kind, data: reported.append(kind),
        )  # fmt: skip

    keep = member.become_deputy

    def become_deputy(key):
        if failures:
            raise failures.pop()
        keep(key)

    monkeypatch.setattr(member, "become_deputy", become_deputy)
    deputies.appoint(node(founder), member.peer_id)
    assert DEPUTIES.name in posted
    monkeypatch.setattr(deputies, "RETRY_S", 0)
    with scope, trio.fail_after(10):
        await deputies.take_appointment(node(member))
    assert failures == []
    assert reported == ["deputy.appointed"]
    assert posted[DEPUTY.name].text == "yes"
    assert Credentials(tmp_path / "member").deputy_key is not None
