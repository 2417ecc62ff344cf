import pytest

from daemon.job.monitors.pace import ALONE, ALONE_ROUNDS, LINE, WORK, Pace
from daemon.job.state.round_result import RoundResult
from learner.job.settings import Algorithm, Gossip, Job, Training


def figures(**changes):
    return {"neighbours": 3, "mixed": 3, "slow": 0, "round_s": 10.0, **changes}


class Watched(Pace):
    """A Pace, with its current warnings."""

    def __init__(self, *args, **kwargs):
        super().__init__(*args, **kwargs)
        self.warnings = {}

    def begun(self, result):
        """The kinds of the warnings that begin with this round."""
        before, now = self.warnings, self.warnings | self.add(result).warnings
        self.warnings = {kind: str(reason) for kind, reason in now.items() if reason}
        return [kind for kind in self.warnings if kind not in before]

    def remember(self, rows):
        for number, row in enumerate(rows, 1):
            self.begun(RoundResult.from_json({"round": number, **row}))


def play(pace, rounds, **changes):
    """The warnings that begin in the given number of rounds."""
    result = RoundResult(**figures(**{"local_s": 4.0, **changes}))
    return [kind for _ in range(rounds) for kind in pace.begun(result)]


@pytest.fixture
def pace():
    return Watched(Job(training=Training(rounds=100)), 45_000_000, has_partners=True)


def test_a_normal_run_has_no_warnings(pace):
    assert play(pace, 20) == []
    assert (pace.warnings, pace.is_alone) == ({}, False)


@pytest.mark.parametrize(
    ("seen", "message"),
    [
        ({"neighbours": 0}, "no neighbour trains this job"),
        ({"neighbours": 3}, "their models do not arrive"),
    ],
)
def test_rounds_without_another_peer_give_one_warning_until_one_mixes(pace, seen, message):
    assert play(pace, ALONE_ROUNDS - 1, mixed=0, **seen) == []
    assert play(pace, 10, mixed=0, **seen) == [ALONE]
    assert pace.is_alone
    assert message in pace.warnings[ALONE]
    assert f"the last {ALONE_ROUNDS + 9} rounds" in pace.warnings[ALONE]
    assert play(pace, 1) == []
    assert (pace.warnings, pace.is_alone) == ({}, False)


def test_a_short_job_without_other_peers_was_trained_alone():
    pace = Watched(Job(training=Training(rounds=2)), 4, has_partners=True)
    assert play(pace, 2, mixed=0) == [ALONE]


def test_the_single_peer_of_a_network_is_not_alone():
    pace = Watched(Job(training=Training(rounds=10)), 4)
    assert play(pace, 10, mixed=0, neighbours=0) == []
    assert not pace.is_alone


def test_a_peer_is_alone_after_all_others_have_left():
    pace = Watched(Job(training=Training(rounds=100)), 4)
    assert play(pace, 1) == []
    assert play(pace, ALONE_ROUNDS, mixed=0, neighbours=0) == [ALONE]


def test_a_peer_is_not_alone_between_two_exchanges_over_several_rounds(pace):
    slow = {"slow": 3, "exchange_s": 100.0}
    assert play(pace, 29, mixed=0, **slow) == [LINE]
    assert play(pace, 1, mixed=0, **slow) == [ALONE]


def test_the_warning_names_an_algorithm_that_cannot_exchange_over_several_rounds():
    job = Job(algorithm=Algorithm("gt"), training=Training(rounds=100))
    pace = Watched(job, 45_000_000, has_partners=True)
    assert play(pace, 5, mixed=0, slow=3) == [LINE, ALONE]
    assert "gt cannot exchange over several" in pace.warnings[ALONE]
    assert "with gt it does not mix with them" in pace.warnings[LINE]


def test_a_slow_connection_gives_a_warning_if_most_neighbours_are_faster(pace):
    assert play(pace, 1, slow=1) == []  # it is that neighbour's line
    assert play(pace, 1, slow=3, mixed=0, exchange_s=360.0) == [LINE]
    assert "a message of 45.0 MB takes 360 s" in pace.warnings[LINE]
    assert "training.local_steps" in pace.warnings[LINE]


def test_neighbours_that_wait_in_successive_rounds_give_a_warning(pace):
    assert play(pace, 4, early_s=35.0, local_s=40.0) == []
    assert play(pace, 3, early_s=35.0, local_s=40.0) == [WORK]
    assert (
        "its local work takes 40.0 s, and they finished theirs 35.0 s earlier"
        in pace.warnings[WORK]
    )
    assert play(pace, 1, early_s=1.0, local_s=40.0) == []
    assert pace.warnings == {}


def test_the_count_of_rounds_alone_survives_a_restart(pace):
    pace.remember([figures(mixed=0, neighbours=0)] * ALONE_ROUNDS)
    assert pace.is_alone
    assert "no neighbour trains this job" in pace.warnings[ALONE]


def test_stored_rounds_that_do_not_say_who_was_mixed_give_no_warning(pace):
    row = figures()
    del row["mixed"]
    pace.remember([row] * 100)
    assert (pace.warnings, pace.is_alone) == ({}, False)


def test_fragments_on_slow_connections_have_their_own_advice():
    job = Job(gossip=Gossip(fragments=4), training=Training(rounds=100))
    pace = Watched(job, 45_000_000, has_partners=True)
    assert play(pace, 5, mixed=0, slow=3) == [LINE, ALONE]
    for warning in (LINE, ALONE):
        assert "more gossip.fragments" in pace.warnings[warning]
