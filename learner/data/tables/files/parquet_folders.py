"""Reads a folder of Parquet files as one table, as Spark and pandas' `partition_cols` write it.

Rules kept here:
- a subfolder COLUMN=VALUE gives its rows that column (Hive partitioning);
- all files have the same columns, so that unrelated tables in one folder are not joined;
- a folder is refused if its files may have deleted rows, or are not completely written.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import numpy

from gossipd.messages import Message
from gossipd.quantities import counted
from learner.data.tables.files import parquet, sizes
from learner.data.tables.files.cells import Contents
from learner.data.tables.files.notation import Unclear, named
from learner.data.tables.files.packing import Packed
from learner.job.data_sources import parquet_files

NO_VALUE = "__HIVE_DEFAULT_PARTITION__"  # the value in a folder's name that means "missing"
INTEGER = re.compile(r"0|-?[1-9][0-9]{0,17}")  # it fits into int64; "007" stays a text
ONE_FILE = "save the table as one file"
# Kinds of folders that are refused, by the subfolder that reveals them.
REFUSALS = {
    "_delta_log": Message("is a Delta Lake table, whose files keep deleted rows", ONE_FILE),
    ".hoodie": Message("is a Hudi table, whose files keep deleted rows", ONE_FILE),
    "_temporary": Message(
        "is not completely written: it has a folder _temporary", "write it again"
    ),
}


def read(folder: Path) -> Contents:
    """Read all files, in the order of their paths. Raises Unclear, OSError."""
    import pyarrow

    for name, refusal in REFUSALS.items():
        if (folder / name).exists():
            raise Unclear(refusal)
    paths = parquet_files(folder)  # empty if the folder has other files too
    if not paths:
        raise Unclear(
            Message(
                "is a folder, and not one of Parquet files alone",
                "name the table, or move the other files out",
            )
        )
    tables, nested = _read_files(folder, paths)
    try:
        # One file may have integers or no values where another has floats.
        whole = pyarrow.concat_tables(tables, promote_options="permissive")
    except pyarrow.ArrowException as error:
        raise Unclear(Message(f"its files do not fit together ({error})", ONE_FILE)) from error
    file_of_row = numpy.repeat(numpy.arange(len(tables)), [len(table) for table in tables])
    for name, cells in _partition_columns([path.relative_to(folder) for path in paths]).items():
        if name not in whole.column_names:  # some writers keep it in the files too
            whole = whole.append_column(name, cells.take(file_of_row))
    # The nested columns are passed too, so that the owner is told that they are left out.
    fields = [(column.name, column.type) for column in whole.schema]
    contents = parquet.of_table(whole, [*fields, *nested.items()])
    contents.notes[:0] = _notes(folder, paths, tables)
    return contents


def _notes(folder: Path, paths: list[Path], tables: list[Any]) -> list[str]:
    """Say which files were joined, and warn if two of them have the same rows."""
    entries = sorted({path.relative_to(folder).parts[0] for path in paths})
    notes = [f"one table from {counted(len(paths), 'Parquet file')}: {named(entries, 3)}"]
    # A second call of pandas' `to_parquet` adds files and keeps the old ones. Each folder then has
    # two equal files.
    for place in range(1, len(paths)):
        is_beside = paths[place].parent == paths[place - 1].parent
        if is_beside and len(tables[place]) and tables[place].equals(tables[place - 1]):
            notes.append(
                f"{paths[place].relative_to(folder)} has the same rows as the file beside it, and"
                " both count; if the table was written twice, write it into an empty folder"
            )
            break
    return notes


def _read_files(folder: Path, paths: list[Path]) -> tuple[list[Any], dict[str, Any]]:
    """Return a pyarrow table for each file, with its *plain* columns. Also return the types of the
    *nested* columns, such as lists, which are not read.
    """
    tables: list[Any] = []
    nested: dict[str, Any] = {}
    cell_count = 0
    for path in paths:
        relative = path.relative_to(folder)
        try:
            with parquet.opened(Packed(path, path.stat().st_size), is_whole=True) as (file, fields):
                plain = parquet.plain_fields(fields)
                # Check that all cells so far fit into memory. Each subfolder adds a column.
                cell_count += file.metadata.num_rows * (len(plain) + len(relative.parent.parts))
                sizes.check_cells(cell_count)
                table = file.read([*plain])
        except Unclear as error:
            raise Unclear(Message.of(error).prefixed(f"{relative}: ")) from error
        if tables and (differing := set(table.column_names) ^ set(tables[0].column_names)):
            both = f"{paths[0].relative_to(folder)} and {relative}"
            text = f"only one of {both} has {named(sorted(differing))}"
            raise Unclear(Message(text, f"choose one of the files, or {ONE_FILE}"))
        tables.append(table)
        nested |= {name: kind for name, kind in fields if name not in plain}
    return tables, nested


def _partition_columns(paths: list[Path]) -> dict[str, Any]:
    """Return the columns from the subfolders COLUMN=VALUE in these paths, with one cell for each
    path. A column has integers if all its values are written as such, and else texts."""
    import pyarrow

    texts: dict[str, list[str | None]] = {}
    for place, path in enumerate(paths):
        for folder_name in path.parent.parts:
            name, _, value = map(unquote, folder_name.partition("="))
            if name not in texts:
                texts[name] = [None] * len(paths)
            texts[name][place] = None if value == NO_VALUE else value
    columns = {}
    for name, values in texts.items():
        column = pyarrow.array(values, pyarrow.string())
        if all(value is None or INTEGER.fullmatch(value) for value in values):
            columns[name] = column.cast(pyarrow.int64())
        else:
            columns[name] = column.dictionary_encode()
    return columns
