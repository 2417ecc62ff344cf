"""What the comparison of untrained tensors sends, and what it says."""

from types import SimpleNamespace

import pytest
import torch

from daemon.job.scripts.untrained import UntrainedCheck
from gossipd.script.model.frozen import TensorHash, hash_tensor
from learner.job.reading import job_from_table
from learner.protocol.messages import ScriptTold

LEADER = "ann"


class Member:
    """Its script has the exchanged buffer `mean`, and the plain attribute `counts`."""

    def __init__(self, name, board, *, trained_rounds=0, **table):
        self.name = name
        self.board = board  # all members' notices
        self.said = []
        job = job_from_table(
            {"algorithm": "dpsgd", "model": {"name": "script"}} | table, source="test"
        )
        self.buffers = ("mean",) if job.model.buffers == "average" else ()
        local = SimpleNamespace(
            overlay=SimpleNamespace(my_id=name, links={}),
            members=SimpleNamespace(left_out=set(), ready=set()),
            trainers=SimpleNamespace(live_others=lambda: set(board) - {name}),
            progress=SimpleNamespace(position=SimpleNamespace(round=0)),
            contribution=SimpleNamespace(tally=SimpleNamespace(rounds=trained_rounds)),
            name_of=str,
            report=lambda event, data: None,
        )
        self.check = UntrainedCheck(local, self, self, SimpleNamespace(run="run", job=job))

    async def compare(self, **values):
        hashes = tuple(hash_tensor(name, torch.tensor(value)) for name, value in values.items())
        script = ScriptTold(is_attached=True, untrained_hashes=hashes, buffers=self.buffers)
        await self.check.compare(script, LEADER)

    def hashed_names(self):
        notice = self.board.get(self.name)
        return [TensorHash.parse(text).name for text in notice.hashes] if notice else []

    # In place of the learner and the notices.

    async def call(self, command, reply):
        self.said.append(command.reason)

    def publish(self, topic, value, **options):
        self.board[self.name] = value

    def read(self, topic, run):
        return {name: notice for name, notice in self.board.items() if notice}

    def version(self, topic):
        return repr(self.board)


async def test_both_owners_read_a_difference():
    board = {}
    ann, bob = Member("ann", board), Member("bob", board)
    for member, counts in ((ann, 3.0), (bob, 4.0), (ann, 3.0)):
        await member.compare(mean=0.0, counts=counts)
    assert (ann.hashed_names(), bob.hashed_names()) == (["mean", "counts"], [])
    assert "counts differs between this script and bob" in ann.said[0]
    assert "counts differs between this script and ann" in bob.said[0]


@pytest.mark.parametrize(
    ("table", "hashed", "cause"),
    [
        ({"privacy": {"mechanism": "records"}}, ["mean"], "the job is private"),
        ({"privacy": {"secure_aggregation": True}}, ["mean"], "the job has secure aggregation"),
        ({"model": {"name": "script", "buffers": "keep"}}, [], "the job keeps"),
    ],
)
async def test_a_job_that_hides_a_tensor_hides_its_hash_too(table, hashed, cause):
    """The hash of a small tensor gives its values away."""
    board = {}
    ann, bob = Member("ann", board, **table), Member("bob", board, **table)
    await ann.compare(mean=0.0, counts=3.0)
    await bob.compare(mean=1.0, counts=4.0)
    assert (ann.hashed_names(), board.get("bob")) == (hashed, None)
    for member in (ann, bob):
        assert f"counts between the owners, because {cause}" in member.said[-1]


async def test_a_late_leader_compares_with_the_script_that_has_begun_the_run():
    board = {}
    await Member("bob", board).compare(mean=1.0)
    ann = Member("ann", board)
    await ann.compare(mean=0.0)
    assert ann.hashed_names() == []
    assert "The values of bob replace" in ann.said[0]


async def test_the_averaged_buffers_in_a_restarted_scripts_checkpoint_are_no_difference():
    board = {}
    await Member("ann", board).compare(mean=0.0, counts=3.0)
    bob = Member("bob", board, trained_rounds=5)
    await bob.compare(mean=55.0, counts=4.0)
    assert board["bob"].differing == ("counts",)
    assert len(bob.said) == 1
