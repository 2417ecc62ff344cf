"""How training goes, in a sentence, at peers that are real but for their connections."""

import dataclasses
import json
import time

import pytest
import trio

from daemon.advice import doctor, finding, machine_checks, partner_headlines
from daemon.advice.headline import headline
from daemon.job.monitors import absences as absence_list
from daemon.job.monitors.absences import absences
from daemon.job.processes.learner_process import LearnerFailed
from gossipd.messages import Message, Remedy
from learner.job.settings import Partition
from learner.protocol.messages import Configure

DAY = 86400.0


@pytest.fixture
def job(small_job):
    """It needs two peers, and has no end."""
    training = dataclasses.replace(small_job.training, min_peers=2, rounds=100_000)
    return dataclasses.replace(small_job, training=training)


def said(peer):
    found = headline(peer.node, peer.job)
    return found.tone, found.sentence, found.advice


async def test_it_tells_who_is_missing_and_for_how_long(peers, job, monkeypatch):
    async with peers() as start:
        a = await start("a")
        assert said(a)[:2] == ("quiet", "There is no job yet.")
        await a.job.spreader.submit(job)
        await a.until_state("waiting")
        assert said(a) == (
            "attention", "Training waits for 1 more peer.", "Invite others: gossipctl invite.",
        )  # fmt: skip
        bob = await start("bob")
        await a.until_state("training")
        assert said(a)[:2] == ("quiet", "Training goes on.")
        await a.until(lambda: said(a) == ("good", "Training goes well.", ""))
        bob.vanish()
        await a.until(lambda: absences(a.local))
        await a.until_state("waiting")
        assert said(a)[1] == "bob is away. Training waits for 1 more peer."
        now = absence_list.time.time()
        monkeypatch.setattr(partner_headlines.time, "time", lambda: now + 3.5 * DAY)
        assert said(a)[1].startswith("bob has been away for 3 days.")


async def test_it_asks_for_no_invitation_while_the_missing_peer_fetches_the_model(peers, job):
    async def endless_fetch(*arguments, **options):
        await trio.sleep_forever()

    async with peers() as start:
        a = await start("a", job=job)
        bob = await start("bob")
        await a.until(lambda: a.progress.position.round >= 3)
        await bob.job.stop(True)
        cy = await start("cy")
        cy.overlay.fetch = endless_fetch
        await a.until(lambda: "on its way to cy" in str(a.progress.reason))
        sentence = said(a)[1]
        assert sentence.startswith("Training waits: ")
        assert sentence.endswith("the model is on its way to cy.")


async def test_a_peer_waits_for_members_that_speak_other_versions_only(peers, small_job):
    """Also if the job has no min_peers."""
    training = dataclasses.replace(small_job.training, rounds=100_000)
    async with peers() as start:
        a = await start("a", job=dataclasses.replace(small_job, training=training))
        bob = await start("bob")
        await a.until_state("training")
        await a.until(lambda: bob.id in a.overlay.links)
        a.overlay._live.speaks_otherwise(bob.id, "bob", 5, 5)
        await a.until_state("waiting")
        assert str(a.progress.reason).startswith("bob speaks protocol version 5, this peer ")
        assert said(a)[1].startswith("Versions: bob speaks protocol version 5, ")
        assert said(a)[2] == "Upgrade gossipd at bob to 0.9.0 or later."


async def test_a_problem_of_this_peer_comes_first(peers, job, monkeypatch):
    async with peers() as start:
        a = await start("a")
        a.faults[Configure] = LearnerFailed("data", "the folder /scans does not exist")
        await a.job.spreader.submit(job)
        await a.until(lambda: said(a)[0] == "attention")
        tone, sentence, advice = said(a)
        assert (tone, sentence) == ("attention", "Training does not work at this peer.")
        assert "/scans does not exist" in advice
        monkeypatch.setattr(machine_checks, "FREE_BYTES", 10**18)
        assert said(a)[1].startswith("Disk: ")


async def test_a_finished_run_asks_for_disk_space_only_if_its_model_is_not_saved(
    peers, small_job, monkeypatch
):
    monkeypatch.setattr(machine_checks, "FREE_BYTES", 10**18)
    async with peers() as start:
        a = await start("a", job=small_job)
        await a.until_state("training")
        assert said(a)[1].startswith("Disk: ")
        await a.until_state("finished")
        assert said(a)[1].startswith("Training is finished")
        a.progress.checkpoint.error = Message("there is no space left")
        assert said(a)[1:] == (
            "The model cannot be saved: there is no space left.",
            "Free some space.",
        )


async def test_absences_outlive_the_daemon_but_not_a_return(peers):
    async with peers() as start:
        a, bob = await start("a"), await start("bob")
        await a.until(lambda: len(a.overlay.members.live()) == 2)
        bob.vanish()
        await a.until(lambda: absences(a.local))
        assert [name for name, _ in json.loads(a.store.get("absent")).values()] == ["bob"]
        again = await start("bob")
        await a.until(lambda: a.overlay.members.is_live(again.id))
        await a.until(lambda: a.store.get("absent") == "{}")


@pytest.mark.parametrize(
    ("names", "text"),
    [
        (["bob"], "bob is away."),
        (["bob", "carol"], "bob and carol are away."),
        (["bob", "carol", "dan"], "bob, carol and 1 other are away."),
    ],
)
def test_few_of_the_missing_are_named(names, text):
    now = partner_headlines.time.time()
    assert partner_headlines._away([absence_list.Absence(name, now) for name in names]) == text


async def test_the_doctor_names_the_port_and_who_can_reach_it(peers):
    async with peers() as start:
        a = await start("a")
        (port,) = [found for found in doctor.examine(a.node, a.job) if found.subject == "port"]
        assert (port.state, port.found) == ("note", "only this machine can reach TCP port 7001")
        assert "gossipctl invite --remote" in port.remedy


async def test_a_peer_without_links_says_since_when_it_is_cut_off(peers, small_job):
    training = dataclasses.replace(small_job.training, rounds=100_000)
    async with peers() as start:
        job = dataclasses.replace(small_job, training=training, partition=Partition("iid", 5))
        a = await start("a", job=job)
        others = [await start(name) for name in "bcde"]
        await a.until(lambda: len(a.overlay.links) == 4 and a.progress.results.metrics.get("mixed"))
        assert said(a) == ("good", "Training goes well.", "")
        start.cut_off("a")
        await a.until(lambda: "cut off" in said(a)[1], 10)
        lost = a.job.local.events.since(0, prefix="link.down")[-1]
        since = time.strftime("%H:%M on %d %B", time.localtime(lost.at))
        assert said(a)[:2] == (
            "attention",
            f"This peer has been cut off since {since}, or all others are away.",
        )
        assert "gossipctl doctor" in said(a)[2]
        start.cut_off()
        await a.until(lambda: said(a)[1] == "Training goes well.", 30)
        for peer in others[:2]:
            peer.vanish()
        await a.until(lambda: len(absences(a.local)) == 2, 30)
        assert said(a)[1].startswith("2 of 4 other peers are away. ")


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("the disk is full", "The disk is full."),
        ("versions: two.", "Versions: two."),
        ("ourmodels.net:build: there is no module", "ourmodels.net:build: there is no module."),
        ("", ""),
    ],
)
def test_names_of_things_keep_their_letters(text, sentence):
    assert finding._sentence(text) == sentence


async def test_a_finished_peer_says_whether_its_last_model_is_the_best(peers, small_job):
    async with peers() as start:
        a = await start("a", job=small_job)
        await a.until_state("finished")
        assert said(a)[:2] == ("good", "Training is finished.")
        a.progress.health.worse = Message(
            "the accuracy has fallen to 70 %", "around round 2 it was 95 %"
        )
        tone, sentence, advice = said(a)
        assert (tone, sentence) == (
            "attention",
            f"Training is finished, but {a.progress.health.worse!s}.",
        )
        assert "gossipctl model export --best FILE" in advice


@pytest.mark.study
async def test_a_learners_message_reaches_doctor_and_page_unchanged(peers, job):
    text = "the column 'peer; years in the job --time' is empty"
    remedy = Remedy("fill it, then: gossipctl train start", page="choose another file")
    async with peers() as start:
        a = await start("a")
        a.faults[Configure] = LearnerFailed("job", Message(text, remedy))
        await a.job.spreader.submit(job)
        await a.until_state("failed")
        first = (await a.call("node.doctor"))["findings"][0]
        assert (first["found"], first["remedy"]) == (text, remedy.terminal)
        assert (await a.call("train.status"))["reason"] == f"{text}; {remedy.terminal}"
        page = await a.call("steps.status")
        assert page["sentence"] == "Training does not work at this site."
        assert page["advice"] == f"T{text[1:]}; choose another file."
