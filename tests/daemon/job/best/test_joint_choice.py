"""One peer's way through the choice: its schedule, its patience and its withdrawal."""

import hashlib
from types import SimpleNamespace

import torch

from daemon.job.best.ballots import BALLOT
from daemon.job.best.joint_choice import JointChoice
from daemon.job.state.progress import Results
from daemon.job.state.round_result import RoundResult
from learner.job.reasons import WITHDRAWN
from learner.job.settings import Job
from learner.protocol.candidates import FOLDER
from learner.protocol.messages import CandidateScored, Evaluated, KeepCandidate, ScriptTold
from tests.daemon.test_scripts import linked, script_job
from tests.gossipd.conftest import Script


class Voter:
    """The only voter of a run. Its first model is its best."""

    def __init__(self, folder):
        self.folder = folder
        self.published = None
        self.progress = SimpleNamespace(
            position=SimpleNamespace(round=0),
            results=Results(),
            data=SimpleNamespace(fingerprint=""),
            withdrawals={},
        )
        local = SimpleNamespace(
            overlay=SimpleNamespace(my_id="me"),
            members=SimpleNamespace(left_out=set()),
            trainers=SimpleNamespace(live_others=set),
            progress=self.progress,
            min_records=10,
            store={},
            remember=lambda values: None,
            name_of=str,
        )
        self.choice = JointChoice(
            local,
            self,
            self,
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

    # In place of the learner and the notices.

    async def call(self, command, reply):
        if not isinstance(command, KeepCandidate):
            return None, b""
        sha256 = hashlib.sha256(command.key.encode()).hexdigest()
        (self.folder / FOLDER).mkdir(exist_ok=True)
        (self.folder / FOLDER / sha256).touch()
        loss = float(self.progress.position.round)
        return CandidateScored(sha256, (loss,) * 4, loss, 50, (50,), False), b""

    def publish(self, topic, value, **options):
        self.published = value

    def read(self, topic, run):
        return {}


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
