"""A daemon whose installation lacks the study package computes no totals."""

from dataclasses import replace

import pytest

from daemon.job.posting import owner_limits
from daemon.job.posting.board import JobBoard, JobRejected
from daemon.job.state.messages import JobOffer, Proof
from learner.job import reasons
from learner.job.settings import Job


@pytest.fixture
def board(monkeypatch):
    monkeypatch.setattr(owner_limits, "has_study", lambda: False)
    return JobBoard(())


def with_totals(job):
    return replace(job, study=replace(job.study, sites=("north", "south"), evaluation="held-out"))


def test_its_owner_can_submit_a_job_but_none_with_totals(board):
    assert board.proposal(Job()).version == 1
    with pytest.raises(JobRejected, match="lacks its package gossipd_study"):
        board.proposal(with_totals(Job()))


def test_it_refuses_the_networks_job_with_totals_and_tells_the_others(board):
    posted = board.candidate(JobOffer(1, with_totals(Job()).to_json(), Proof()))
    assert "lacks its package gossipd_study" in posted.refused.text
    assert board.limits.reason_code(posted.job) == reasons.FAILED
