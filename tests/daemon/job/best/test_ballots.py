"""The rules by which voters choose one best model."""

import pytest
from msgspec.structs import replace

from daemon.job.best.ballots import BALLOT, Ballot, Entry, Place, Tally, rounds_between


def entry(round, score, *, copy="a", model=0.0, is_held=True):
    """`copy` tells bits apart, and `model` tells models apart."""
    sha256 = f"{round:02}{copy}".ljust(64, "0")
    return Entry(Place(round), sha256, (round + model, 0.0, 0.0, 0.0), score, is_held)


def ballot(scores, records=1, by="+accuracy", **fields):
    entries = tuple(entry(round, score) for round, score in scores.items())
    return Ballot(by, "layout", records, entries=entries, **fields)


def tally(*, lost=(), **ballots):
    live = ballots.keys() - set(lost)
    return Tally(ballots, live=live, awaited=live)


def beaten(counted, holder="ann"):
    return [
        candidate.place.round
        for candidate in counted.candidates
        if counted.is_beaten_for_good(candidate, holder=holder)
    ]


@pytest.mark.parametrize(("by", "best"), [("+accuracy", 2), ("-error", 1)])
def test_scores_are_weighted_by_records(by, best):
    counted = tally(ann=ballot({1: 0.9, 2: 0.5}, 10, by), bob=ballot({1: 0.6, 2: 0.7}, 90, by))
    assert counted.best().place.round == best
    assert beaten(counted) == [3 - best]


@pytest.mark.parametrize("scores", [(0.5, 0.5), (0.9499999975, 0.9500000069)])
def test_of_equal_scores_the_earlier_candidate_wins(scores):
    counted = tally(ann=ballot(dict(enumerate(scores, 1))))
    assert (counted.best().place.round, beaten(counted)) == (1, [2])


def test_a_candidate_waits_for_the_answers_of_all_that_train():
    counted = tally(ann=ballot({1: 0.5, 2: 0.9}), bob=ballot({1: 0.5}))
    assert (counted.best().place.round, beaten(counted)) == (1, [])


def test_the_loss_of_a_hard_owner_makes_no_model_look_better():
    counted = tally(ann=ballot({1: 0.9, 2: 0.8}), bob=ballot({1: 0.1}), lost=["bob"])
    assert counted.as_verdict(counted.best()).owners == ("ann", "bob")
    assert counted.best().place.round == 1


def test_the_best_model_before_a_loss_stays_for_the_owners_return():
    ann = ballot({1: 0.8, 2: 0.9})
    away = tally(ann=ann, bob=ballot({1: 0.9}), lost=["bob"])
    assert (away.as_verdict(away.best()).owners, beaten(away)) == (("ann",), [])
    back = tally(ann=ann, bob=ballot({1: 0.9, 2: 0.1}))
    assert (back.best().place.round, beaten(back)) == (1, [2])


def test_nothing_is_dropped_until_a_late_joiner_has_scored_the_best_model():
    ann = ballot({1: 0.9, 5: 0.8})
    assert beaten(tally(ann=ann, bob=ballot({5: 0.9}))) == []
    assert beaten(tally(ann=ann, bob=ballot({1: 0.2, 5: 0.9}))) == [1]


def test_a_voter_that_shows_no_score_is_no_owner_of_the_mean():
    counted = tally(ann=ballot({1: 0.5}), bob=ballot({1: None}))
    assert counted.as_verdict(counted.best()).owners == ("ann",)
    assert tally(bob=ballot({1: None})).best() is None


def test_only_scores_of_the_same_model_are_averaged():
    def holding(**options):
        return Ballot("+accuracy", "layout", entries=(entry(1, 0.5, **options),))

    counted = tally(
        ann=holding(copy="c"), bob=holding(copy="b", model=1e-7), eve=holding(copy="a", model=0.1)
    )
    (candidate,) = counted.candidates
    assert (candidate.scorers, candidate.sha256[:3]) == ({"ann", "bob"}, "01b")
    assert not counted.is_closed(candidate)


def test_the_verdict_waits_for_all_to_end_and_a_latecomer_copies_it():
    ann = ballot({1: 0.5}, has_ended=True)
    assert tally(ann=ann, bob=ballot({1: 0.5})).verdict() is None
    verdict = tally(ann=ann, bob=ann).verdict()
    decided = replace(ann, verdict=verdict)
    late = ballot({2: 0.9}, has_ended=True)
    assert tally(ann=decided, bob=decided, eve=late).verdict() == verdict


def test_a_verdict_that_was_given_alone_binds_no_group():
    alone = ballot({1: 0.5}, has_ended=True)
    alone = replace(alone, verdict=tally(eve=alone).verdict())
    ann = ballot({1: 0.5, 2: 0.9}, has_ended=True)
    assert tally(ann=ann, bob=ann, eve=alone).verdict().place.round == 2


@pytest.mark.parametrize(
    ("cost_s", "round_s", "every"), [(0.01, 1.0, 1), (1.0, 1.0, 32), (2.0, 0.1, 512), (1.0, 0.0, 1)]
)
def test_candidates_keep_their_share_of_the_time(cost_s, round_s, every):
    assert rounds_between(cost_s, round_s) == every


def test_the_slowest_evaluation_of_a_live_voter_sets_the_rounds():
    ballots = {"ann": ballot({}, every=4), "bob": ballot({}, every=64)}
    assert (tally(**ballots).every, tally(**ballots, lost=["bob"]).every) == (64, 4)


def test_a_ballot_whose_file_name_is_no_hash_is_ignored():
    good = ballot({1: 0.5})
    text = BALLOT.text_of(good)
    assert BALLOT.value_of(text) == good
    assert BALLOT.value_of(text.replace("01a", "../")) is None
