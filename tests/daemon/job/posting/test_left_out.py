"""Every reason for which a peer does not train, as its owner and another member read it."""

import dataclasses

import pytest
import trio

from daemon.advice import machine_checks
from daemon.advice.headline import headline
from daemon.advice.job_checks import left_out, training
from daemon.job.processes.learner_process import LearnerFailed
from learner.job import reasons
from learner.job.reading import job_from_table
from learner.job.settings import Partition
from learner.protocol.messages import Configure, Working
from overlay.identity.ids import id_of_key
from tests.daemon.test_scripts import script_job
from tests.daemon.test_session import gossip, linked
from tests.daemon.test_session import training as trained

TABLE = "age,weight,ill\n" + "".join(f"{40 + n % 30},{60 + n % 20},{n % 2}\n" for n in range(40))
COLUMNS = {
    "age": {"kind": "number", "typical": 55, "spread": 9},
    "weight": {"kind": "number", "typical": 70, "spread": 6},
    "ill": {"kind": "yes/no", "predict": True},
}
JOB = job_from_table(
    {"model": {"name": "linear"}, "partition": {"kind": "none"}, "data": {"columns": COLUMNS},
     "training": {"rounds": 100_000}}, source="",
)  # fmt: skip


async def pauses(peer):
    peer.job.pause(True)


async def stops(peer):
    await peer.job.stop(True)


# What differs at the peer, in its table, and what its owner and the others read.
CASES = {
    reasons.APPROVAL: ({"learner": {"approve": "always"}}, None, "waits for your approval", None),
    reasons.PAUSED: ({}, None, "paused: by this peer's owner", pauses),
    reasons.STOPPED: ({}, None, "stopped: by this peer's owner", stops),
    reasons.PRIVACY: ({"privacy": {"require": True}}, None, "the job has no privacy", None),
    reasons.NO_COLUMN: ({}, ("weight", "height"), "weight: there is no such column", None),
    reasons.UNIT: ({}, (",6", ",600"), "another unit?", None),
    reasons.VALUES: ({}, (",1\n", ",maybe\n"), "ill", None),
}


@pytest.mark.parametrize("code", CASES)
async def test_a_reason_is_read_at_the_peer_and_at_another_one(peers, tmp_path, code):
    settings, change, own, act = CASES[code]
    paths = [tmp_path / "a.csv", tmp_path / "b.csv"]
    for path, text in zip(paths, (TABLE, TABLE.replace(*change) if change else TABLE), strict=True):
        path.write_text(text)
    async with peers() as start:
        usual = {"approve": "never"}
        first = await start("first", learner=usual, data={"source": f"csv:{paths[0]}"})
        given = {"learner": usual, "data": {"source": f"csv:{paths[1]}"}, **settings}
        peer = await start("peer", **given)
        await linked(first, peer)
        await first.job.spreader.submit(JOB)
        if act is not None:
            await peer.until_state("training")
            await act(peer)
        await first.until(lambda: left_out(first.job))
        (told,) = left_out(first.job)
        expected = reasons.text_of(first.job.notices.table.get((peer.id, "reason")).text, COLUMNS)
        assert told.found == f"peer does not train: {expected}"
        assert reasons.TEXTS[code].partition("{")[0] in told.found
        assert own in training(peer.job).found
        assert "60" not in told.found


@pytest.mark.parametrize(
    ("changes", "code"),
    [
        ({"gossip": "tests.own_code:ring"}, reasons.CODE),
        ({"parts": 1}, reasons.NO_PART),
    ],
)
async def test_reasons_of_shared_data(peers, small_job, changes, code):
    job = trained(small_job, rounds=100_000)
    if "gossip" in changes:
        job = gossip(job, topology=changes["gossip"])
    else:
        job = dataclasses.replace(job, partition=Partition("iid", 1))
    async with peers() as start:
        first, peer = await start("first"), await start("peer")
        await linked(first, peer)
        await first.job.spreader.submit(job)
        await first.until(
            lambda: left_out(first.job) or left_out(peer.job)
        )  # who takes the part is open
        one, other = (first, peer) if left_out(first.job) else (peer, first)
        name = other.config.node.name
        assert left_out(one.job)[0].found == f"{name} does not train: {reasons.TEXTS[code]}"
        assert training(other.job).state == "problem"


async def test_the_leader_reads_that_a_script_was_refused(peers):
    refusals = {"first": "", "peer": "no-script:disk"}

    def without_script(owner):
        async def call(command, answer, payload=(), between=None):
            while True:
                await between(Working(0, 0, 0, "none", refusal=refusals[owner.config.node.name]))
                await trio.sleep(1)

        owner.on_started = lambda learner: setattr(learner, "call", call)

    async with peers() as start:
        first, peer = [await start(name, prepare=without_script) for name in refusals]
        await linked(first, peer)
        await first.job.spreader.submit(script_job())
        await first.until(lambda: peer.id in first.job.left_out.members())
        await trio.sleep(2)
        assert first.job.left_out.members()[peer.id] == (
            "its training script was refused there, for a lack of disk space"
        )
        assert peer.id in first.local.members.left_out - first.local.members.expected
        with peer.job.expected_script.running():
            await first.until(lambda: peer.id in first.local.members.expected)
            assert first.job.left_out.members()[peer.id] == reasons.SCRIPT_STARTS
            peer.job.expected_script.on_sent_to(peer.job.run)
            await trio.sleep(5)
            assert peer.id in first.local.members.expected
        await first.until(lambda: "refused" in first.job.left_out.members()[peer.id])
        refusals["peer"] = ""
        usual = reasons.TEXTS[reasons.NO_SCRIPT]
        await first.until(lambda: first.job.left_out.members()[peer.id] == usual)


@pytest.mark.parametrize("code", reasons.REFUSALS)
def test_a_release_that_knows_no_refusals_shows_a_true_text(code, monkeypatch):
    monkeypatch.setattr(reasons, "REFUSALS", {})
    assert reasons.text_of(code, ()) in map(reasons.TEXTS.get, (reasons.NO_SCRIPT, reasons.FAILED))


async def test_the_leader_reads_that_a_model_does_not_fit(peers, small_job, monkeypatch):
    monkeypatch.setattr(machine_checks, "FREE_BYTES", 10**18)
    async with peers() as start:
        first, peer = await start("first"), await start("peer")
        peer.faults[Configure] = LearnerFailed("job", "it needs 9 GB of disk", "failed:disk")
        await linked(first, peer)
        await first.job.spreader.submit(trained(small_job, rounds=100_000))
        await first.until(lambda: left_out(first.job))
        text = "the model was refused there, for a lack of disk space"
        assert first.job.left_out.members() == {peer.id: text}
        assert headline(peer.node, peer.job).advice == "It needs 9 GB of disk."


async def test_only_the_author_of_a_job_is_told_who_is_slow(peers, small_job):
    async with peers() as start:
        # Long rounds, because the end of a round replaces the reason that is set here.
        author, slow, other = [await start(name, work_s=20) for name in ("author", "slow", "other")]
        await linked(author, slow, other)
        await author.job.spreader.submit(trained(small_job, rounds=100_000))
        await slow.until_state("training")
        slow.local.progress.health.slow = reasons.SLOW_WORK
        slow.local.touch()
        await author.until(lambda: left_out(author.job))
        assert left_out(author.job)[0].found.startswith("slow is slow: it computes longer")
        # In a network with certificates, a job has an author, and the others are not.
        other.local.progress.leader_name = "author"
        assert left_out(other.job) == []


async def test_members_with_one_name_are_told_apart_by_their_ids(peers):
    async with peers() as start:
        first, second = await start("first"), await start("ubuntu")
        await linked(first, second)
        assert first.local.name_of(second.id) == "ubuntu"
        third = await start("third", peer_id=id_of_key(b"third"), node={"name": "ubuntu"})
        await linked(first, third)
        names = [first.local.name_of(peer.id) for peer in (first, second, third)]
        assert names == ["first", second.id[:8], third.id[:8]]
