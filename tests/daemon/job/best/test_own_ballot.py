"""A ballot has only the scores that its owner's rules allow."""

from types import SimpleNamespace

import pytest

from daemon.job.best.ballots import Place
from daemon.job.best.own_ballot import OwnBallot
from learner.job.settings import Job
from learner.protocol.messages import CandidateScored


@pytest.fixture
def own():
    store = {}
    local = SimpleNamespace(
        overlay=SimpleNamespace(my_id="me"), min_records=10, store=store, remember=store.update
    )
    notices = SimpleNamespace(read=lambda topic, run: {})
    ballot = OwnBallot(local, notices, Job(), run="run", layout="layout")
    ballot.begin("+accuracy")
    return ballot


def scored(records, counts, *, is_lower_bound=False):
    return CandidateScored("0" * 64, (0.0,) * 4, 0.5, records, counts, is_lower_bound)


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (scored(9, (9,)), "it rests on 9 records"),
        (scored(90, (9,)), "it rests on 9 records or groups"),
        (scored(90, (90, 87, 3)), "3 records or groups of one class"),
        (scored(90, (2,), is_lower_bound=True), '"records": 500'),
    ],
)
def test_a_score_of_few_records_is_withheld_with_its_weight(own, answer, reason):
    assert not own.enter(Place(1), answer)
    assert (own.value.entries[0].score, own.value.records) == (None, 1)
    assert reason in own.warning


def test_a_changing_lower_bound_is_no_change_of_the_data(own):
    assert own.enter(Place(1), scored(200, (20,), is_lower_bound=True))
    assert own.enter(Place(2), scored(200, (25,), is_lower_bound=True))
    assert ([entry.score for entry in own.value.entries], own.value.records) == ([0.5, 0.5], 200)


def test_one_more_record_is_not_shown_and_other_data_take_the_old_scores_back(own):
    assert own.enter(Place(1), scored(50, (50,)))
    assert not own.enter(Place(2), scored(51, (51,)))
    assert "The difference could tell" in own.warning
    assert own.enter(Place(3), scored(80, (80,)))
    assert [entry.score for entry in own.value.entries] == [None, None, 0.5]


def test_an_evaluation_of_other_weights_takes_the_old_scores_back(own):
    assert own.enter(Place(1), scored(50, (50,)))
    assert not own.enter(Place(2), CandidateScored("0" * 64, (0.0,) * 4, is_of_other_weights=True))
    assert [entry.score for entry in own.value.entries] == [None, None]
