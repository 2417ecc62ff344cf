"""Secret random numbers have the right distribution and are never the same twice."""

import torch

from gossipd import secret_noise
from gossipd.private import RandomBatches, Secret
from learner.privacy.randomness import Repeatable


def test_secret_numbers_are_uniform_and_normal():
    secret = Secret()
    uniform, normal = secret.uniform(200_000), secret.normal(200_001)
    assert uniform.dtype == normal.dtype == torch.float64
    assert 0 <= float(uniform.min()) < 1e-3 < 0.999 < float(uniform.max()) < 1
    assert abs(float(uniform.mean()) - 0.5) < 0.005
    # The moments of 200,000 normal numbers, within five standard errors.
    for power, moment, error in ((1, 0, 0.0023), (2, 1, 0.0032), (3, 0, 0.0087), (4, 3, 0.022)):
        assert abs(float((normal**power).mean()) - moment) < 5 * error
    neighbours = torch.corrcoef(torch.stack([normal[:-1], normal[1:]]))[0, 1]
    assert abs(float(neighbours)) < 5 * 0.0023


def test_no_two_sources_and_no_two_portions_are_equal(monkeypatch):
    monkeypatch.setattr(secret_noise, "PORTION", 64)
    first, second = Secret().normal(256), Secret().normal(256)
    assert len(torch.cat([first, second]).unique()) == 512


def test_a_long_stream_goes_on_with_another_key(monkeypatch):
    secret = Secret()
    secret._left = 80
    assert len(torch.cat([secret.uniform(10), secret.uniform(10)]).unique()) == 20
    assert secret._left > 80


def test_a_stream_does_not_end_early_whatever_was_drawn_for_it(monkeypatch):
    monkeypatch.setattr(secret_noise.os, "urandom", lambda count: b"\xff" * count)
    assert len(Secret().normal(1000).unique()) == 1000


def test_the_laboratory_repeats_its_numbers():
    def drawn():
        source = Repeatable(torch.Generator().manual_seed(5))
        return torch.cat([source.uniform(5), source.normal(5)])

    assert torch.equal(drawn(), drawn())


def test_a_scripts_batches_have_each_record_with_the_same_probability():
    sizes = [len(batch) for _ in range(200) for batch in RandomBatches(Secret(), range(100), 0.2)]
    assert len(sizes) == 1000
    assert abs(sum(sizes) / 1000 - 20) < 5 * 4 / 1000**0.5
