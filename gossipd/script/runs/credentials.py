"""Recognizes credentials in a script's config.

gossipd asks before it sends one, and shows it in no export, page or log. The config itself keeps
them, because they identify its run.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

HIDDEN = "(hidden)"
# Keys, in snake case, whose text is a credential whatever it looks like.
SECRET_KEY = re.compile(
    r"(password|passwd|passphrase|(api|access|secret|private)_?key)(_|\d*$)|(secret|pwd)$"
    r"|(^|_)((hf|hub|api|auth|access|bearer|refresh)_?token|(db|user)_(pass|pwd))(_|\d*$)"
)
# A key with such an ending only says where a credential is.
POINTING_ENDS = ("_file", "_path", "_dir", "_env", "_var", "_name")
# Keys that may be harmless, such as `pad_token` and `label_key`. Their text counts as a credential
# only if it looks random: at least 16 characters, with a letter after a digit in two places.
AMBIGUOUS_KEY = re.compile(r"(^|_)(token|key|secret|auth|credentials?|pass|pwd|pat)(_|$)")
RANDOM_TEXT = re.compile(r"^(?=\S{16})(\S*?\d[A-Za-z]){2}")
# Texts that are credentials under any key.
SECRET_TEXT = re.compile(
    r"""
    \b(hf|gh[pousr]|github_pat)_[A-Za-z0-9]{20}  # Hugging Face, GitHub
    | \b(sk|glpat|xox[abp])-(?=\S*([A-Z]|\d[a-z]))[\w-]{20}  # OpenAI and others, GitLab, Slack
    | \b(AKIA|ASIA)[A-Z0-9]{16}\b | \bAIza[\w-]{35}  # AWS, Google
    | \beyJ[\w-]+\.eyJ | \bBearer\ \S{16}  # HTTP
    | ://[^/\s:]*:[^/\s]+@  # a URL with a password
    | (?i:(^|[?&;\s])(password|pwd|(access_)?token|api_?key)|[?&]sig)=[^&;\s]
    """,
    re.VERBOSE,
)
PLACEHOLDERS = ("", "none", "null", "true", "false", "yes", "no")


def is_credential(key: str, value: object) -> bool:
    """Whether a value of a config is recognizably a password, a key or an access token."""
    if not isinstance(value, str) or value.lower() in PLACEHOLDERS:
        return False
    if SECRET_TEXT.search(value):
        return True
    snake_case = re.sub(r"(?<=[a-z])(?=[A-Z])|\W", "_", key).lower()
    if snake_case.endswith(POINTING_ENDS):
        return False
    if SECRET_KEY.search(snake_case):
        return True
    return bool(AMBIGUOUS_KEY.search(snake_case) and RANDOM_TEXT.search(value))


def without_credentials(table: Mapping[str, Any], *, is_config: bool = False) -> dict[str, Any]:
    """Return a copy of settings with HIDDEN for each credential in a config.

    `is_config` says that the whole table is a config. Otherwise only the values under a key
    "config" are, as in {"config": {"lr": 1}} or {"experiment.config.lr": 1}.
    """
    shown = {}
    for key, value in table.items():
        is_in_config = is_config or "config" in key.split(".")
        if isinstance(value, dict):
            value = without_credentials(value, is_config=is_in_config)
        elif is_in_config and is_credential(key, value):
            value = HIDDEN
        shown[key] = value
    return shown
