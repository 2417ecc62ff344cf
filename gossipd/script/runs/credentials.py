"""Recognizes credentials in a script's config.

A value is one of three things:
- a *credential*, by its form or by a key that says so;
- *doubtful*, such as a hash under `cache_key`;
- harmless.

The first two leave a peer only with its owner's consent, and no export, report or log shows them.
The config itself keeps them, because they identify its run. Only the owner's own views show a
doubtful value: programs find their runs by such values, and owners approve them.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

HIDDEN = "(hidden)"
PLACEHOLDERS = ("", "none", "null", "true", "false", "yes", "no", "auto", "empty", "dummy")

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
    "|slack|aws|s3|azure|google|gcp|groq|smtp|ssh|auth|encryption|signing)"
)
TOKENIZER_ROLE = "(pad|bos|eos|unk|sep|cls|mask|start|stop|end|special|trigger|placeholder)"
# These keys name a credential if their text looks random.
ACCESS_KEY = re.compile(
    rf"(?!(\w+_)?{TOKENIZER_ROLE}_token)(\w+_)?(token|auth|credentials?)"
    rf"|(\w+_)?{SERVICE}_(key|pat|pass|header)|(key|token)_(for_)?{SERVICE}"
)
# These keys are often harmless, as `pad_token` and `label_key` are. A random text is doubtful.
AMBIGUOUS_KEY = re.compile(r"(^|_)(token|key|secret|auth|credentials?|pass|pwd|pat)(_|$)")
# These keys often name a credential, whose text need not look random. Any text is doubtful.
LOGIN_KEY = re.compile(
    r"(^|_)(pw|pin|passcode|login|cookies?|webhook)$|^(token|auth|credentials?)$"
)
# These keys say that a random text identifies something, as a commit's hash does.
IDENTIFYING_KEY = re.compile(
    r"(^|_)(rev|revision|commit|ref|version|sha|md5|hash|digest|checksum|fingerprint|etag|git"
    r"|id|uuid|run|checkpoint|ckpt|snapshot)\d*(_|$)"
)

# At least 16 characters, with a letter after a digit in two places.
RANDOM_TEXT = re.compile(r"^(?=\S{16})(\S*?\d[A-Za-z]){2}")
# A part of a name such as "Llama-3.2-1B-Instruct-4bit": a word, or a number with its unit.
NAME_PART = re.compile(r"[A-Za-z]+\d*|\d+[A-Za-z]{0,3}")
WORD = re.compile(r"[A-Z]?[a-z]{4,}")
UNBROKEN_TEXT = re.compile(r"[A-Za-z0-9]{20,}")
HEX_TEXT = re.compile(r"[0-9a-f]+|[0-9A-F]+")
SYLLABLE = re.compile(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])|\d+")
# Random letters and digits have 1.9 characters in a SYLLABLE, "EfficientNetV2B0ImageNet21k" 2.7.
MAX_RANDOM_SYLLABLE = 2.5
MIN_PIN = 1000  # a PIN has at least four digits
# A path, or a reference to an environment variable.
POINTING_TEXT = re.compile(r"(~|\.{1,2})?(/[\w.-]+){2,}/?|\$\{\w+\}")
# Texts that are credentials under any key.
SECRET_TEXT = re.compile(
    r"""
    \b(hf|gh[pousr]|github_pat|gsk)_[A-Za-z0-9]{20}  # Hugging Face, GitHub, Groq
    | \bsk-(?=[\w-]{32})(?=\S*\d)[\w-]*[A-Za-z0-9]{20}  # OpenAI and others
    | \b(glpat|xox[abp])-[\w-]{20}  # GitLab, Slack
    | \bhooks\.slack\.com/services/\w+/\w+/\w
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
    if isinstance(value, list):
        return any(is_credential(key, item) for item in value)
    if not isinstance(value, str) or value.lower() in PLACEHOLDERS:
        return False
    if SECRET_TEXT.search(value):
        return True
    name = _snake_case(key)
    if name.endswith(POINTING_ENDS):
        return False
    is_random = bool(RANDOM_TEXT.search(value))
    if is_random and not _is_name(value):
        return bool(ACCESS_KEY.fullmatch(name) or SECRET_KEY.search(name))
    if DESCRIBING_KEY.search(name):
        return False
    return bool(SECRET_KEY.search(name)) and (is_random or not POINTING_TEXT.fullmatch(value))


def is_doubtful(key: str, value: object) -> bool:
    """Whether a value of a config only might be a credential, which its owner has to say."""
    if isinstance(value, list):
        return any(is_doubtful(key, item) for item in value)
    name = _snake_case(key)
    names_secret = bool(SECRET_KEY.search(name) or LOGIN_KEY.search(name))
    if isinstance(value, int):
        return names_secret and value >= MIN_PIN and not DESCRIBING_KEY.search(name)
    if not isinstance(value, str) or value.lower() in PLACEHOLDERS or is_credential(key, value):
        return False
    if DOUBTFUL_TEXT.search(value):
        return True
    if name.endswith(POINTING_ENDS):
        return False
    if names_secret or (RANDOM_TEXT.search(value) and AMBIGUOUS_KEY.search(name)):
        return True
    return _has_generated_part(value) and not IDENTIFYING_KEY.search(name)


def may_be_credential(key: str, value: object) -> bool:
    """Whether a value of a config is a credential or doubtful."""
    return is_credential(key, value) or is_doubtful(key, value)


def _is_name(text: str) -> bool:
    """Whether a text has only words and numbers between its separators, as a model's name has."""
    parts = re.split(r"[-_./]", text)
    words = [part for part in parts if WORD.match(part)]
    return len(words) >= 2 and all(NAME_PART.fullmatch(part) for part in parts)


def _has_generated_part(text: str) -> bool:
    """Whether a text has a long part that a machine seems to have drawn, as most tokens do."""
    if POINTING_TEXT.fullmatch(text):
        return False
    # As in "org/model@5d0f…", "snapshots/5d0f…" and "sha256:5d0f…".
    hex_is_hash = bool(re.search(r"[/@]|^(sha\d*|md5):", text))
    for part in UNBROKEN_TEXT.findall(text):
        if HEX_TEXT.fullmatch(part):
            is_generated = not hex_is_hash and not part.isdigit()
        else:
            is_generated = len(part) / len(SYLLABLE.findall(part)) < MAX_RANDOM_SYLLABLE
        if is_generated:
            return True
    return False


def _snake_case(key: str) -> str:
    return re.sub(r"(?<=[a-z])(?=[A-Z])|\W", "_", key).lower()


def without_credentials(
    table: Mapping[str, Any], *, is_config: bool = False, for_owner: bool = False
) -> dict[str, Any]:
    """Return a copy of settings with HIDDEN for each value of a config that may be a credential.
    With `for_owner`, the doubtful ones stay.

    `is_config` says that the whole table is a config. Otherwise only the values under a key
    "config" are, as in {"config": {"lr": 1}} or {"experiment.config.lr": 1}.
    """
    is_hidden = is_credential if for_owner else may_be_credential
    shown = {}
    for key, value in table.items():
        is_in_config = is_config or "config" in key.split(".")
        key_in_config = key if is_config else key.partition("config.")[2]
        if isinstance(value, dict):
            value = without_credentials(value, is_config=is_in_config, for_owner=for_owner)
        elif is_in_config and is_hidden(key_in_config, value):
            value = HIDDEN
        shown[key] = value
    return shown
