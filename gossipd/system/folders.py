"""Names gossipd's default folders, and recognises folders on network drives.

Linux and macOS use the XDG folders. Windows uses `%LOCALAPPDATA%\\gossipd`, which is not copied to
other machines with a roaming profile: a peer's key and database must stay on one machine. If an XDG
variable is set, it is used on every system.
"""

from __future__ import annotations

import os
import re
import sys
from pathlib import Path

# The working directory at `import gossipd`, before a library such as Hydra changes it.
try:
    FIRST_FOLDER = os.getcwd()
except OSError:  # it was deleted
    FIRST_FOLDER = ""

# The default data directory, for help texts.
DATA_FOLDER_TEXT = (
    r"AppData\Local\gossipd\data" if sys.platform == "win32" else "$XDG_DATA_HOME/gossipd"
)

# The types of network file systems, as Linux and macOS name them. 9p and vboxsf are the shared
# folders of virtual machines.
NETWORK_FILE_SYSTEMS = re.compile(
    r"nfs4?|cifs|smb3|smbfs|afpfs|webdav|afs|ceph|lustre|gpfs|beegfs"
    r"|fuse\.(sshfs|glusterfs|ceph-fuse|rclone|s3fs|gcsfuse|gvfsd-fuse)|9p|vboxsf"
)


def data_folder() -> Path:
    """Return the default data directory."""
    try:
        return _folder("XDG_DATA_HOME", in_home=".local/share", on_windows="data")
    except RuntimeError:  # a user without a home must still reach a daemon by its socket or URL
        return Path("~/.local/share/gossipd")


def config_folder() -> Path:
    """Return the folder of the default configuration file."""
    return _folder("XDG_CONFIG_HOME", in_home=".config", on_windows="config")


def cache_folder() -> Path:
    """Return the folder for what can be fetched or computed again."""
    try:
        return _folder("XDG_CACHE_HOME", in_home=".cache", on_windows="cache")
    except RuntimeError:  # a container's user may have no home, and must still load models
        return Path("~/.cache/gossipd")


def is_on_network_drive(path: Path) -> bool:
    """Check whether a path is on a network file system. Raises OSError if that is unknown."""
    path = path.resolve()
    if sys.platform == "win32":
        from gossipd.system import windows_files

        return windows_files.is_network_drive(path.anchor)
    else:
        file_systems = _file_systems()
        for folder in (path, *path.parents):
            if folder in file_systems:
                return NETWORK_FILE_SYSTEMS.fullmatch(file_systems[folder]) is not None
        return False


def _file_systems() -> dict[Path, str]:
    """Return the type of the file system at each mount point."""
    if sys.platform == "linux":
        file_systems = {}
        for line in Path("/proc/self/mounts").read_bytes().splitlines():
            _, escaped, kind, *_ = line.split(b" ")
            # The kernel writes a space in a path as \040, and some other characters likewise.
            folder = re.sub(rb"\\([0-7]{3})", lambda match: bytes([int(match[1], 8)]), escaped)
            file_systems[Path(os.fsdecode(folder))] = os.fsdecode(kind)
        return file_systems
    else:
        import psutil

        return {Path(mount.mountpoint): mount.fstype for mount in psutil.disk_partitions(all=True)}


def _folder(variable: str, *, in_home: str, on_windows: str) -> Path:
    if base := os.environ.get(variable):
        return Path(base) / "gossipd"
    if sys.platform == "win32":
        local = os.environ.get("LOCALAPPDATA")  # first, as a script's Python may lack platformdirs
        if not local:
            import platformdirs

            local = platformdirs.user_data_dir(roaming=False)
        return Path(local) / "gossipd" / on_windows
    else:
        return Path.home() / in_home / "gossipd"
