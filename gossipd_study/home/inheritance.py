"""The settings that a new study takes from the daemon on whose home page it was begun.

It takes the site's limits and the machine's resources. It takes no data, addresses, sockets or
tickets, which would collide, and no permissions, which were given to another founder.
"""

from __future__ import annotations

import os
from operator import attrgetter
from pathlib import Path
from typing import Any

from daemon.config.loading import load_config
from daemon.config.remembered import LIMITS
from daemon.config.settings import Config
from learner.schema import toml_value
from overlay.identity.keys import write_secret

FILE = "inherited.toml"
HEADING = "# This study's settings, copied from another study when it was begun. You may edit them."
INHERITED = (
    *("node.notify", "node.notify_about", "node.log_level"),
    *("overlay.upload_limit", "overlay.download_limit", "overlay.relay", "overlay.map_port"),
    *("overlay.bbr", "overlay.profile", "learner.threads", "learner.device", "learner.nice"),
    *("bases.max_gb", "bases.folders", "bases.hub"),
    *("privacy.require", "privacy.epsilon", "privacy.delta", "privacy.secure_aggregation"),
)
# The page sets these for one study. They are the site's only if a file or a variable has them.
SET_BY_PAGE = ("overlay.outbound_only", "privacy.secure_aggregation")


def inherited_settings(config: Config) -> dict[str, Any]:
    """Return those that differ from their defaults, by dotted keys. Raises SchemaError."""
    file = Path(config.file)
    written = load_config(file if file.is_file() else None, flags={}, environ=os.environ)
    settings = {}
    for key in (*INHERITED, *LIMITS):
        value = attrgetter(key)(written if key in SET_BY_PAGE else config)
        if value != attrgetter(key)(Config()) and (key not in LIMITS or LIMITS[key](value)):
            settings[key] = value
    return settings


def write_settings(data_dir: Path, settings: dict[str, Any]) -> None:
    """Write the configuration file of a new data directory. Raises OSError."""
    lines = [f"{key} = {toml_value(value)}" for key, value in settings.items()]
    write_secret(data_dir / FILE, "\n".join([HEADING, *lines, ""]).encode())


def shared_environment() -> dict[str, str]:
    """Return this process's variables, without those that are meant for its own data directory."""
    return {
        name: value
        for name, value in os.environ.items()
        # Without this one, a study that is resumed here would ask the router for a port.
        if not name.startswith("GOSSIPD_") or name == "GOSSIPD_OVERLAY_MAP_PORT"
    }
