"""Whom an owner's updates hide among: approvals, submissions, and owners who are not asked."""

import dataclasses
from types import SimpleNamespace

import pytest

from daemon.catalogue import Terms
from daemon.control.errors import RpcError
from overlay.identity.ids import id_of_key

ASKED = {"learner": {"approve": "always"}}
REQUIRES = {"privacy": {"secure_aggregation": True}}


def secure(**training):
    return {"model": {"name": "linear"}, "training": training, **REQUIRES}


async def member(start, name, *, present=(), **sections):
    """A peer that decides about jobs, but runs none, once it has met those that are present."""
    peer = await start(name, prepare=lambda peer: peer.store.put({"stopped": "yes"}), **sections)
    for other in present:
        await other.until(lambda other=other: other.overlay.members.is_live(peer.id))
        await peer.until(lambda other=other: peer.overlay.members.is_live(other.id))
    return peer


async def members(start, names, **sections):
    found = []
    for name in names:
        found.append(await member(start, name, present=found, **sections))
    return found


def approved(peer, job=None):
    local = (job or peer.job).local
    return "".join(sorted(map(local.name_of, local.approvals.current.members)))


async def submitted(author, job, *others):
    run = (await author.call("job.submit", job=job, replace=True))["run"]
    for other in others:
        await other.until(lambda other=other: other.job.run == run)
    return run


async def test_a_member_that_joins_after_it_was_shown_counts_only_after_another_approval(peers):
    async with peers() as start:
        a, b = await members(start, "ab", **ASKED)
        run = await submitted(a, secure(min_peers=3), b)
        shown = (await b.call("job.show"))["sums"]
        assert "They are fewer than 3" in shown["question"]
        await member(start, "c", present=[a, b])
        await b.call("job.approve", run=run, members=[one["peer"] for one in shown["members"]])
        assert approved(a) == approved(b) == "ab"
        await b.until(lambda: b.saw("circle.lacks"))
        again = (await b.call("job.show"))["sums"]
        assert "New are: c (" in again["question"]
        assert "Later members do not count: c" in again["whom"]
        with pytest.raises(RpcError, match="no member has the id"):
            await b.call("job.approve", run=run, members=["x" * 52])
        await b.call("job.approve", run=run)
        assert (approved(a), approved(b)) == ("ab", "abc")
    async with peers() as start:
        b = await member(start, "b", **ASKED)
        assert len(b.local.approvals.current.members) == 3  # also while the others are away


async def test_without_an_approval_the_members_count_that_are_there_at_the_first_sum(peers):
    async with peers() as start:
        a, b = await members(start, "ab")
        with pytest.raises(RpcError, match="at least 3 members, and 2 can train"):
            await a.call("job.submit", job=secure())
        await submitted(a, secure(min_peers=3), b)
        c = await member(start, "c", present=[a, b])
        assert approved(a) == approved(b) == "abc"
        b.local.approvals.close()
        await member(start, "d", present=[a, b, c])
        assert (approved(a), approved(b)) == ("abcd", "abc")
        assert "You were not asked" in (await b.call("node.status"))["sums"]["whom"]


async def test_later_versions_keep_the_members_and_ask_before_they_hide_less(peers):
    async with peers() as start:
        a, b, *others = await members(start, "abcdef", **ASKED)
        first = await submitted(a, secure(), b)
        assert a.job.posted.job.training.min_peers == 4
        await b.call("job.approve", run=first, later=True)
        await member(start, "g", present=[a, b, *others])
        await submitted(a, secure(rounds=7), b)
        assert (b.job.board.unapproved, approved(a), approved(b)) == ("", "abcdefg", "abcdef")
        await submitted(a, secure(min_peers=3), b)
        assert "lowers the smallest group from 4 to 3" in b.job.board.unapproved
        await submitted(a, {"model": {"name": "linear"}}, b)
        assert "drops secure aggregation" in b.job.board.unapproved


async def test_the_owner_of_a_script_is_asked_only_when_a_job_hides_less(peers):
    script = {"model": {"name": "script"}}
    async with peers() as start:
        a, b = await members(start, "ab")
        await submitted(a, secure(min_peers=3) | script, b)
        assert not b.job.board.unapproved
        for rounds in (5, 6):  # an unapproved job in between does not lower the bar
            run = await submitted(a, script | {"training": {"rounds": rounds}}, b)
            assert "drops secure aggregation" in b.job.board.unapproved
        await b.call("job.approve", run=run)
        await submitted(a, script, b)
        assert not b.job.board.unapproved


async def test_a_new_key_stays_approved_and_a_revoked_member_does_not(peers):
    async with peers() as start:
        a, b, c = await members(start, "abc")
        run = await submitted(a, secure())
        new = id_of_key(b"new")
        for peer, successor in ((b, new), (c, "")):
            key = peer.id, successor
            revocation = SimpleNamespace(peer_id=peer.id, successor=successor, key=key, chain=())
            a.overlay.members.revocations.add(revocation)
        a.job.approval_keeper.load()
        assert a.local.approvals.current.members == {a.id, new}
        assert a.local.approvals.stored(run)[0] == {a.id, new}


async def test_an_added_job_names_the_members_that_join_it_afterwards(peers):
    async with peers() as start:
        a, b, _ = await members(start, "abc", **ASKED)
        await a.call("job.add", job=secure() | {"name": "second"})
        added = a.catalogue.jobs()[1]
        await added.stop(True)
        assert approved(a, added) == "a"
        await b.until(lambda: len(b.catalogue.jobs()) == 2)
        await b.catalogue.join(b.catalogue.jobs()[1], Terms(joined=True))
        await a.until(lambda: approved(a, added) == "ab")
        assert not added.approval_keeper.uncounted()


async def test_the_owner_can_refuse_all_other_jobs_also_running_and_added_ones(peers, small_job):
    def require(peer, is_required):
        privacy = dataclasses.replace(peer.config.privacy, secure_aggregation=is_required)
        peer.config = dataclasses.replace(peer.config, privacy=privacy)
        peer.node.reload()

    training = dataclasses.replace(small_job.training, rounds=10**6)
    job = dataclasses.replace(small_job, training=training)
    async with peers() as start:
        a = await start("a", job=job, work_s=5.0)
        b = await start("b", **REQUIRES)
        await b.until_state("failed")
        assert "privacy.secure_aggregation in" in str(b.progress.reason)
        with pytest.raises(RpcError, match="has no secure aggregation"):
            await b.call("job.submit", job={})
        await a.catalogue.add(dataclasses.replace(job, name="second"), Terms())
        await b.until(lambda: len(b.catalogue.jobs()) == 2)
        added = await b.catalogue.join(b.catalogue.jobs()[1], Terms(joined=True))
        await b.until(lambda: added.local.progress.state == "failed")
        assert not b.learners
        await a.until(lambda: "secure aggregation only" in a.job.left_out.members().get(b.id, ""))
        require(a, True)
        await a.until(lambda: all(j.local.progress.state == "failed" for j in a.catalogue.jobs()))
        assert a.progress.learner_pid is None
        require(a, False)
        await a.until(lambda: not a.job.posted.refused and a.progress.state != "failed")
