"""Every way out of a peer is classified, and a run has only those that its exchange declares."""

import ast
import importlib
import typing
from pathlib import Path

import pytest
import trio

import daemon
from daemon.job.exchange.async_gossip.rounds import AsyncExchange
from daemon.job.exchange.gossip.rounds import RoundExchange
from daemon.job.exchange.plans.exchange import PlannedExchange
from daemon.job.exchange.sums.exchange import SumExchange
from daemon.job.state import messages, topics
from daemon.job.state.gate import ANY_JOB, AllowedMessages, Gate
from daemon.job.state.messages import Announce, MergeStep, Notice, Proof
from daemon.job.state.sum_notes import GroupTerms, SumState
from gossipd_study.totals.exchange import WAYS as OF_TOTALS
from overlay.transfer.data_link import FetchFailed
from tests.daemon.job.training.test_joint_model import members, secure

DECLARED = (
    ANY_JOB
    + RoundExchange.allowed_messages
    + PlannedExchange.allowed_messages
    + AsyncExchange.allowed_messages
    + SumExchange.allowed_messages
    + OF_TOTALS
)
SOURCE = Path(daemon.__file__).parent
HINT = "say what it reveals: put it into ANY_JOB, or into the `ways` of the exchanges that send it"


def calls(method):
    """Each call of a method with this name in the daemon, with the name of its module. `average`
    belongs to no job, and sends only what its caller gives it."""
    for path in sorted({*SOURCE.rglob("*.py")} - {*SOURCE.glob("averaging/*.py")}):
        if f".{method}(" in (text := path.read_text()):
            module = ".".join(path.relative_to(SOURCE.parent).with_suffix("").parts)
            for node in ast.walk(ast.parse(text)):
                if isinstance(node, ast.Call) and getattr(node.func, "attr", "") == method:
                    yield module, node


def constants_given_to(method, place):
    """The texts that calls give as an argument by a constant or literally."""
    found = set()
    for module, call in calls(method):
        given = call.args[place] if len(call.args) > place else None
        if isinstance(given, ast.Name):
            found.add(getattr(importlib.import_module(module), given.id, None))
        elif isinstance(given, ast.Constant):
            found.add(given.value)
    return {text for text in found if isinstance(text, str)}


def test_every_kind_of_note_is_classified():
    kinds = set(typing.get_args(messages.Note))
    by_content = {Notice, messages.NoticePage, messages.InJob}  # by topic, or the notes inside
    assert kinds - by_content == set(DECLARED.notes), HINT


def test_every_topic_is_classified():
    assert topics.TOPICS.keys() | constants_given_to("post", 0) == set(DECLARED.topics), HINT


def test_every_stream_that_a_peer_fetches_by_name_is_classified():
    streams = constants_given_to("fetch", 2)
    assert {"merge", "tensors", "columns"} <= streams <= set(DECLARED.streams), HINT


def test_nothing_is_sent_past_the_gate():
    """The other two put a note that has passed into an envelope, and ask for an unknown job."""
    senders = [module for module, _ in calls("send_note")]
    assert senders == ["daemon.catalogue", "daemon.job.added_group", "daemon.job.state.local_peer"]


def test_a_masked_sum_has_these_ways_and_no_more():
    """Before you add one: can a member's own model or update be read from it?"""
    assert SumExchange.allowed_messages == AllowedMessages(
        ("share", "slice", "model"), (GroupTerms, SumState)
    )
    assert set(ANY_JOB.streams) == {"columns", "base", "tensors"}
    gossip = RoundExchange.allowed_messages + AsyncExchange.allowed_messages
    assert not {*gossip.notes, *gossip.topics} & {*ANY_JOB.notes, *ANY_JOB.topics}


def test_an_ending_run_does_not_get_the_ways_of_the_next_one():
    gate = Gate()
    assert not gate.passes_blob("1-a", "model")
    gate.begin_run("1-a", SumExchange.allowed_messages)
    gate.begin_run("2-b", RoundExchange.allowed_messages)
    assert gate.passes_blob("2-b", "round")
    assert gate.passes_blob("2-b", "model 3")
    assert gate.passes_note(Announce("2-b", 1, "mix", 1), me="me")
    assert not gate.passes_blob("1-a", "round")
    assert not gate.passes_note(Announce("1-a", 1, "mix", 1), me="me")


def test_only_own_notices_need_a_declared_topic():
    gate = Gate()
    assert gate.passes_note(Notice("other", "new", "", "text", Proof()), me="me")
    assert not gate.passes_note(Notice("me", "new", "", "text", Proof()), me="me")


@pytest.mark.usefixtures("seldom_heartbeats")
async def test_a_member_gets_nothing_of_gossip_from_a_secure_run(peers, small_job, monkeypatch):
    async def gives_anything(self, peer, want):
        pytest.fail(f"the request for {want.stream} has passed the gate")

    async with peers() as start:
        a, b, _ = running = await members(start, "abc")
        run = (await a.job.submit(secure(small_job, rounds=1))).run
        for peer in running:
            await peer.until_state("finished")
        monkeypatch.setattr(SumExchange, "provide", gives_anything)
        for stream in ("round", "changes 1 1", "slow", "slow answer", "merge", "new"):
            for ahead in (False, True):
                with pytest.raises(FetchFailed, match="there is no stream"):
                    await b.overlay.fetch(a.id, run, stream, 1, check=print, ahead=ahead)

        a.local.send(b.id, MergeStep(run, 1, (0.5,)))
        a.local.send(b.id, Announce(run, 1, "mix", 2))
        a.job.notices.post("new", "0.5", run=run)
        a.job.orders.merge()
        a.job.notices.post(topics.FIGURES.name, "the owner's choice", run=run)
        await trio.sleep(1)
        assert b.local.view.merging(a.id) is b.local.view.announced(a.id, 1) is None
        assert not [*b.job.notices.newest("new"), *b.job.notices.newest(topics.MERGE.name)]
        assert [*b.job.notices.newest(topics.FIGURES.name)]


@pytest.mark.usefixtures("seldom_heartbeats")
async def test_the_last_notes_of_an_ending_run_are_no_warning(peers, caplog):
    async with peers() as start:
        a, b = await members(start, "ab")
        for run in ("1-a", "2-b"):
            a.local.gate.begin_run(run, SumExchange.allowed_messages)
        a.local.send(b.id, GroupTerms("1-a", 1, (), (), (), 3))
        assert "is not sent" not in caplog.text
        a.local.send(b.id, Announce("2-b", 1, "mix", 2))
        assert "Announce is not sent" in caplog.text
