"""Read the *node config* of a ClientApp: the values that differ between owners and stay local."""

from __future__ import annotations

import re
import tomllib

from gossipd.parts import part
from gossipd.script.config_values import Config, Value

PARTITION_ID = "partition-id"
PAIR = re.compile(r"""\s*([^\s=]+)=("(?:[^"\\]|\\.)*"|'[^']*'|[^\s"']\S*)\s*""")


def partition_config() -> Config:
    """Return this owner's part of the data, under the keys of Flower's simulation."""
    index, count = part()
    return {PARTITION_ID: index, "num-partitions": count}


def parse_node_config(text: str) -> Config:
    """Read pairs as `flower-supernode --node-config` does: 'path="a b" size=3'. A text without
    spaces needs no quotes, and "{partition-id}" in it stands for that number. Raises ValueError."""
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
        value = text.strip('"')  # also a Windows path, whose backslashes are no escapes
    if isinstance(value, bool | int | float):
        return value
    value = value if isinstance(value, str) else text  # TOML has read a date or a list
    return value.replace(f"{{{PARTITION_ID}}}", str(part()[0]))
