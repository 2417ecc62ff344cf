"""The leader's owner is asked before a possible secret first leaves."""

import io

import pytest

from gossipd.script.protocol import Refused
from gossipd.script.runs import config_consent

KEYS = ["model_key", "hf_token"]


@pytest.fixture
def confirm(monkeypatch):
    """confirm(keys, reply) gives what was said. Without a reply, there is no terminal.
    `confirm.allowed` has the keys that the daemon was told to allow."""

    def run(keys, reply=None):
        said = []
        monkeypatch.setattr(config_consent, "say", said.append)
        monkeypatch.setattr(config_consent, "can_ask", lambda: reply is not None)
        monkeypatch.setattr("sys.stdin", io.StringIO(reply))
        config_consent.confirm_keys(None, keys)
        return "\n".join(said)

    run.allowed = []
    monkeypatch.delenv(config_consent.ALLOWED, raising=False)
    monkeypatch.setattr(
        config_consent, "call", lambda target, method, params: run.allowed.extend(params["keys"])
    )
    return run


def test_a_key_is_allowed_only_by_a_yes(confirm):
    with pytest.raises(Refused, match="not sent"):
        confirm(KEYS, "\n")
    assert confirm.allowed == []
    assert confirm(KEYS, "y\n").endswith("model_key, hf_token, to all members? [y/N]")
    assert confirm.allowed == KEYS


def test_without_a_terminal_the_variable_must_name_every_key(confirm, monkeypatch):
    monkeypatch.setenv(config_consent.ALLOWED, "model_key")
    with pytest.raises(Refused, match="GOSSIPD_SHARE_KEYS=model_key,hf_token, and start again"):
        confirm(KEYS)
    assert confirm.allowed == []
    monkeypatch.setenv(config_consent.ALLOWED, "model_key, hf_token")
    assert (confirm(KEYS), confirm.allowed) == ("", KEYS)


def test_a_config_without_such_keys_asks_nothing(confirm):
    assert (confirm([], "\n"), confirm.allowed) == ("", [])
