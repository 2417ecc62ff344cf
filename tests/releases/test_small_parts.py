"""One of two sites checks its part, although the other runs a release that cannot."""

import json
import random

import pytest

from cli.local.daemons import wait_until
from tests.releases.programs import TODAY
from tests.releases.test_studies import LIMIT_S, Sites
from tests.study.statistics.planted import World, patients

WITHOUT_CHECKS = "eed4b687"


@pytest.fixture
def sites(tmp_path_factory):
    sites = Sites(tmp_path_factory.mktemp("p"))
    yield sites
    sites.stop()


def begin(sites, deaths):
    draw = random.Random(0)
    tables = {"North": patients(draw, 120, 40), "South": patients(draw, 80, deaths)}
    world = World("", "logistic", tables)
    job = json.loads(world.job.to_json())
    del job["study"]["closed"]
    north = sites.start("North", WITHOUT_CHECKS, "--data", str(world.write("North", sites.folder)))
    north.call("job.submit", job=job)
    ticket = north.call("network.invite", site="South")["ticket"]
    table = str(world.write("South", sites.folder))
    south = sites.start("South", TODAY, "--data", table, "--join", ticket)
    south.approve()
    return north, south


def test_large_parts_give_both_sites_the_same_statistics(sites):
    begin(sites, deaths=40)
    north, south = sites.answers().values()
    assert north["regression"]
    for old, new in zip(north["regression"], south["regression"], strict=True):
        assert old.items() <= new.items()  # a result may gain keys
    assert north["table_one"]["records"] == south["table_one"]["records"] == [200, 120, 80]


def test_a_single_death_is_not_sent_and_its_site_says_what_to_do(sites):
    north, south = begin(sites, deaths=1)
    wait_until(lambda: north.call("job.results")["state"] == "failed", LIMIT_S, "the refusal")
    assert "upgrade both sites" in south.call("job.results")["reason"]
    assert north.call("job.results")["records"] is None
