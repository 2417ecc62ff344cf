"""Asks the leader's owner before a config with a possible secret goes to the members.

`credentials` says which values are credentials, and which are only doubtful. The answer needs no
record of its own: after a no, the value does not leave, and after a yes, a run has it.
"""

from __future__ import annotations

import sys

from gossipd.client import Target, call
from gossipd.script.protocol import wrong_flag
from gossipd.script.runs.config_values import Config
from gossipd.script.runs.credentials import is_credential, is_doubtful
from gossipd.script.terminal import say
from gossipd.system.console import can_ask

KEEP_AT_HOME = (
    "To keep it at home, take it out of gossipd.config or [tool.flwr.app.config], and read it from"
    " an environment variable"
)
HAS_CREDENTIALS = (
    "the config seems to have a credential ({keys}), and every member of the network gets the"
    f" config. {KEEP_AT_HOME}"
)
HAS_DOUBTFUL = (
    "a value of the config might be a secret ({keys}). Every member of the network gets it, and"
    f" exports, reports and logs show it. {KEEP_AT_HOME}"
)
SENT_UNASKED = "it is sent now; replace it if the members must not have it"


def confirm_config(target: Target, config: Config) -> None:
    """Warn of credentials and of new doubtful values. On a terminal, also ask for consent, unless
    the members have these values already. Raises Refused or ControlError.
    """
    credentials = [key for key in config if is_credential(key, config[key])]
    doubtful = [key for key in config if is_doubtful(key, config[key])]
    if not (credentials or doubtful):
        return
    sent = _sent_configs(target)
    new_keys = {key for key in config if all(other.get(key) != config[key] for other in sent)}

    warnings = []
    if new_doubtful := [key for key in doubtful if key in new_keys]:
        warnings.append(HAS_DOUBTFUL.format(keys=", ".join(new_doubtful)))
    if credentials:
        warnings.append(HAS_CREDENTIALS.format(keys=", ".join(credentials)))
    for warning in warnings:
        say(warning)

    if can_ask() and new_keys.intersection(credentials + doubtful):
        say("send it to all members? [y/N]")
        if sys.stdin.readline().strip().lower() not in ("y", "yes"):
            raise wrong_flag("the run has not begun, and its config was not sent")
    elif warnings:
        say(SENT_UNASKED)


def _sent_configs(target: Target) -> list[Config]:
    """Return the configs of the job's runs. Only that of the current run has its credentials."""
    job = call(target, "job.show")["job"] or {}
    current = job.get("experiment", {}).get("config", {})
    return [current, *(run.get("config", {}) for run in call(target, "job.runs")["runs"])]
