"""A member whose gossipd is too old for a job is named, with the version that it needs."""

import dataclasses

import pytest

from cli.control.members import members
from daemon.advice.doctor import examine
from daemon.advice.headline import headline
from daemon.catalogue import Terms
from daemon.job.life import State, Status
from daemon.job.posting import member_versions
from daemon.job.posting.board import JobRejected
from daemon.job.posting.member_versions import MemberVersions
from daemon.job.posting.spreading import JobSpreader
from daemon.job.state.messages import JobOffer, Proof
from daemon.version import VERSION
from gossipd.inputs.preparation import CHECKED
from gossipd.messages import Message
from learner.job.settings import Job, Privacy
from learner.schema import declared
from overlay.wire.messages import OLDEST_RELEASE, OLDEST_VERSION, PROTOCOL_VERSION
from tests.daemon.test_session import linked, training

NEEDS = (
    "bob does not train: its gossipd is too old for this job, which needs an upgrade to"
    f" {VERSION} or"
)


@pytest.fixture
def job(small_job, monkeypatch):
    """With a value that is declared as unknown to the last release."""
    settings = [
        dataclasses.replace(setting, values_since={CHECKED: PROTOCOL_VERSION})
        if setting.name == "data.preparation"
        else setting
        for setting in declared(Job)
    ]
    monkeypatch.setattr(member_versions, "declared", lambda cls: settings)
    data = dataclasses.replace(small_job.data, preparation=CHECKED)
    return training(dataclasses.replace(small_job, data=data), min_peers=2)


@pytest.fixture
def join_old(monkeypatch):
    """join_old(start, a): bob joins with the last release, takes no job, and tells no version."""
    tell, on_note = MemberVersions.announce, JobSpreader.on_note

    def is_old(part):
        return part._local.overlay.members.me.name == "bob"

    async def tell_if_new(self):
        if not is_old(self):
            await tell(self)

    monkeypatch.setattr(MemberVersions, "announce", tell_if_new)
    monkeypatch.setattr(JobSpreader, "on_note", lambda s, *note: is_old(s) or on_note(s, *note))

    async def join(start, a):
        bob = await start("bob")
        await linked(a, bob)
        speaks = a.overlay.version_of
        a.overlay.version_of = lambda peer: OLDEST_VERSION if peer == bob.id else speaks(peer)
        return bob

    return join


def findings(peer, job=None, subject="versions"):
    found = examine(peer.node, job or peer.job)
    return [(one.state, one.found) for one in found if one.subject == subject]


@pytest.mark.parametrize("is_secure", [False, True])
async def test_status_members_and_doctor_name_it(peers, job, join_old, is_secure):
    if is_secure:
        job = dataclasses.replace(
            training(job, min_peers=3),
            algorithm=dataclasses.replace(job.algorithm, name="dpsgd"),
            privacy=Privacy(secure_aggregation=True),
        )
    async with peers() as start:
        a = await start("a", job=job)
        await a.until_state("waiting")
        assert "Invite others" in headline(a.node, a.job).advice
        await join_old(start, a)
        said = headline(a.node, a.job)
        assert NEEDS in said.sentence
        assert said.advice == "Ask its owner to upgrade gossipd at bob."
        assert findings(a) == [("problem", f"{NEEDS} later")]
        assert NEEDS in members(await a.call("overlay.members"))


async def test_it_hides_no_other_trouble(peers, job, join_old):
    async with peers() as start:
        a = await start("a", job=job)
        await a.until_state("waiting")
        await join_old(start, a)
        progress = a.job.local.progress
        progress.status = Status(State.TRAINING)
        assert "bob does not train" in headline(a.node, a.job).sentence
        progress.status = Status(State.TRAINING, Message("the loss is not finite"))
        assert headline(a.node, a.job).sentence == "The loss is not finite."
        progress.checkpoint.error = Message("no space")
        assert "cannot be saved" in headline(a.node, a.job).sentence


async def test_a_member_that_can_read_the_job_is_not_named(peers, small_job, join_old):
    async with peers() as start:
        a = await start("a", job=training(small_job, min_peers=2))
        await join_old(start, a)
        assert not findings(a)


async def test_it_is_named_for_an_added_job(peers, job, join_old):
    async with peers() as start:
        a = await start("a")
        added = await a.catalogue.add(dataclasses.replace(job, name="second"), Terms())
        await a.until(lambda: added.local.progress.state == "waiting")
        await join_old(start, a)
        assert NEEDS in headline(a.node, added).sentence
        assert f"in 'second', {NEEDS}" in headline(a.node, a.job).sentence
        assert NEEDS in members(await a.call("overlay.members", about=added))
        added.local.progress.status = Status(
            State.TRAINING
        )  # its owner may not want this job at all
        assert findings(a, added) == [("note", f"{NEEDS} later")]


async def test_a_distant_member_is_named_by_the_version_that_it_tells(peers, job, monkeypatch):
    monkeypatch.setattr(member_versions, "VERSION", OLDEST_RELEASE)
    async with peers() as start:
        a, bob = await start("a", job=job), await start("bob")
        await a.until(lambda: a.catalogue.versions.known().get(bob.id))
        with monkeypatch.context() as patch:
            patch.setattr(type(a.overlay), "links", {})
            patch.setattr(member_versions, "VERSION", VERSION)  # only bob is older
            ((_, found),) = findings(a)
            assert NEEDS in found


async def test_a_job_that_a_neighbour_cannot_read_is_not_submitted(peers, job, join_old):
    async with peers() as start:
        a = await start("a")
        await join_old(start, a)
        with pytest.raises(JobRejected, match="upgrade gossipd at bob first") as refused:
            await a.job.spreader.submit(job)
        assert "does not have data.preparation=8" in str(refused.value)
        assert a.job.board.posted is None


async def test_a_peer_that_cannot_read_the_job_does_not_say_that_there_is_none(peers):
    async with peers() as start:
        a, b = await start("a"), await start("b")
        await linked(a, b)
        a.local.send(b.id, JobOffer(1, '{"of_a_later_version": true}', Proof()))
        await b.until(lambda: b.saw("job.unreadable"))
        assert "upgrade gossipd here" in headline(b.node, b.job).advice
