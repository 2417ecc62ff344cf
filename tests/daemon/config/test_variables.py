"""Variables that begin with GOSSIPD_ and are no settings."""

import pytest

from daemon.config.loading import load_config
from learner.schema import SchemaError


def of_service(name, address="10.0.0.11"):
    """What Kubernetes sets for a Service with two named ports."""
    found = {"SERVICE_HOST": address, "SERVICE_PORT": "7400", "PORT": f"tcp://{address}:7400"}
    for port, named, protocol in ((7400, "PEERS", "tcp"), (53, "CONTROL_API", "udp")):
        one = f"PORT_{port}_{protocol.upper()}"
        found |= {
            f"SERVICE_PORT_{named}": str(port),
            one: f"{protocol}://{address}:{port}",
            f"{one}_PROTO": protocol,
            f"{one}_PORT": str(port),
            f"{one}_ADDR": address,
        }
    return {f"{name.upper().replace('-', '_')}_{key}": value for key, value in found.items()}


@pytest.fixture
def load(tmp_path):
    (tmp_path / "gossipd.toml").touch()
    return lambda environ: load_config(tmp_path / "gossipd.toml", flags={}, environ=environ)


@pytest.mark.parametrize(
    "name", ["gossipd", "gossipd-0", "gossipd-control", "gossipd-service", "gossipd-overlay-map"]
)
def test_a_kubernetes_service_changes_no_setting(load, name):
    assert load(of_service(name)) == load(of_service(name, "[fd00::1]")) == load({})


def test_a_setting_counts_beside_a_service(load):
    assert not load(of_service("gossipd") | {"GOSSIPD_OVERLAY_MAP_PORT": "no"}).overlay.map_port


@pytest.mark.parametrize(
    "name", ["GOSSIPD_PORT", "GOSSIPD_OVERLAY_PORT", "GOSSIPD_OVERLAY_MAPPORT", "GOSSIPD_HOST"]
)
def test_a_mistyped_variable_is_reported_beside_a_service(load, name):
    with pytest.raises(SchemaError) as caught:
        load(of_service("gossipd") | {name: "7400"})
    (problem,) = caught.value.problems
    assert f"{name}: unknown variable" in str(problem)


def test_the_job_that_gossipctl_asks_about_does_not_prevent_a_start(load):
    assert load({"GOSSIPD_JOB": "second"}) == load({})


@pytest.mark.parametrize("text", ["[" * 5000, "1" * 5000], ids=["nested", "digits"])
def test_an_enormous_value_is_refused_like_any_wrong_one(load, text):
    with pytest.raises(SchemaError, match=r"learner\.threads"):
        load({"GOSSIPD_LEARNER_THREADS": text})
