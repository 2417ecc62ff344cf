"""Builds a ClientApp's node config from the option `--node-config`. Its values stay local."""

from __future__ import annotations

import re
import tomllib

from gossipd.parts import part
from gossipd.script.runs.config_values import Config, Value

PARTITION_ID = "partition-id"
# One KEY=VALUE pair. The value is in double quotes, in single quotes, or a word without spaces.
PAIR = re.compile(r"""\s*([^\s=]+)=("(?:[^"\\]|\\.)*"|'[^']*'|[^\s"']\S*)\s*""")


def partition_config() -> Config:
    """Describe this peer's part of the data with the keys of Flower's simulation."""
    index, count = part()
    return {PARTITION_ID: index, "num-partitions": count}


def parse_node_config(text: str) -> Config:
    """Parse KEY=VALUE pairs as `flower-supernode --node-config` does: 'path="a b" size=3'. Raises
    ValueError.

    A value without spaces needs no quotes. "{partition-id}" in a value is replaced by the index of
    this peer's part of the data.
    """
    config: Config = {}
    position = 0
    while position < len(text):
        if (pair := PAIR.match(text, position)) is None:
            raise ValueError(f"{text[position:]!r} is not KEY=VALUE; write: 'path=\"a b\" size=3'")
        config[pair[1]] = _value_of(pair[2])
        position = pair.end()
    return config


def _value_of(text: str) -> Value:
    try:
        value = tomllib.loads(f"value = {text}")["value"]
    except tomllib.TOMLDecodeError:
        # Use the text as it is. It may be a Windows path, whose backslashes are not escapes.
        value = text.strip('"')
    if isinstance(value, bool | int | float):
        return value
    value = value if isinstance(value, str) else text  # TOML has read a date or a list
    return value.replace(f"{{{PARTITION_ID}}}", str(part()[0]))
