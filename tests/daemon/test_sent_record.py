"""Everything that tells of a peer's model or data is in its record of what was sent."""

import dataclasses
import typing

import torch
import trio

from daemon.job.exchange.inbox import MODEL, NEWEST
from daemon.job.posting.disclosures import MEANINGS
from daemon.job.state import messages
from daemon.job.state.topics import FIGURES, RESULTS, TOPICS
from learner.job.settings import Training
from learner.protocol.messages import Mix, RunLocal


async def sent(peer):
    await peer.local.sent.write()
    return {entry.what: entry for entry in peer.store.sent(0, 100)}


async def test_a_model_that_is_fetched_before_the_mixing_is_on_record_with_its_round(
    peers, small_job
):
    job = dataclasses.replace(small_job, training=Training(rounds=4, local_steps=2, min_peers=2))
    async with peers() as start:
        a = await start("a", job=job)
        b = await start("b", work_s=5.0)
        await a.until(lambda: a.progress.position.round == 2)
        mixed = a.model()
        await trio.sleep(2)  # it has taken the next turn's steps, and waits for b now
        assert sum(isinstance(command, RunLocal) for command in a.learner.commands) == 3
        _, model = await b.overlay.fetch(a.id, a.progress.run, MODEL, NEWEST, check=lambda _: None)
        assert sum(isinstance(command, Mix) for command in a.learner.commands) == 2
        assert torch.equal(torch.frombuffer(bytearray(model), dtype=torch.float32), mixed)
        entry = (await sent(a))[MODEL]
        assert (entry.peer, entry.last_round) == (b.id, 3)


async def test_figures_in_messages_are_on_record_at_their_author_only(peers, small_job):
    training = Training(rounds=4, local_steps=2, min_peers=3, evaluate_every=1, merge="end")
    async with peers() as start:
        job = dataclasses.replace(small_job, training=training)
        a = await start("a", job=job, share={"metrics": True})
        b, c = await start("b"), await start("c")
        for peer in (a, b, c):
            await peer.until_state("finished")
        topics = FIGURES.name, RESULTS.name
        for topic in topics:
            a.job.notices.post(topic, "1", run=a.progress.run)
        await b.until(lambda: all(any(b.job.notices.newest(t)) for t in topics))
        own, others = {"job", "metrics", *topics}, {"round", "sketch"}
        assert own | others <= (await sent(a)).keys() <= MEANINGS.keys()
        assert others <= (await sent(b)).keys() <= MEANINGS.keys() - own


def test_each_kind_of_message_is_recorded_or_known_to_have_no_figures():
    """A new one needs this decision, and a line in docs/protection/privacy.md."""
    recorded = {"JobOffer", "Shared", "MergeStep", "Notice"}
    others = {"JobState", "JobRequest", "TrainState", "Announce", "Passed", "Have"}
    others.add("Conditions")  # times, and checksums of models that its receivers get anyway
    others.add("InHistory")  # such checksums too, and the members that its sender has blocked
    names = {note.__name__ for note in typing.get_args(messages.Note)}
    of_sums = {"GroupTerms", "SumState"}  # the state, with an update's key, weight and power of two
    passed_on = {"NoticeOffer", "NoticeRequest", "NoticePage"}  # only other members' notices
    assert names == recorded | others | passed_on | of_sums | {"Fetched", "Receipt", "InJob"}
    revealing = {name for name, topic in TOPICS.items() if topic.reveals_metrics}
    of_scripts = {"optimizer", "scores", "untrained", "ballot", "code", "error"}
    of_all = {"figures", "results", "end", "records", "statement", "batch-norm"}
    assert revealing == of_all | of_scripts
