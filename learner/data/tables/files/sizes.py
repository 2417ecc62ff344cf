"""Size limits for tables, so that a small or hostile file cannot exhaust the memory.

The readers check them against a file's metadata, and while the file is unpacked.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import IO, Any

from gossipd.inputs.limits import amount, beyond_expansion, beyond_memory
from gossipd.messages import Message
from learner.data.tables.files.notation import Unclear

MAX_COLUMNS = 1_000_000  # a methylation array has 935,000
CELL_BYTES = 8  # for a number, or the index of a text; training needs more
# Parquet can store a million equal cells in a few bytes, so the number of cells is limited, to the
# larger of these two. The first is about what the limit on unpacked bytes allows a text file.
PARQUET_CELLS = 100_000_000
PARQUET_CELLS_PER_BYTE = 50
MAX_FOOTER_BYTES = 256 << 20  # about 300 bytes for a column, and 100 more in each row group
# The size of one chunk. A very wide table gets more cells (MIN_CHUNK_ROWS), because each column of
# a chunk costs a fixed time.
CHUNK_CELLS = 2_000_000
MIN_CHUNK_ROWS = 10_000
MAX_CHUNK_ROWS = 200_000
SMALLER = "leave out rows or columns, or save the numbers with numpy.savez: such files stay on disk"
UNPACK = "if it is a table, unpack it and name the unpacked file"


def chunk_rows(columns: int) -> int:
    """The maximum number of rows in one chunk of a table with so many columns."""
    return min(MAX_CHUNK_ROWS, max(MIN_CHUNK_ROWS, CHUNK_CELLS // columns))


def check_columns(count: int) -> None:
    """Raises Unclear if a table has too many columns."""
    if count > MAX_COLUMNS:
        raise Unclear(
            Message(
                f"has more than {MAX_COLUMNS:,} columns, which is the limit",
                "check its line breaks, or save the numbers as an .npz file",
            )
        )


def check_cells(count: int) -> None:
    """Raises Unclear if so many cells do not fit into the memory."""
    if shortage := beyond_memory(count * CELL_BYTES):
        raise Unclear(Message(f"its cells need {shortage}", SMALLER))


def check_parquet_footer(file: IO[bytes]) -> None:
    """Check the size of a Parquet file's footer, which its last 8 bytes state (4 for the size, 4
    for "PAR1"). Raises Unclear, OSError."""
    footer_end = file.seek(max(file.seek(0, os.SEEK_END) - 8, 0))
    claimed = int.from_bytes(file.read(4), "little")
    # A footer that claims to be larger than the file is damaged, which pyarrow reports.
    if MAX_FOOTER_BYTES < claimed < footer_end:
        raise Unclear(
            Message(
                f"describes its columns in {amount(claimed)}, and the limit is"
                f" {amount(MAX_FOOTER_BYTES)}",
                "write it with larger row groups, or as .csv",
            )
        )


def check_parquet(metadata: Any, kinds: Sequence[Any], size_bytes: int, *, is_whole: bool) -> None:
    """Check a Parquet file's size from its `metadata` (pyarrow's FileMetaData). `kinds` are the
    types of the columns that are read. `is_whole` is true if all rows must fit into the memory, and
    not only one chunk. Raises Unclear.
    """
    check_columns(len(kinds))
    groups = [metadata.row_group(number) for number in range(metadata.num_row_groups)]
    # A binary value of fixed length is stored for each row, and counts as several cells.
    width = sum(max(1, _fixed_bytes(kind) // CELL_BYTES) for kind in kinds)
    cells = width * max(metadata.num_rows, sum(abs(group.num_rows) for group in groups))
    if cells > (allowed := max(PARQUET_CELLS, PARQUET_CELLS_PER_BYTE * size_bytes)):
        raise Unclear(
            Message(
                f"has {cells:,} cells, and the limit for a Parquet file of {amount(size_bytes)} is"
                f" {allowed:,}",
                SMALLER,
            )
        )
    unpacked = sum(abs(group.total_byte_size) for group in groups)
    if excess := beyond_expansion(unpacked, size_bytes):
        raise Unclear(Message(excess, "write it without compression"))
    check_cells(cells if is_whole else min(cells, width * chunk_rows(max(1, len(kinds)))))


def _fixed_bytes(kind: Any) -> int:
    from pyarrow import types

    return int(kind.byte_width) if types.is_fixed_size_binary(kind) else 0


def check_unpacked(unpacked_bytes: int, size_bytes: int) -> None:
    """Raises Unclear if a file unpacks to too much for its size on disk."""
    if excess := beyond_expansion(unpacked_bytes, size_bytes):
        raise Unclear(Message(excess, UNPACK))
