"""What the owner reads of a learner that ends again and again, and of a copied data directory."""

import dataclasses

import pytest
import trio

from daemon.advice.calling import occasions
from daemon.advice.doctor import examine
from daemon.advice.headline import headline
from daemon.catalogue import Terms
from daemon.job.processes.learner_process import LearnerDied, LearnerFailed
from gossipd.messages import Message
from learner.protocol.messages import Configure, RunLocal
from tests.daemon.advice.test_calling import calls, watched  # noqa: F401
from tests.daemon.test_session import training

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")
KILLED = LearnerDied("killed by SIGKILL", was_killed=True)


class Always(dict):
    """Faults of a learner that come every time, from round `since` of the `peer` on."""

    def __init__(self, peer, faults, since=0):
        super().__init__(faults)
        self._peer, self._since = peer, since

    def pop(self, command, default):
        return self.get(command) if self._peer.progress.position.round >= self._since else None


@pytest.fixture
def job(small_job):
    return training(small_job, rounds=100_000, local_steps=1, checkpoint_every=1000)


def problems(peer):
    return [
        one
        for one in examine(peer.node, peer.job)
        if one.state == "problem" and one.subject != "disk"
    ]


def ends(peer):
    return len(peer.saw("learner.died") + peer.saw("train.retry"))


@pytest.mark.parametrize(
    ("command", "error", "since", "work_s", "remedy"),
    [
        (Configure, KILLED, 0, 10, "give gossipd more"),
        (RunLocal, LearnerDied("killed by SIGSEGV"), 0, 10, "learner.log"),
        (RunLocal, KILLED, 3, 100, "give gossipd more"),  # after minutes of good rounds
        (RunLocal, LearnerFailed("model", Message("no memory", "use a GPU")), 2, 10, "use a GPU"),
    ],
)
async def test_the_owner_is_told_all_the_time_until_the_learner_has_recovered(
    peers,
    job,
    calls,  # noqa: F811
    command,
    error,
    since,
    work_s,
    remedy,
):
    async with trio.open_nursery() as nursery, peers() as start:
        one = await start("a", work_s=work_s)
        one.faults, one.configure_s = Always(one, {command: error}, since), 3
        await watched(nursery, one)
        await one.job.spreader.submit(job)
        await one.until(lambda: ends(one) == 3, 2000)
        while ends(one) < 5 or not calls:  # also while the next learner starts and trains
            (found,) = problems(one)
            assert str(error).partition(";")[0] in found.found
            assert remedy in found.remedy
            said = headline(one.node, one.job)
            assert (said.tone, remedy.lower() in said.advice.lower()) == ("attention", True)
            await trio.sleep(work_s / 4)
        assert [occasion for occasion, _ in calls] == ["left out"]
        one.faults = {}
        await one.until(lambda: not str(one.progress.health.failing), 1000)
        assert (problems(one), one.progress.state) == ([], "training")
        nursery.cancel_scope.cancel()


async def test_single_deaths_with_recoveries_between_them_are_no_problem(peers, job):
    async with peers() as start:
        one = await start("a", job=training(job, checkpoint_every=1), work_s=10)
        for rounds in (1, 4, 11):
            await one.until(lambda: one.progress.position.round >= rounds)  # noqa: B023
            one.learner.die()
            await trio.sleep(1)
            assert problems(one) == []
        assert ends(one) == 3


async def test_neighbours_read_it_and_another_job_ends_it(peers, job):
    async with peers() as start:
        one, other = await start("a", work_s=10), await start("b", work_s=10)
        other.faults = Always(other, {Configure: KILLED})
        await one.job.spreader.submit(job)
        await other.until_state("failed")
        await one.until(lambda: "fails there" in one.job.left_out.members().get(other.id, ""))
        other.faults = {}
        await one.job.spreader.submit(dataclasses.replace(job, seed=9))
        await other.until(lambda: other.progress.run == one.progress.run)
        assert problems(other) == []


async def test_the_learner_of_an_added_job_is_watched_too(peers, job):
    async with peers() as start:
        one = await start("a", job=job, work_s=10, learner={"jobs_at_once": 2})
        await one.until_state("training")
        one.faults = Always(one, {Configure: KILLED})
        await one.catalogue.add(dataclasses.replace(job, name="second"), Terms())
        await one.until(lambda: problems(one))
        assert "in 'second', the learner has died 3 times" in headline(one.node, one.job).sentence
        assert [occasion for occasion, _ in occasions(one.node)] == [("left out", "second")]


async def test_a_copied_data_directory_is_a_problem(peers, record, monkeypatch):
    async with peers() as start:
        one = await start("a")
        monkeypatch.setattr(one.overlay, "duplicate", lambda: record(one.id, name="St. Mary"))
        (found,) = problems(one)
        assert found.found.endswith("identity: 'St. Mary' at ws://10.0.0.1:7400.")
        assert found.remedy.startswith("Stop one of them")
        assert headline(one.node, one.job).advice.startswith("Stop one of them")
        assert list(occasions(one.node)) == [(("left out", ""), found)]
