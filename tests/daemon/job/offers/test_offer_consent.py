"""When an offered script may run, and what its broker passes on."""

import json
from dataclasses import replace

import pytest

from daemon.job.offers import broker
from daemon.job.posting.board import JobBoard
from daemon.job.state.messages import JobOffer, Proof
from learner.job.reading import job_from_table

READ = "a" * 64
EDITED = "b" * 64
COMMAND = "python {offer} --data scans"

pytestmark = pytest.mark.posix


@pytest.fixture(autouse=True)
def can_confine(monkeypatch):
    monkeypatch.setattr("learner.sandbox.confinement.not_prevented", tuple)


def hear(board, script):
    version = board.posted.version + 1 if board.posted else 1
    experiment = {"number": version, "config": {"lr": version}, "script": script}
    job = job_from_table({"model": {"name": "script"}, "experiment": experiment}, source="job")
    posted = board.candidate(JobOffer(version, job.to_json(), Proof()))
    assert board.post(posted)
    return posted


def board_that_has_approved(**settings):
    board = JobBoard((), script=COMMAND, **settings)
    posted = hear(board, READ)
    terms = board.limits.offer_terms(posted.job)
    board.approval = replace(board.approval, run=posted.run, text=posted.text, script=terms)
    return board


@pytest.mark.parametrize("approve", ["always", "never"])
def test_no_setting_and_no_approval_of_its_run_covers_a_text(approve):
    board = JobBoard((), script=COMMAND, approve=approve)
    posted = hear(board, READ)
    board.approval = replace(board.approval, run=posted.run, text=posted.text)
    assert "offers a script" in board.unapproved
    assert not board.may_run_offer(posted.job)


def test_only_the_last_approved_text_runs():
    board = board_that_has_approved(approve="never")
    assert board.may_run_offer(hear(board, READ).job)
    assert not board.unapproved
    assert not board.may_run_offer(hear(board, EDITED).job)
    assert board.unapproved


def test_submitting_another_members_offer_again_does_not_approve_it():
    board = board_that_has_approved()
    repeated = board.proposal(hear(board, EDITED).job)
    assert board.post(repeated)
    assert not board.may_run_offer(repeated.job)


def test_an_approval_ends_with_a_restore_or_with_the_sandbox():
    restored = board_that_has_approved()
    restored.is_restored = True
    unconfined = board_that_has_approved()
    unconfined.limits.code = "ask-unconfined"
    for board in (restored, unconfined):
        assert board.unapproved
        assert not board.may_run_offer(board.posted.job)


def test_an_owner_with_its_own_script_is_not_asked_and_runs_no_offer():
    board = JobBoard((), script="python train.py", approve="never")
    assert not board.may_run_offer(hear(board, READ).job)
    assert not board.unapproved


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({"script": COMMAND, "code": "refuse"}, "refuse"),
        ({"script": "torchrun {offer}"}, "only a command that begins with Python"),
    ],
)
def test_an_offer_is_refused_if_it_cannot_run_as_the_owner_allows(settings, reason):
    board = JobBoard((), **settings)
    assert reason in str(board.refusal(hear(board, READ).job))


@pytest.mark.parametrize(
    "request_text",
    [
        '{"method": "job.approve", "params": {}}',
        '{"method": "job.show", "params": {"job": "other"}}',
        '{"method": "script.find_run", "params": {"start": {}}}',
        '{"method": "job.show", "params": ["1"]}',
        '{"method": "job.show", "method": "job.submit", "params": {}}',
        '[{"method": "job.show", "params": {}}]',
        '{"method": [], "params": {}}',
        "[" * 5000,
    ],
    ids=range(8),
)
async def test_the_broker_passes_on_no_other_call(request_text):
    answer = await broker.Broker(None, is_offered=lambda: True).answer_call(request_text.encode())
    assert json.loads(answer)["error"]["message"] == broker.NOT_ALLOWED


async def test_a_replaced_text_gets_no_answer():
    replaced = broker.Broker(None, is_offered=lambda: False)
    answer = await replaced.answer_call(b'{"method": "job.show", "params": {}}')
    assert json.loads(answer)["error"]["message"] == broker.REPLACED
