"""Recognises and checks the names of data sources (`data.source`), in a job or in a peer's
configuration."""

from __future__ import annotations

import os
import re
from pathlib import Path

from learner.job.references import is_code_reference

OWN = "own"  # each peer's own data; a peer without any cannot train
BUILT_IN = ("digits", "two-moons", "mnist", "none")  # their records never change
SOURCES = (*BUILT_IN, OWN)
PATHS = ("folder", "npz", "csv")  # sources with a path, as in folder:/data/scans
TABLES = {
    *(".csv", ".tsv", ".txt", ".jsonl", ".ndjson", ".json", ".parquet"),
    *(".xlsx", ".xls", ".xlsb", ".xlsm", ".ods"),
    *(".sav", ".zsav", ".dta", ".sas7bdat", ".xpt"),
}
PACKED = {".zip", ".gz", ".bz2", ".xz", ".zst", ".lz4"}
# Endings of files that may lie beside Parquet parts: notes, and what gossipd or the system writes.
BESIDE_PARTS = (
    "readme",
    ".md",
    ".txt",
    ".log",
    ".py",
    ".toml",
    ".html",
    ".safetensors",
    "thumbs.db",
    "desktop.ini",
)
# What a job that downloads MNIST is called in `learner.allow`; no code reference looks like this.
DOWNLOAD = "mnist-download"


def source_of(text: str) -> str:
    """Complete a data source that was typed as a path alone, such as ward.csv or /data/scans."""
    kind = text.partition(":")[0]
    if text in SOURCES or kind in PATHS or is_code_reference(text) or not text:
        return text
    path = Path(file_and_part(text)[0]).expanduser()
    suffixes = [suffix.lower() for suffix in path.suffixes]
    if ".npz" in suffixes[-1:]:
        return f"npz:{text}"
    if path.is_dir():
        return f"csv:{text}" if parquet_parts(path) else f"folder:{text}"
    return f"csv:{text}" if TABLES & {*suffixes[-2:]} or PACKED & {*suffixes[-1:]} else text


def parquet_parts(folder: Path) -> list[Path]:
    """Return the files of a table that is stored as a folder, in order; [] for any other folder.

    Such a folder has only Parquet files, also in subfolders called COLUMN=VALUE. As in Spark, other
    names that begin with a dot or an underscore are bookkeeping."""
    parts = []
    for parent, subfolders, files in os.walk(folder, followlinks=True):
        subfolders[:] = [name for name in subfolders if not _is_bookkeeping(name)]
        if not all("=" in name and os.access(Path(parent, name), os.R_OK) for name in subfolders):
            return []
        for name in files:
            if _is_bookkeeping(name):
                continue
            if name.lower().endswith((".parquet", ".parq", ".pq")):
                parts.append(Path(parent, name))
            elif not name.lower().endswith(BESIDE_PARTS):
                return []
    return sorted(parts, key=lambda path: path.parts)  # Windows' paths ignore the case


def _is_bookkeeping(name: str) -> bool:
    return name.startswith(".") or (name.startswith("_") and "=" not in name)


def file_and_part(path: str) -> tuple[str, str]:
    """The file and the sheet of ward.xlsx#March. The name of a file may have a # too."""
    pieces = path.split("#")
    for count in range(len(pieces), 1, -1):
        if os.path.exists(os.path.expanduser(name := "#".join(pieces[:count]))):
            return name, "#".join(pieces[count:])
    return pieces[0], "#".join(pieces[1:])


def check_source(source: str) -> str:
    """Why `source` is not a data source, or '' if it is one."""
    kind, colon, path = source.partition(":")
    if source in SOURCES or is_code_reference(source):
        return ""
    if kind in PATHS and colon:
        return "" if path else f"{kind}: needs a path, as in {kind}:/data/scans"
    return f"{source!r} is no data source"


def path_of(text: str) -> str:
    """The file or folder that a source, or what people type for one, names; '' if none."""
    kind, colon, path = text.partition(":")
    if text in SOURCES or is_code_reference(text):
        return ""
    return file_and_part(path if colon and kind in PATHS else text)[0]


def missing_path(text: str) -> str:
    """Return an error text if the file or folder of a source does not exist, else ''."""
    name = path_of(text)
    if not name or Path(name).expanduser().exists():
        return ""
    if re.match(r"[A-Za-z]:[\b\t\n\f\r]", name):  # TOML has read the \t of "C:\temp" as a tab
        return f"there is no such file or folder: {name!r}; in TOML, put it in single quotes"
    return f"there is no such file or folder: {name}"


def is_public(source: str) -> bool:
    """Return whether the source's samples are public, and so no owner's private data."""
    return source in SOURCES and source != OWN


def is_local(source: str) -> bool:
    """Whether a source runs code or reads paths of the peer's machine."""
    return is_code_reference(source) or source.partition(":")[0] in PATHS


def upload_with(path: str | Path) -> Path | None:
    """The folder of the upload (a copy that the page has made) in which an absolute path lies."""
    match = re.match(r".*?[/\\]uploads[/\\][0-9a-f]{32}(?=[/\\]|$)", str(path), re.DOTALL)
    return Path(match[0]) if match else None
