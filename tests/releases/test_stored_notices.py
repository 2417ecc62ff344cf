"""The notices that a release has stored open whole."""

import pytest

from tests.releases.programs import RELEASES, TODAY, observe

pytestmark = pytest.mark.gate


@pytest.mark.parametrize(
    "commit", [release.commit for release in RELEASES if release.protocol >= 19]
)
def test_the_notices_of_all_jobs_are_the_same_and_nothing_becomes_approved(tmp_path, commit):
    then = observe("notices", commit, tmp_path, commit)
    assert [len(of_job) for of_job in then["notices"]] == [4, 4]
    assert then["approved"] == ""
    assert observe("notices", TODAY, tmp_path, commit) == then
