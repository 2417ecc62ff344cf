"""The leader's owner is asked before a possible secret first leaves."""

import io

import pytest

from gossipd.script.protocol import Refused
from gossipd.script.runs import config_consent

DOUBTFUL = {"model_key": "Llama-3.2-1B-Instruct-4bit"}
CREDENTIAL = {"hf_token": "swordfish"}


@pytest.fixture
def confirm(monkeypatch):
    """confirm(config, reply) gives what was said. Without a reply, there is no terminal."""

    def run(config, reply=None, *, current=None, earlier=None):
        answers = {
            "job.show": {"job": {"experiment": {"config": current or {}}}},
            "job.runs": {"runs": [{"config": earlier or {}}, {}]},
        }
        said = []
        monkeypatch.setattr(config_consent, "call", lambda target, method: answers[method])
        monkeypatch.setattr(config_consent, "say", said.append)
        monkeypatch.setattr(config_consent, "can_ask", lambda: reply is not None)
        monkeypatch.setattr("sys.stdin", io.StringIO(reply))
        config_consent.confirm_config(None, config)
        return "\n".join(said)

    return run


@pytest.mark.parametrize("config", [DOUBTFUL, CREDENTIAL])
def test_a_new_value_leaves_only_after_a_yes(confirm, config):
    ((key, value),) = config.items()
    with pytest.raises(Refused, match="not sent"):
        confirm(config, "\n", current={key: "another"})
    said = confirm(config, "y\n")
    assert key in said
    assert value not in said
    assert said.endswith("[y/N]")


def test_the_answer_holds_for_later_runs(confirm):
    assert confirm(DOUBTFUL | {"lr": 0.1}, "\n", earlier=DOUBTFUL) == ""


def test_a_credential_that_the_members_have_is_only_warned_of(confirm):
    said = confirm(CREDENTIAL, "\n", current=CREDENTIAL)
    assert "a credential (hf_token)" in said
    assert "[y/N]" not in said


def test_without_a_terminal_the_owner_reads_that_a_doubtful_value_will_show(confirm):
    said = confirm(DOUBTFUL)
    assert "exports, reports and logs show it" in said
    assert said.endswith(config_consent.SENT_UNASKED)
