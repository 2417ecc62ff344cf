"""Stores which data file the owner has chosen on the page for an added job, and how it is read.

The choice for the first job is stored with the settings of the last start (`remembered`).
"""

from __future__ import annotations

import logging
from pathlib import Path

import msgspec

from daemon.config.settings import DataSettings
from gossipd.system.private import make_private_folder
from overlay.identity.keys import write_secret

log = logging.getLogger("gossipd")

FILE = "data.json"


def write_chosen_data(job_dir: Path, data: DataSettings) -> None:
    """Store the settings in a job's folder. Raises OSError."""
    make_private_folder(job_dir)
    write_secret(job_dir / FILE, msgspec.json.encode(data))


def read_chosen_data(job_dir: Path) -> DataSettings | None:
    """Return the stored settings, or None if the page has chosen no data for this job.

    If the stored file is damaged, the result has no data source. A data file must not be used
    without its matching, because it would be misread.
    """
    try:
        return msgspec.json.decode((job_dir / FILE).read_bytes(), type=DataSettings)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.DecodeError) as error:
        log.warning("%s cannot be read (%s); choose the data again", job_dir / FILE, error)
        return DataSettings()
