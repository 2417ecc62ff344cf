"""What `benchmarks.secure_sums` decides from its figures."""

import pytest

from benchmarks import secure_sums
from learner.job.settings import Job


def test_each_size_of_words_is_held_against_the_unmasked_run_of_the_same_seed():
    def accuracy(job):
        cost = {"fp32": 0.001, "bf16": 0.003}[job.gossip.wire] * job.privacy.secure_aggregation
        return 0.5 + job.seed / 10 - cost

    _, wide, narrow = secure_sums.beside_unmasked(Job(), accuracy, 3)
    assert wide == ("32 bits 69.90 %, difference -0.10 ± 0.00, of a seed at most 0.10", True)
    assert narrow == ("16 bits 69.70 %, difference -0.30 ± 0.00, of a seed at most 0.30", False)


@pytest.mark.parametrize(("wire", "models"), [("fp32", 1.5), ("bf16", 0.75)])
def test_bytes_are_given_in_fp32_models(wire, models):
    assert models < secure_sums.in_the_laboratory(4, wire, 2_000_000) < models + 0.01


@pytest.mark.parametrize("words", ["heart", "cnn --data /", "byte", "bytes --seeds 1"])
def test_wrong_arguments_are_refused_before_anything_runs(words):
    with pytest.raises(SystemExit, match="2"):
        secure_sums.main(words.split())
