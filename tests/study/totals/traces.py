"""Search files for hashes of records, whatever the files are called and however they are packed."""

import contextlib
import io
import re
import tarfile
import tempfile
import zipfile
from pathlib import Path

import numpy as np

from daemon.storage.backup import back_up

BACKUP_NAME = "backup.tar"


def traces_of(data_dir):
    """Return the bytes of some hashes of rows in a directory, and of its digests of all records."""
    traces = set()
    for path in data_dir.rglob("*.npz"):
        with np.load(path) as arrays:
            for array in arrays.values():
                if array.dtype == np.uint64:
                    traces |= {number.tobytes() for number in (*array[:3], *array[-3:])}
            if "facts" in arrays:
                facts = str(arrays["facts"])
                traces |= set(re.findall(rb'"fingerprint": "(\w+)"', facts.encode()))
        if path.parent.name == "approved_records":
            traces.add(path.stem.rpartition("-")[2].encode())
    assert traces
    return traces


def traces_in_folder(folder, traces):
    """Return the names of the files that have any of the traces, also in unused parts."""
    files = [path for path in folder.rglob("*") if path.is_file()]
    return [path.name for path in files if _has_trace(path.name, path.read_bytes(), traces)]


def traces_in_backup(data_dir, traces):
    """As `traces_in_folder`, for a new backup."""
    with tempfile.TemporaryDirectory() as folder:
        back_up(data_dir, Path(folder, BACKUP_NAME))
        with tarfile.open(Path(folder, BACKUP_NAME)) as backup:
            files = {member.name: backup.extractfile(member).read() for member in backup}
    return [name for name, content in files.items() if _has_trace(name, content, traces)]


def _has_trace(name, content, traces):
    parts = [name.encode(), content]
    with contextlib.suppress(zipfile.BadZipFile), zipfile.ZipFile(io.BytesIO(content)) as archive:
        parts += [archive.read(member) for member in archive.namelist()]
    parts += [part.replace(b"\0", b"") for part in parts]  # numpy's texts are UTF-32
    return name.endswith(".cells") or any(trace in part for trace in traces for part in parts)
