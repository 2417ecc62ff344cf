"""Where the daemon puts a large download, and what it says meanwhile."""

import pytest

from daemon.job.received_memory import allocate_received
from gossipd.quantities import progress_in_words
from gossipd.system.scratch import MIN_FILE_BYTES, Scratch
from learner.protocol.shared_memory import Pools, segment_of


@pytest.mark.parametrize(
    ("stream", "size_bytes", "is_reused"),
    [
        ("model", MIN_FILE_BYTES, False),
        ("state 8/1f", MIN_FILE_BYTES, False),
        ("candidate 1f", MIN_FILE_BYTES, False),
        ("model", MIN_FILE_BYTES - 1, True),
        ("round", MIN_FILE_BYTES, True),
        ("result 1f 0", MIN_FILE_BYTES, True),
    ],
)
def test_only_a_large_download_is_a_passing_copy(tmp_path, stream, size_bytes, is_reused):
    memory = allocate_received(Pools(), Scratch(tmp_path), size_bytes, "1-1f", stream)
    assert (len(memory), segment_of(memory).is_lent) == (size_bytes, is_reused)


def test_a_large_download_shows_each_tenth():
    size_bytes = 4 * 10**9
    texts = {progress_in_words(done, size_bytes) for done in range(0, size_bytes + 1, 10**7)}
    assert texts == {f": {percent} % of 4.0 GB" for percent in range(0, 101, 10)}
    assert progress_in_words(5, 10**6) == ""
