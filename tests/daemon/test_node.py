"""A running daemon as a whole: what SIGHUP changes, and that it stays changed."""

import dataclasses
import logging
from types import SimpleNamespace

import pytest

from daemon import main as composition
from daemon.application import find_application
from daemon.config.loading import RELOADED
from daemon.config.settings import Config
from daemon.events import EventLog
from daemon.identity.credentials import Credentials
from daemon.listening import listen_address
from daemon.node import Node
from daemon.storage.store import Store
from learner.schema import SchemaError


@pytest.fixture(autouse=True)
def _log_level():
    before = logging.getLogger().level
    yield
    logging.getLogger().setLevel(before)


def changed(config, **parts):
    """The configuration with other values: part={key: value}."""
    made = {
        part: dataclasses.replace(getattr(config, part), **keys) for part, keys in parts.items()
    }
    return dataclasses.replace(config, **made)


@pytest.fixture
def config(tmp_path):
    return changed(Config(), node={"data_dir": str(tmp_path)})


@pytest.fixture
def node(config, tmp_path):
    """A node that read `config`, and reads node.next when it is told to."""
    store, limits = Store(tmp_path / "state.db"), []
    made = Node(
        SimpleNamespace(
            links={},
            members=None,
            signer=None,
            limits=limits,
            limit_relaying=lambda connections: None,
            limit_bandwidth=lambda *rates: limits.append(rates),
        ),
        config=config,
        store=store,
        credentials=Credentials(tmp_path),
        events=EventLog(),
        application=find_application(config),
        keeper=None,
        transport=None,
        signer=None,
        control_binds=[],
        read_config=lambda: made.next(),
        start_learner=lambda config: None,
    )
    yield made
    store.close()


def test_what_can_change_while_running_does_and_the_rest_is_said(node, config):
    node.next = lambda: changed(
        config,
        node={"log_level": "debug", "name": "another"},
        learner={"allow": ("m:f",), "nice": 7},
        overlay={"upload_limit": 8.0},
    )
    node.reload()
    assert node.config == changed(
        config,
        node={"log_level": "debug"},
        learner={"allow": ("m:f",)},
        overlay={"upload_limit": 8.0},
    )
    assert node.overlay.limits == [(0, 0), (1e6, 0)]
    assert logging.getLogger().level == logging.DEBUG
    (event,) = node.events.since(0)
    assert (event.kind, event.data) == (
        "config.reloaded", {"needs_restart": ["node.name", "learner.nice"]},
    )  # fmt: skip


def test_a_mistake_changes_nothing(node, config):
    def mistaken():
        raise SchemaError("unknown key")

    node.next = mistaken
    node.reload()
    assert node.config == config
    assert [event.kind for event in node.events.since(0)] == ["config.rejected"]


def test_reloaded_keys_exist(config):
    for dotted in RELOADED:
        part, key = dotted.split(".")
        assert hasattr(getattr(config, part), key)


async def test_a_daemon_that_starts_over_keeps_what_was_reloaded(config, monkeypatch):
    configs = []

    async def until_it_leaves(node, control):
        configs.append(node.config)
        node.reload()
        node.wants_restart = len(configs) < 2

    monkeypatch.setattr(composition, "_until_it_leaves", until_it_leaves)
    config = changed(
        config,
        overlay={"insecure": True, "listen": "127.0.0.1:0"},
        learner={"enabled": False},
    )
    new = changed(config, learner={"allow": ("m:f",)})
    await composition.run_node(config, None, lambda node: None, lambda: new)
    assert configs == [config, new]


@pytest.mark.parametrize(
    ("seen_before", "settings", "expected"),
    [
        ({}, {}, "127.0.0.1"),
        ({}, {"join": ("wss://127.0.0.1:7400",)}, "127.0.0.1"),
        ({}, {"join": ("wss://192.0.2.7:7400",)}, "*"),
        ({"host": "*"}, {}, "*"),
        ({"host": "192.0.2.8"}, {}, "*"),
        ({"host": "*"}, {"insecure": True}, "127.0.0.1"),
        ({"host": "*"}, {"listen": "10.0.0.7:0"}, "10.0.0.7"),
    ],
)
def test_a_peer_that_joins_other_machines_listens_on_all_interfaces(
    config, tmp_path, seen_before, settings, expected
):
    store = Store(tmp_path / "state.db")
    store.put(seen_before)
    address = listen_address(changed(config, overlay=settings), store)
    assert address.rpartition(":")[0] == expected
    store.close()
