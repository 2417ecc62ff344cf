"""Each way to exchange computes the bits of the last release, so both train side by side.

The release runs on this machine too, because the bits depend on the processor.
"""

import pytest

from tests.releases.programs import COMMITS, TODAY, observe, unexplained


@pytest.mark.parametrize("where", ["laboratory", pytest.param("nodes", marks=pytest.mark.gate)])
@pytest.mark.parametrize("commit", COMMITS[-1:])
def test_models_messages_and_checkpoints_have_the_releases_hashes(commit, where):
    then, now = (observe("same_bits", program, where) for program in (commit, TODAY))
    assert len({hashes["models"] for hashes in then.values()}) == len(then) >= 7
    assert not unexplained("same bits", commit, then, now)


@pytest.mark.parametrize("commit", COMMITS[-1:])
def test_the_entries_of_scripts_have_the_releases_digests(commit):
    then, now = (observe("entries", program) for program in (commit, TODAY))
    assert sorted({len(digests) for digests in then.values()}) == [8, 32, 64]
    assert not unexplained("same bits", commit, then, now)
