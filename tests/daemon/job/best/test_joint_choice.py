"""One peer's way through the choice: its schedule, its patience and its withdrawal."""

import hashlib
import math
from dataclasses import replace
from types import SimpleNamespace

import pytest
import torch
import trio

from daemon.job.best import wording
from daemon.job.best.ballots import BALLOT, Place, Verdict
from daemon.job.best.joint_choice import JointChoice
from daemon.job.processes.learner_process import LearnerFailed
from daemon.job.processes.pending_files import PendingFiles
from daemon.job.state.progress import Progress, Results
from daemon.job.state.round_result import RoundResult
from daemon.job.state.status_keeper import StatusKeeper
from learner.job.reasons import WITHDRAWN
from learner.job.settings import Job
from learner.protocol.candidates import FOLDER
from learner.protocol.messages import (
    CandidateScored,
    CheckFile,
    ChooseCandidate,
    Evaluated,
    Exported,
    FileChecked,
    KeepCandidate,
    ScoreCandidate,
    ScriptTold,
)
from tests.daemon.test_scripts import linked, script_job
from tests.gossipd.conftest import Script


class Voter:
    """A voter of a run, whose first model is its best. `voters` has all of them by name."""

    def __init__(self, folder, name="me", voters=None, files=None):
        self.folder = folder
        self.published = None
        self.is_live = True
        self.is_joint = True
        self.has_room = True
        self.exports_fail = 0  # so many further ones find no room
        self.best_round = 0  # the loss is the distance from it
        self.voters = {} if voters is None else voters
        self.voters[name] = self
        self.progress = SimpleNamespace(
            position=SimpleNamespace(round=0),
            results=Results(),
            model=SimpleNamespace(size_bytes=4),
            data=SimpleNamespace(fingerprint=""),
            withdrawals={},
            run="run",
        )
        local = SimpleNamespace(
            overlay=SimpleNamespace(my_id=name),
            members=SimpleNamespace(left_out=set()),
            trainers=SimpleNamespace(live_others=lambda: self._live() - {name}),
            progress=self.progress,
            min_records=10,
            store={},
            remember=lambda values: None,
            name_of=str,
            added_name="",
            touch=lambda: None,
            report=lambda kind, data: None,
        )
        self.choice = JointChoice(
            local,
            self,
            self,
            files or PendingFiles(None, None, None),
            posted=SimpleNamespace(run="run", job=Job()),
            configured=SimpleNamespace(layout="layout", dimension=1),
            folder=folder,
        )
        self.choice.see_script(ScriptTold(is_attached=True, best="-loss"))

    async def train(self, number):
        """A round of 10 s, with an evaluation that costs next to nothing."""
        self.progress.position.round = number
        evaluation = Evaluated(number, None, 1.0, 50, 0.01)
        result = RoundResult(number, local_s=10.0, round_s=10.01, evaluation=evaluation)
        await self.choice.after_round(result)

    async def replay(self, number):
        self.progress.position.round = number
        await self.choice.after_round(RoundResult(number, local_s=0.0, round_s=0.001))

    async def skip(self, number):
        """A round without an evaluation."""
        self.progress.position.round = number
        await self.choice.after_round(RoundResult(number, local_s=10.0, round_s=10.0))

    @property
    def held(self):
        return [entry.place.round for entry in self.published.entries if entry.is_held]

    @property
    def fetches(self):
        """The rounds of the files that it would download now."""
        return [one.place.round for one in self.choice._unanswered(self.choice._tally())]

    def _live(self):
        return {name for name, voter in self.voters.items() if voter.is_live}

    # In place of the learner and the notices.

    async def call(self, command, reply):
        if isinstance(command, ScoreCandidate):
            number = float(command.key)
            loss = abs(number - self.best_round)
            return CandidateScored(command.sha256, (number,) * 4, loss, 50, (50,)), b""
        if isinstance(command, ChooseCandidate) and (self.exports_fail or not self.has_room):
            self.exports_fail = max(0, self.exports_fail - 1)
            raise LearnerFailed("disk", "the disk is full")
        if not isinstance(command, KeepCandidate):
            return Exported("", 0), b""
        if not self.is_joint:
            return CandidateScored(), b""
        sha256 = hashlib.sha256(command.key.encode()).hexdigest()
        if self.has_room:
            (self.folder / FOLDER).mkdir(exist_ok=True)
            (self.folder / FOLDER / sha256).touch()
        number = float(self.progress.position.round)
        loss = abs(number - self.best_round)
        problem = "" if self.has_room else "the disk is full"
        return CandidateScored(sha256, (number,) * 4, loss, 50, (50,), False, problem), b""

    def publish(self, topic, value, **options):
        self.published = value

    def read(self, topic, run):
        return {name: voter.published for name, voter in self.voters.items() if voter.published}


def voters_of(folder, names):
    voters = {}
    for name in names:
        (folder / name).mkdir()
        Voter(folder / name, name, voters)
    return voters.values()


@pytest.mark.parametrize("everies", [(1, 2, 4), (4, 2, 1), (2, 3, 1), (4, 4, 1)])
async def test_no_file_travels_whatever_rounds_each_voter_evaluates(tmp_path, everies):
    voters = voters_of(tmp_path, "abc")
    for number in range(1, 27):
        for voter, every in zip(voters, everies, strict=True):
            voter.progress.position.round = number
            assert voter.fetches == []
            await (voter.skip if number % every else voter.train)(number)
            assert [other.fetches for other in voters] == [[], [], []]
    for voter in voters:
        assert voter.progress.results.best["round"] == math.lcm(*everies)
        assert voter.progress.results.best["owners"] == ["a", "b", "c"]
        assert len(voter.held) <= 2


async def test_a_returning_voter_fetches_only_the_best_model_of_its_absence(tmp_path):
    ann, bob = voters_of(tmp_path, "ab")
    bob.is_live = False
    for number in (1, 2, 3):
        await ann.train(number)
    bob.is_live = True
    await ann.train(4)
    for number in (1, 2, 3, 4, 5):
        await bob.replay(number)
    await ann.skip(5)
    assert (ann.held, bob.fetches) == ([1], [1])


async def test_a_voter_fetches_a_round_that_it_has_jumped_over(tmp_path):
    fast, slow = voters_of(tmp_path, "ab")
    await fast.train(2)
    await slow.skip(3)
    assert slow.fetches == [2]


async def test_a_voter_without_joint_models_takes_no_candidate_from_the_others(tmp_path):
    ann, bob = voters_of(tmp_path, "ab")
    bob.is_joint = False
    for number in (1, 2):
        await bob.train(number)
        await ann.train(number)
    assert (ann.held, bob.fetches) == ([1, 2], [1])


@pytest.mark.parametrize("full", [0, 1])
async def test_the_scores_of_a_voter_with_a_full_disk_still_count(tmp_path, full):
    voters = [*voters_of(tmp_path, "ab")]
    for number in range(1, 15):
        voters[full].has_room = number < 3
        for voter in voters:
            voter.best_round = 11
            await voter.train(number)
    healthy = voters[1 - full]
    best = healthy.progress.results.best
    assert (best["round"], best["owners"]) == (11, ["a", "b"])
    assert len(healthy.held) <= 2
    assert len(voters[full].published.entries) <= 4
    assert [voter.fetches for voter in voters] == [[], []]
    # Its own best file is old, which must not use up its patience.
    assert voters[full].progress.results.joint_best.stale_rounds <= 3


async def test_a_voter_answers_for_a_file_that_it_cannot_store(tmp_path):
    ann, bob = voters_of(tmp_path, "ab")
    await ann.train(2)
    await bob.skip(3)

    async def fetch(sha256, donors):
        raise OSError("the disk is full")

    bob.choice._files.fetch = fetch
    tally = bob.choice._tally()
    await bob.choice._fetch_any(bob.choice._wanted(tally), tally)
    assert ann.progress.results.best is None
    await bob.skip(4)
    await ann.skip(3)
    assert ann.progress.results.best["owners"] == ["a"]


async def test_a_full_disk_at_the_end_does_not_cost_the_best_model(tmp_path):
    voter = Voter(tmp_path)
    await voter.train(1)
    voter.has_room = False
    await voter.train(2)
    best, missed = await voter.choice.conclude()
    assert best.startswith("the best model is that of round 1")
    assert missed == wording.SOME_NOT_STORED
    assert voter.progress.results.best["round"] == 1


async def test_the_best_model_gets_the_room_of_its_rivals_before_the_script_is_told(tmp_path):
    voter = Voter(tmp_path)
    voter.best_round = 2
    await voter.train(1)
    voter.progress.position.round = 2
    voter.exports_fail = 1
    (line,) = await voter.choice.conclude()
    assert line.startswith("the best model is that of round 2")


async def test_a_disk_that_was_always_full_is_named_as_the_cause(tmp_path):
    voter = Voter(tmp_path)
    voter.has_room = False
    await voter.train(1)
    assert await voter.choice.conclude() == [wording.NONE_STORED]


async def test_an_earlier_choice_is_not_called_the_best_model(tmp_path):
    ann, bob = voters_of(tmp_path, "ab")
    for voter in (ann, bob, ann):
        await voter.train(1)
    verdict = Verdict(Place(2), "f" * 64, 0.0, ("b",), voters=2)
    bob.choice._own.change(verdict=verdict)
    bob.choice._own.publish()
    choice = ann.choice
    lines = wording.last_lines(
        choice._local, choice._tally(), exported=choice._exported, has_lacked_room=False
    )
    assert lines == [wording.NOT_RECEIVED.format(2), wording.EARLIER_CHOICE.format(1)]


async def test_the_candidates_are_counted_while_the_best_model_stays(tmp_path):
    voter = Voter(tmp_path)
    for number in (1, 2, 3):
        await voter.train(number)
    await voter.skip(4)
    best = voter.progress.results.best
    assert (best["round"], best["candidates"]) == (1, 3)


async def test_the_chosen_model_is_a_candidate_again_if_training_goes_on(tmp_path):
    voter = Voter(tmp_path)
    for number in (1, 2, 3):
        await voter.train(number)
    voter.choice._own.change(has_ended=True)
    await voter.choice._await_verdict()
    assert (voter.published.verdict.place.round, voter.held) == (1, [])
    await voter.train(4)
    assert (voter.progress.results.best["round"], voter.held) == (1, [1])


async def test_a_verdict_without_its_answer_is_scored_again(tmp_path):
    """Release 0.8.0 has dropped all entries of a ballot at the verdict."""
    voter = Voter(tmp_path)
    await voter.train(1)
    voter.choice._own.change(has_ended=True)
    await voter.choice._await_verdict()
    voter.choice._own.change(entries=())
    await voter.train(2)
    best = voter.progress.results.best
    assert (best["round"], best["owners"], voter.held) == (1, ["me"], [1])


async def test_a_replayed_exchange_does_not_make_candidates_rarer(tmp_path):
    voter = Voter(tmp_path)
    await voter.train(1)
    await voter.replay(2)
    await voter.train(3)
    assert voter.published.every == 1


async def test_rounds_that_were_given_up_after_a_split_use_up_no_patience(tmp_path):
    voter = Voter(tmp_path)
    await voter.train(1)
    await voter.train(90)
    assert voter.progress.results.joint_best.stale_rounds == 89
    await voter.train(5)
    assert voter.progress.results.joint_best.stale_rounds == 4


async def test_a_round_that_ends_after_the_withdrawal_shows_no_score(tmp_path):
    voter = Voter(tmp_path)
    voter.progress.withdrawals = {"me": WITHDRAWN}
    await voter.train(1)
    assert voter.published is None


async def test_a_withdrawal_takes_the_ballot_back(peers):
    async with peers() as start:
        ann, bob = await start("ann"), await start("bob")
        await linked(ann, bob)
        options = {"evaluate": lambda: {"loss": 1.0, "records": 50}, "best": "loss"}
        scripts = [Script(p.config.data_dir, {"w": torch.ones(4)}, **options) for p in (ann, bob)]
        await ann.job.spreader.submit(script_job(min_peers=2))
        for peer, script in zip((ann, bob), scripts, strict=True):
            await peer.until_state("finished")
            assert len(script.ended().peer.best.owners) == 2
        await bob.job.withdraw(WITHDRAWN)
        assert bob.job.notices.read_own(BALLOT) is None
        await ann.until(lambda: ann.job.notices.read(BALLOT, ann.job.run).keys() == {ann.id})


async def test_two_owners_keep_their_best_model_when_they_train_longer(peers):
    def script_of(peer):
        peer.config.script_socket.unlink(missing_ok=True)  # so that it waits for the next learner
        model = {"w": torch.zeros(4)}  # it falls with each step, so the first round is the best
        options = {"evaluate": lambda: {"loss": -model["w"][0].item(), "records": 50}}
        return Script(peer.config.data_dir, model, best="loss", **options)

    async with peers() as start:
        ann, bob = await start("ann"), await start("bob")
        await linked(ann, bob)
        for rounds in (2, 4):
            scripts = [script_of(ann), script_of(bob)]
            await ann.job.spreader.submit(script_job(min_peers=2, rounds=rounds, evaluate_every=1))
            for owner, script in zip((ann, bob), scripts, strict=True):
                await owner.until(lambda p=owner.progress, last=rounds: p.position.round == last)
                await owner.until_state("finished")
                best = script.ended().peer.best
                assert (best.round, len(best.owners)) == (1, 2)


class LargeVoter(Voter):
    """A voter whose files are pending for WRITE_S."""

    WRITE_S = 25

    def __init__(self, folder, nursery):
        status = StatusKeeper(Progress(), reword=lambda reason: reason, on_change=lambda *_: None)
        super().__init__(folder, files=PendingFiles(status, self, nursery))
        self.is_disk_full = False
        self.writes = []  # the time of its end, and the path of a candidate
        self.chosen = []

    @property
    def best(self):
        return (self.progress.results.best or {}).get("round")

    async def call(self, command, reply):
        if isinstance(command, CheckFile):
            return self._check(*self.writes[command.number - 1]), b""
        answer, _ = await super().call(command, reply)
        path = None
        if isinstance(command, KeepCandidate):
            (path := self.folder / FOLDER / answer.sha256).unlink()
        elif isinstance(command, ChooseCandidate):
            assert (self.folder / FOLDER / command.sha256).exists()
            self.chosen.append(command.round)
        else:
            return answer, b""
        self.writes.append((trio.current_time() + self.WRITE_S, path))
        return replace(answer, pending=len(self.writes)), b""

    def _check(self, ends_at, path):
        if trio.current_time() < ends_at:
            return FileChecked(0, 4, is_complete=False)
        if self.is_disk_full:
            raise LearnerFailed("disk", "the disk is full")
        if path is not None:
            path.touch()
        return FileChecked(4, 4, is_complete=True)


async def test_no_round_waits_for_a_large_candidate_or_its_export(tmp_path, clock):
    async with trio.open_nursery() as nursery:
        voter = LargeVoter(tmp_path, nursery)
        voter.best_round = 2
        best_rounds = []
        for number in range(1, 10):
            began = trio.current_time()
            await (voter.train if number <= 3 else voter.skip)(number)
            assert trio.current_time() == began
            best_rounds.append(voter.best)
            await trio.sleep(10)
    # Round 2's candidate is complete before round 5, and its export before round 8.
    assert best_rounds == [None] * 7 + [2, 2]
    assert voter.chosen == voter.held == [2]
    assert [path.name for path in (tmp_path / FOLDER).iterdir()] == [
        entry.sha256 for entry in voter.published.entries if entry.is_held
    ]


async def test_a_large_candidate_that_cannot_be_written_is_let_go(tmp_path, clock):
    async with trio.open_nursery() as nursery:
        voter = LargeVoter(tmp_path, nursery)
        voter.is_disk_full = True
        await voter.train(1)
        assert voter.held == [1]
    await voter.skip(2)
    assert (voter.held, voter.chosen) == ([], [])


async def test_a_large_model_that_improves_in_every_round_is_exported(tmp_path, clock):
    """Whenever a round ends, its new best candidate is still pending."""
    async with trio.open_nursery() as nursery:
        voter = LargeVoter(tmp_path, nursery)
        voter.best_round = 100
        best_rounds = []
        for number in range(1, 5):
            await voter.train(number)
            await trio.sleep(voter.WRITE_S + 1)
            best_rounds.append(voter.best)
    assert best_rounds == [None, 1, 2, 3]


async def test_a_candidate_that_a_crash_has_left_unfinished_is_deleted(tmp_path):
    (tmp_path / FOLDER).mkdir()
    unfinished = tmp_path / FOLDER / f".{'a' * 64}.1234.tmp"
    unfinished.touch()
    await Voter(tmp_path).train(1)
    assert not unfinished.exists()
