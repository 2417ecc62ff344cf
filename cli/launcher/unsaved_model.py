"""Exports a final model that has no checkpoint, before `gossipd run` stops its daemon.

After a full disk, only the daemon's memory has that model. The launcher does not wait for the user,
because a batch job runs unattended. It tries the working directory, and then the temporary one.
"""

from __future__ import annotations

import contextlib
import shutil
import tempfile
from pathlib import Path

from daemon.job.life import State
from gossipd.client import MAX_TIMEOUT_S, ControlError
from gossipd.daemon import Daemon

EXPORTED = "the data directory has no checkpoint of the final model, so it was exported to {}"
LOST = (
    "the final model has no checkpoint and could not be exported ({}), so it ends with this daemon."
    " Use the file that your script has saved, or export the model at a partner. Free some space"
    " before the next start"
)


def export_unsaved_model(daemon: Daemon) -> str:
    """If the finished run's checkpoint has failed, export its model. Returns the message for the
    user, or '' if nothing was needed.
    """
    try:
        status = daemon.call("train.status")
    except ControlError:  # the user was already told that the daemon does not answer
        return ""
    if not (State(status["state"]).is_finished and status["checkpoint_error"]):
        return ""
    patient = Daemon(daemon.target._replace(timeout_s=MAX_TIMEOUT_S))  # the model may be large
    reason = ""
    for place in _places():
        try:
            return EXPORTED.format(_export(patient, place))
        except (ControlError, OSError) as error:
            reason = str(error)
    return LOST.format(reason)


def _places() -> list[Path]:
    places = [Path()]
    with contextlib.suppress(OSError):  # raised if no temporary folder has room
        places.append(Path(tempfile.gettempdir()))
    return places


def _export(daemon: Daemon, place: Path) -> Path:
    """Export into a new folder that only this user can read. Raises ControlError, OSError."""
    folder = Path(tempfile.mkdtemp(prefix="gossipd-model-", dir=place)).absolute()
    file = folder / "model.safetensors"
    try:
        daemon.call("model.export", path=str(file))
    except ControlError:
        shutil.rmtree(folder, ignore_errors=True)
        raise
    return file
