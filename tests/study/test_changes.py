"""How an approval words the difference between two versions of a study."""

from dataclasses import replace

from gossipd_study.changes import changes_in_words
from learner.job.settings import Job


def test_a_lower_threshold_does_not_read_as_a_rise_from_zero():
    before = Job()
    now = replace(before, statistics=replace(before.statistics, least_records=1))
    (sentence,) = changes_in_words(before, now)
    assert "as each site has set → 1" in sentence
    assert "reveal a patient" in sentence
