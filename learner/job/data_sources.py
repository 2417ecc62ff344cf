"""Recognises and checks the names of data sources (`data.source`) of a job or a peer.

A source is one of:
- a built-in data set, such as `mnist`;
- `own`, which tells each peer to use the source in its own configuration;
- a kind and a path, such as `csv:/data/ward.csv`; `csv` stands for every format of table;
- a code reference, `package.module:factory`.
"""

from __future__ import annotations

import os
import re
from pathlib import Path

from learner.job.references import is_code_reference

OWN = "own"
# torchvision's data sets, each with the folder of its files below the setting `data.dir`.
TORCHVISION = {
    "mnist": "MNIST/raw",
    "fashion-mnist": "FashionMNIST/raw",
    "cifar10": "cifar-10-batches-py",
}
# Up to 0.6.0, these names were no data sets. So a folder with such a name still takes precedence.
MAY_BE_FOLDERS = ("fashion-mnist", "cifar10")
BUILT_IN = ("digits", "two-moons", *TORCHVISION, "none")  # their records never change
SOURCES = (*BUILT_IN, OWN)  # the sources that are just a name, without a path
# The kinds of source that are followed by a path, as in folder:/data/scans.
PATHS = ("folder", "npz", "csv")
# File extensions of tables: text formats and Parquet, spreadsheets, and the formats of statistics
# programs (SPSS, Stata, SAS).
TABLES = {
    *(".csv", ".tsv", ".txt", ".jsonl", ".ndjson", ".json", ".parquet"),
    *(".xlsx", ".xls", ".xlsb", ".xlsm", ".ods"),
    *(".sav", ".zsav", ".dta", ".sas7bdat", ".xpt"),
}
PACKED = {".zip", ".gz", ".bz2", ".xz", ".zst", ".lz4"}  # extensions of compressed files
# The endings of the files that a folder of Parquet files may have too: documentation, and files
# that gossipd or the system writes.
BESIDE_PARQUET = (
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
# For each data set, the name by which an owner's setting `learner.allow` permits its download.
# That setting also lists code references, which never look like these names.
DOWNLOADS = {source: f"{source}-download" for source in TORCHVISION}


def is_source_name(text: str, folder: str | Path = "") -> bool:
    """Whether an owner who types `text` in `folder` means one of SOURCES, and not a path."""
    return text in SOURCES and not (text in MAY_BE_FOLDERS and Path(folder, text).is_dir())


def source_of(text: str) -> str:
    """Add the kind to a data source that was typed as a path alone: ward.csv becomes
    csv:ward.csv.
    """
    kind = text.partition(":")[0]
    if is_source_name(text) or kind in PATHS or is_code_reference(text) or not text:
        return text
    path = Path(file_and_selector(text)[0]).expanduser()
    suffixes = [suffix.lower() for suffix in path.suffixes]
    if ".npz" in suffixes[-1:]:
        return f"npz:{text}"
    if path.is_dir():
        return f"csv:{text}" if parquet_files(path) else f"folder:{text}"
    # A table may be compressed, as in ward.csv.gz. Any compressed file is taken for a table.
    return f"csv:{text}" if TABLES & {*suffixes[-2:]} or PACKED & {*suffixes[-1:]} else text


def parquet_files(folder: Path) -> list[Path]:
    """If `folder` is one table that is stored as many Parquet files, return these files in order.
    Return [] for any other folder.

    Such a folder has only Parquet files and the files of BESIDE_PARQUET. It may have subfolders
    called COLUMN=VALUE, such as year=2024, as Spark writes them.
    """
    paths = []
    for parent, subfolders, files in os.walk(folder, followlinks=True):
        subfolders[:] = [name for name in subfolders if not _is_bookkeeping(name)]
        if not all("=" in name and os.access(Path(parent, name), os.R_OK) for name in subfolders):
            return []
        for name in files:
            if _is_bookkeeping(name):
                continue
            if name.lower().endswith((".parquet", ".parq", ".pq")):
                paths.append(Path(parent, name))
            elif not name.lower().endswith(BESIDE_PARQUET):
                return []
    # Path objects would sort differently on Windows, where they ignore case.
    return sorted(paths, key=lambda path: path.parts)


def _is_bookkeeping(name: str) -> bool:
    """Return whether a file or folder is metadata and not data, such as _SUCCESS. As in Spark,
    these names begin with a dot or an underscore. But _id=7 is the folder of a column called _id.
    """
    return name.startswith(".") or (name.startswith("_") and "=" not in name)


def file_and_selector(path: str) -> tuple[str, str]:
    """Split 'ward.xlsx#March' into the file and the sheet. A file's name may itself contain '#', so
    the longest name of an existing file wins.
    """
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
    """Return the path of the file or folder in a source, or '' if the source has no path.

    `text` may lack the kind. Both 'csv:ward.xlsx#March' and 'ward.xlsx' give 'ward.xlsx'.
    """
    kind, colon, path = text.partition(":")
    if text in SOURCES or is_code_reference(text):
        return ""
    return file_and_selector(path if colon and kind in PATHS else text)[0]


def missing_path(text: str) -> str:
    """Return an error text if the file or folder of a source does not exist, else ''."""
    name = path_of(text)
    if not name or Path(name).expanduser().exists():
        return ""
    if re.match(r"[A-Za-z]:[\b\t\n\f\r]", name):  # TOML has read the \t of "C:\temp" as a tab
        return f"there is no such file or folder: {name!r}; in TOML, put it in single quotes"
    return f"there is no such file or folder: {name}"


def is_public(source: str) -> bool:
    """Return whether the source's records are public, and so no owner's private data."""
    return source in SOURCES and source != OWN


def is_local(source: str) -> bool:
    """Whether a source runs code or reads paths of the peer's machine."""
    return is_code_reference(source) or source.partition(":")[0] in PATHS


def upload_with(path: str | Path) -> Path | None:
    """If an absolute path is inside an upload, return the upload's folder, else None."""
    # An upload's folder is …/uploads/ followed by 32 hex digits.
    match = re.match(r".*?[/\\]uploads[/\\][0-9a-f]{32}(?=[/\\]|$)", str(path), re.DOTALL)
    return Path(match[0]) if match else None
