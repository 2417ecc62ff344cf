"""Recognizes credentials in a script's config.

A value is one of three things:
- a *credential*, by its form or by a key that says so. gossipd asks before it sends one, and shows
  it in no export, page or log. The config itself keeps it, because it identifies its run;
- *doubtful*, such as a hash under `cache_key`. gossipd asks before it first sends one. So one that
  was sent counts as harmless, and is never hidden: programs find their runs by such values;
- harmless.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

HIDDEN = "(hidden)"
PLACEHOLDERS = ("", "none", "null", "true", "false", "yes", "no", "auto")

# The patterns for keys are for snake case. These keys name a credential, whatever it looks like.
SECRET_KEY = re.compile(
    r"(password|passwd|passphrase|(api|access|secret|private)_?key)(_|\d*$)|(secret|pwd)$"
    r"|(^|_)((hf|hub|api|auth|access|bearer|refresh)_?token|(db|user)_(pass|pwd))(_|\d*$)"
)
# A key with such an ending only says where a credential is.
POINTING_ENDS = ("_file", "_path", "_dir", "_env", "_var", "_name")
# These keys seem to speak of a credential without having one, as `password_column` does.
DESCRIBING_KEY = re.compile(
    r"^(use|has|is|no|with|min|max|num)_"
    r"|_(col|column|field|header|type|kind|mode|format|policy|len|length|size|model|dataset)s?$"
)
SERVICE = (
    "(hf|hub|huggingface|wandb|comet|neptune|mlflow|kaggle|openai|anthropic|gemini|github|gitlab"
    "|slack|aws|s3|azure|google|gcp)"
)
TOKENIZER_ROLE = "(pad|bos|eos|unk|sep|cls|mask|start|stop|end|special|trigger|placeholder)"
# These keys name a credential if their text looks random.
ACCESS_KEY = re.compile(
    rf"(?!(\w+_)?{TOKENIZER_ROLE}_token)(\w+_)?(token|auth|credentials?)"
    rf"|(\w+_)?{SERVICE}_(key|pat)|(key|token)_(for_)?{SERVICE}"
)
# These keys are often harmless, as `pad_token` and `label_key` are. A random text is doubtful.
AMBIGUOUS_KEY = re.compile(r"(^|_)(token|key|secret|auth|credentials?|pass|pwd|pat)(_|$)")

# At least 16 characters, with a letter after a digit in two places.
RANDOM_TEXT = re.compile(r"^(?=\S{16})(\S*?\d[A-Za-z]){2}")
# A path, or a reference to an environment variable.
POINTING_TEXT = re.compile(r"(~|\.{1,2})?(/[\w.-]+){2,}/?|\$\{\w+\}")
# Texts that are credentials under any key.
SECRET_TEXT = re.compile(
    r"""
    \b(hf|gh[pousr]|github_pat)_[A-Za-z0-9]{20}  # Hugging Face, GitHub
    | \bsk-(?=[\w-]{32})(?=\S*\d)[\w-]*[A-Za-z0-9]{20}  # OpenAI and others
    | \b(glpat|xox[abp])-[\w-]{20}  # GitLab, Slack
    | \b(AKIA|ASIA)[A-Z0-9]{16}\b | \bAIza[\w-]{35}  # AWS, Google
    | \beyJ[\w-]+\.eyJ | \bBearer\ \S{16}  # HTTP
    | ://[^/\s:]*:[^/\s]+@  # a URL with a password
    | (?i:(^|[?&;\s])(password|pwd|access_token|api_?key)|[?&](token|sig))=[^&;\s]
    """,
    re.VERBOSE,
)
# Texts that are doubtful under any key: "sk-SK-…" is also a language, and "token=cls" an option.
DOUBTFUL_TEXT = re.compile(r"\bsk-(?=\S*([A-Z]|\d[a-z]))[\w-]{20}|(?i:(^|[;\s])token)=[^&;\s]")


def is_credential(key: str, value: object) -> bool:
    """Whether a value of a config is recognizably a password, a key or an access token."""
    if not isinstance(value, str) or value.lower() in PLACEHOLDERS:
        return False
    if SECRET_TEXT.search(value):
        return True
    name = _snake_case(key)
    if name.endswith(POINTING_ENDS) or DESCRIBING_KEY.search(name):
        return False
    if RANDOM_TEXT.search(value):
        return bool(SECRET_KEY.search(name) or ACCESS_KEY.fullmatch(name))
    return bool(SECRET_KEY.search(name)) and not POINTING_TEXT.fullmatch(value)


def is_doubtful(key: str, value: object) -> bool:
    """Whether a value of a config only might be a credential, which its owner has to say."""
    if not isinstance(value, str) or value.lower() in PLACEHOLDERS or is_credential(key, value):
        return False
    if DOUBTFUL_TEXT.search(value):
        return True
    name = _snake_case(key)
    if name.endswith(POINTING_ENDS):
        return False
    is_random = RANDOM_TEXT.search(value)
    return bool(SECRET_KEY.search(name) or (is_random and AMBIGUOUS_KEY.search(name)))


def _snake_case(key: str) -> str:
    return re.sub(r"(?<=[a-z])(?=[A-Z])|\W", "_", key).lower()


def without_credentials(table: Mapping[str, Any], *, is_config: bool = False) -> dict[str, Any]:
    """Return a copy of settings with HIDDEN for each credential in a config.

    `is_config` says that the whole table is a config. Otherwise only the values under a key
    "config" are, as in {"config": {"lr": 1}} or {"experiment.config.lr": 1}.
    """
    shown = {}
    for key, value in table.items():
        is_in_config = is_config or "config" in key.split(".")
        key_in_config = key if is_config else key.partition("config.")[2]
        if isinstance(value, dict):
            value = without_credentials(value, is_config=is_in_config)
        elif is_in_config and is_credential(key_in_config, value):
            value = HIDDEN
        shown[key] = value
    return shown
