"""What the comparison of untrained tensors sends, and what it says."""

from types import SimpleNamespace

import pytest
import torch

from daemon.job.scripts.untrained import MAX_FROZEN, MAX_QUESTIONS, UntrainedCheck
from daemon.job.state.messages import MAX_NOTICE
from daemon.job.state.notice_values import Untrained
from gossipd.script.model.frozen import TensorHash, hash_tensor
from gossipd.script.model.untrained import MAX_HASHES
from learner.job.reading import job_from_table
from learner.protocol.messages import ScriptTold

LEADER = "ann"


def hashes_of(values):
    return tuple(hash_tensor(name, torch.as_tensor(value)) for name, value in values.items())


async def next_rounds(*members):
    for member in 2 * members:
        await member.check.compare(member.script, LEADER)


class Member:
    """Its script has the exchanged buffer `mean`, and the plain attribute `counts`."""

    def __init__(self, name, board, *, trained_rounds=0, **table):
        self.name = name
        self.board = board  # all members' notices
        self.said = []
        self.words = []
        self.sent = []  # the texts of its notices
        self.script = None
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

    async def compare(self, frozen=(), **values):
        self.script = ScriptTold(
            is_attached=True,
            untrained_hashes=hashes_of(values),
            small_frozen_hashes=hashes_of(dict(frozen)),
            buffers=self.buffers,
        )
        await self.check.compare(self.script, LEADER)

    def hashed_names(self):
        notice = self.board.get(self.name)
        return list(notice.points) if notice else []

    # In place of the learner and the notices.

    async def call(self, command, reply):
        self.said.append(command.reason)
        self.words.append(command.word)

    def publish(self, topic, value, **options):
        self.sent.append(topic.text_of(value))
        self.board[self.name] = topic.value_of(self.sent[-1])

    def read(self, topic, run):
        return {name: notice for name, notice in self.board.items() if notice}

    def version(self, topic):
        return repr(self.board)


async def test_both_owners_read_a_difference():
    board = {}
    ann, bob = Member("ann", board), Member("bob", board)
    for member, counts in ((ann, 3.0), (bob, 4.0)):
        await member.compare(mean=0.0, counts=counts)
    await next_rounds(ann, bob)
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
    await next_rounds(ann, bob)
    assert (ann.hashed_names(), board.get("bob")) == (hashed, None)
    for member in (ann, bob):
        assert f"counts between the owners, because {cause}" in member.said[0]


async def test_a_late_leader_compares_with_the_script_that_has_begun_the_run():
    board = {}
    ann, bob = Member("ann", board), Member("bob", board)
    await bob.compare(mean=1.0)
    await ann.compare(mean=0.0)
    await next_rounds(bob, ann)
    assert ann.hashed_names() == []
    assert "The values of bob replace" in ann.said[0]


async def test_the_averaged_buffers_in_a_restarted_scripts_checkpoint_are_no_difference():
    board = {}
    ann, bob = Member("ann", board), Member("bob", board, trained_rounds=5)
    await ann.compare(mean=0.0, counts=3.0)
    await bob.compare(mean=55.0, counts=4.0)
    await next_rounds(ann, bob)
    assert board["bob"].differing == ("counts",)
    assert len(bob.said) == 1


async def test_equal_values_look_different_in_every_notice():
    weights = [0.25, 3.75]
    board = {}
    members = ann, *others = [Member(name, board) for name in ("ann", "bob", "cai")]
    for member in members:
        await member.compare(counts=weights, twin=weights)
    published = [board["ann"].points, *(board[member.name].question for member in others)]
    points = [point for forms in published for pair in forms.values() for point in pair]
    assert len(set(points)) == len(points) == 12
    await next_rounds(*members)
    assert [member.said for member in members] == [[], [], []]
    plain = TensorHash.parse(hashes_of({"counts": weights})[0])
    sent = " ".join(text for member in members for text in member.sent)
    for secret in (plain.exact, plain.bf16, f"{plain.norm:.3f}"):
        assert secret not in sent
    assert ann.hashed_names() == ["counts", "twin"]


async def test_rounding_and_precision_are_no_difference_between_daemons():
    table = torch.linspace(0.1, 7, 300_000)
    rounded = table * (1 + 2e-7)
    assert not table.bfloat16().equal(rounded.bfloat16())
    weights = torch.tensor([0.3, 1.7])
    board = {}
    ann, bob = Member("ann", board), Member("bob", board)
    await ann.compare(table=table, weights=weights, order=[0, 1, 2])
    await bob.compare(table=rounded, weights=weights.bfloat16(), order=[0, 2, 1])
    await next_rounds(ann, bob)
    assert board["bob"].differing == ("order",)


async def test_a_member_that_keeps_guessing_gets_no_more_answers():
    board = {}
    ann, bob = Member("ann", board), Member("bob", board)
    await ann.compare(counts=1000)
    for guess in range(MAX_QUESTIONS + 1):
        await bob.compare(counts=guess)
        await next_rounds(ann, bob)
        assert bool(board["bob"].differing) == (guess < MAX_QUESTIONS)


async def test_a_restarted_reference_answers_with_its_new_key():
    board = {}
    await Member("ann", board).compare(counts=3.0, order=1)
    ann, bob = Member("ann", board), Member("bob", board)
    await bob.compare(counts=3.0, order=2)
    await ann.compare(counts=3.0, order=1)
    await next_rounds(ann, bob)
    assert board["bob"].differing == ("order",)


async def test_a_malformed_question_stops_nobody():
    board = {"eve": Untrained(question={"counts": ("no point", "A" * 43 + "=")})}
    ann, bob = Member("ann", board), Member("bob", board)
    await ann.compare(counts=3.0)
    await bob.compare(counts=4.0)
    await next_rounds(ann, bob)
    assert board["bob"].differing == ("counts",)


@pytest.mark.parametrize("table", [{}, {"privacy": {"secure_aggregation": True}}])
async def test_another_small_frozen_parameter_is_refused(table):
    board = {}
    ann, bob = Member("ann", board, **table), Member("bob", board, **table)
    await ann.compare(frozen={"prior": [0.9, 0.1], "scale": 2.0})
    await bob.compare(frozen={"prior": [0.7, 0.3], "scale": 2.0})
    await next_rounds(ann, bob)
    assert bob.words == ["refuse"]
    assert 'personal=["prior"]' in bob.said[0]
    assert "refuse" not in ann.words


async def test_the_largest_comparison_fits_into_notices_and_reaches_all():
    def tensors(count, prefix, value):
        return {f"{prefix}{number}".ljust(80, "x"): value for number in range(count)}

    board = {}
    members = [Member(name, board) for name in ("ann", "bob", "cai", "dan")]
    for value, member in enumerate(members):
        frozen = tensors(MAX_FROZEN + 5, "frozen", 1.0)
        await member.compare(frozen, **tensors(MAX_HASHES + 1, "buffer", value))
    await next_rounds(*members)
    assert [len(board[member.name].differing) for member in members[1:]] == [MAX_HASHES + 1] * 3
    assert max(len(text) for member in members for text in member.sent) <= MAX_NOTICE
