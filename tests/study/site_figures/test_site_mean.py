import math

import numpy
import pytest

from gossipd_study.site_figures.site_mean import Estimate, SiteEstimate, weighted_mean


def wilson(right, records, z=1.96):
    share = right / records
    middle = (right + z**2 / 2) / (records + z**2)
    half = z * math.sqrt(records * share * (1 - share) + z**2 / 4) / (records + z**2)
    return Estimate(share, middle - half, middle + half)


def test_the_total_of_accuracies_is_that_of_all_records():
    assert weighted_mean(
        [SiteEstimate(wilson(9, 10), 10), SiteEstimate(wilson(45, 90), 90)]
    ).value == pytest.approx(0.54)


@pytest.mark.parametrize(("is_common", "half"), [(False, 0.05), (True, 0.1)])
def test_sites_with_the_same_records_do_not_make_the_total_surer(is_common, half):
    found = weighted_mean([SiteEstimate(Estimate(0.8, 0.7, 0.9), 50, is_common)] * 4)
    assert (found.low, found.high) == pytest.approx((0.8 - half, 0.8 + half))


@pytest.mark.parametrize(
    "sites", [[(40, 0.8), (35, 0.85), (17, 0.7)], [(12, 0.9), (400, 0.6)], [(20, 0.8)] * 4]
)
def test_the_interval_covers_the_true_total(sites):
    generator, trials = numpy.random.default_rng(1), 2000
    truth = sum(records * share for records, share in sites) / sum(records for records, _ in sites)
    covered = 0
    for _ in range(trials):
        found = weighted_mean(
            [SiteEstimate(wilson(generator.binomial(n, share), n), n) for n, share in sites]
        )
        covered += found.low <= truth <= found.high
    assert 0.92 <= covered / trials <= 0.98


@pytest.mark.parametrize("wrong", [math.nan, math.inf, 1e300])
def test_numbers_that_would_spoil_a_sum_are_refused(wrong):
    with pytest.raises(ValueError, match="finite"):
        Estimate(0.5, 0.4, wrong)
