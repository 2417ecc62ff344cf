"""The sentences on what secure aggregation hides."""

import pytest

from daemon.advice.secure_sums import (
    BATCHES,
    DOMINANT_MEMBER,
    FEW,
    FIRST_WEIGHTS,
    REPEATS,
    REVEALS,
    UNFILTERED,
    promises,
)
from learner.job.reading import job_from_table


def secure(min_peers, **sections):
    table = {"privacy": {"secure_aggregation": True}, "training": {"min_peers": min_peers}}
    return job_from_table(table | sections, source="")


def test_every_job_says_how_many_must_collude_and_what_is_not_hidden():
    assert promises(secure(5), {}, "me") == [
        "Others see only the sum of at least 5 members' updates.",
        "4 members together could see yours.",
        REVEALS,
        UNFILTERED,
    ]
    assert FEW in promises(secure(4), {}, "me")
    assert not any("yours" in said for said in promises(secure(5), {}, "me", trains=False))
    assert FIRST_WEIGHTS in promises(secure(5, model={"name": "script"}), {}, "me")


@pytest.mark.parametrize(
    ("records", "said"),
    [
        ({}, [DOMINANT_MEMBER]),
        ({"me": 100, "b": 100, "c": 100}, []),
        ({"me": 300, "b": 50, "c": 50, "d": 290}, ["You have up to 75 %"]),
        ({"me": 100, "b": 800, "c": 100}, ["b has up to 80 %"]),
    ],
)
def test_a_member_with_most_of_the_weight_of_a_smallest_group_is_named(records, said):
    sentences = promises(secure(3, algorithm={"weighting": "samples"}), records, "me")
    found = [text.partition(" of the weight")[0] for text in sentences]
    assert found[4:-1] == said


@pytest.mark.parametrize(("members", "is_advised"), [(5, False), (6, True), (17, False)])
def test_an_owner_whose_update_repeats_is_warned_also_if_the_job_needs_all(members, is_advised):
    sentences = promises(secure(5), {}, "me", repeats_among=members)
    assert REPEATS in sentences
    assert (f"training.min_peers = {members}" in " ".join(sentences)) == is_advised


def test_a_script_without_noise_is_asked_for_its_batches_until_it_is_known_to_repeat():
    script = {"model": {"name": "script"}}
    noise = {"privacy": {"secure_aggregation": True, "mechanism": "records"}}
    assert BATCHES in promises(secure(5, **script), {}, "me")
    assert BATCHES not in promises(secure(5, **script), {}, "me", repeats_among=5)
    assert BATCHES not in promises(secure(5, **script, **noise), {}, "me")
