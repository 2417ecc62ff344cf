"""No site of a closed study can work out a planted patient without that owner's new consent."""

from dataclasses import asdict

import pytest

from gossipd.fixed_point import floats_of
from gossipd_study.statistics.analysis import statistics
from gossipd_study.statistics.computation import Group, run_together
from gossipd_study.statistics.rows import read_rows
from learner.job.columns import OwnTable
from tests.study.statistics.planted import LIMIT, SIZES, leaks_in, planted_among, world_of

SEEDS = range(108)


def watched(computation, numbers):
    """Run a site's computation, and collect the floats in each total less its own part."""
    total = None
    while True:
        try:
            terms = computation.send(total)
        except StopIteration as end:
            return end.value
        total = yield terms
        if len(total) % 3 == 0:
            rests = floats_of((total - terms).reshape(3, -1))
            numbers += [rest * size for rest in rests.tolist() for size in SIZES.values()]


def leaks_of(seed, folder, limit):
    world = world_of(seed)
    job = world.job
    sites = tuple(world.tables)
    numbers = {site: [] for site in sites}
    computations = []
    for index, site in enumerate(sites):
        rows = read_rows(job, str(world.write(site, folder)), OwnTable())
        computation = statistics(job, rows, Group(sites, index, limit))
        computations.append(watched(computation, numbers[site]))
    first, *others = run_together(computations)
    assert all(other == first for other in others)
    answer = asdict(first) | {"sites": sites, "masked": len(sites) > 2}
    leaks = set()
    for reader in world.readers:
        leaks |= leaks_in(answer, world, reader)
        leaks |= {f"{name} is in a total" for name in planted_among(numbers[reader])}
    return leaks


@pytest.mark.parametrize("seed", SEEDS)
def test_no_site_can_work_out_the_planted_patient(tmp_path, seed):
    assert not leaks_of(seed, tmp_path, LIMIT), world_of(seed).kind


def test_the_search_finds_the_patient_if_the_owners_have_no_limit(tmp_path):
    assert {"weight follows from Table 1", "weight is in a total"} <= leaks_of(0, tmp_path, 0)
    assert "weight follows from Table 1" in leaks_of(1, tmp_path, 0)
