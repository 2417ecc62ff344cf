"""Lists how a job differs from the one that the owner approved before, for the next approval.

Settings are named by dotted keys, such as "training.rounds".
"""

from __future__ import annotations

from typing import Any

from gossipd.script.runs.credentials import without_credentials
from learner.job.settings import Job
from learner.schema import as_table, flat, toml_value

CODE_KEYS = ("model.code", "model.attached")  # not shown as settings: owners read the code
NOT_SHOWN = ("experiment.number", "experiment.parent_sha256")
MAX_SHOWN = 60  # a list of changes shows at most this many characters of a value
# The prefix of the settings that identify the files of the pretrained model.
BASE_KEY_PREFIX = "model.pinned."


def changes_between(approved: Job, job: Job) -> dict[str, str]:
    """Return each difference in words, by the key of its setting."""
    changes = {}
    if approved.model.pinned != job.model.pinned:
        changes["model.pinned"] = "the base (the pretrained model)"
    before = flat(as_table(approved))
    now = flat(as_table(job))
    shown_before = without_credentials(before, for_owner=True)
    shown_now = without_credentials(now, for_owner=True)
    for key in sorted(before.keys() | now.keys()):
        if key.startswith(BASE_KEY_PREFIX) or key in NOT_SHOWN:
            continue
        if before.get(key) == now.get(key):
            continue
        if key in CODE_KEYS:
            changes[key] = "the code of the model"
        elif key == "experiment.script":
            changes[key] = "the offered script"
        elif key == "study.sites":
            changes[key] = _changed_sites(approved.study.sites, job.study.sites)
        else:
            old = _format_setting(shown_before.get(key))
            changes[key] = f"{key}: {old} → {_format_setting(shown_now.get(key))}"
    return changes


def _format_setting(value: Any) -> str:
    text = "nothing" if value is None else toml_value(value)
    return text if len(text) <= MAX_SHOWN else f"{text[:MAX_SHOWN]}…"


def _changed_sites(before: tuple[str, ...], now: tuple[str, ...]) -> str:
    """Name every new and every dropped site. A list shortened to MAX_SHOWN could hide a change."""
    changes = [f"{site} is new" for site in now if site not in before]
    changes += [f"{site} is dropped" for site in before if site not in now]
    return f"study.sites: {', '.join(changes) or 'another order'}"
