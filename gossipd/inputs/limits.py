"""Size limits that keep a data file or model file from exhausting this machine's memory.

The readers of several file formats share them. docs/reference/limits.md lists all limits.

Rules kept here:
- a size is checked before memory is allocated for it;
- what grows with the amount of data is limited by this machine's memory, not by a fixed number;
- a small compressed file cannot claim all of that memory: see `unpacked_limit`.

The functions `beyond_…` return the reason for a refusal instead of raising it, because each caller
has its own type of error.
"""

from __future__ import annotations

import functools
from pathlib import Path

from gossipd.system.machine import usable_memory_bytes

# A compressed file may unpack to UNPACKED_BYTES, or to EXPANSION times its size if that is more.
# Tables of measurements compress 3 to 30 times, and a file of one repeated line 300 to 1,000 times.
UNPACKED_BYTES = 256 << 20
EXPANSION = 200
# The header of a model file can be large, because it has the settings of all columns, with every
# default written out.
MAX_MODEL_HEADER_BYTES = 32 << 20
# Limits for the synthetic data set "two moons", which a job could otherwise request in any size.
MAX_MOON_PEERS = 100_000
MAX_MOON_SAMPLES = 20_000_000


def unpacked_limit(size_bytes: int) -> int:
    """The bytes to which a file of this size may unpack."""
    return max(UNPACKED_BYTES, EXPANSION * size_bytes)


def beyond_expansion(unpacked_bytes: int, size_bytes: int) -> str:
    """Return the reason if a file of `size_bytes` unpacks to too much, else ''."""
    if unpacked_bytes <= unpacked_limit(size_bytes):
        return ""
    return (
        f"unpacks to more than {amount(UNPACKED_BYTES)} and {EXPANSION} times its size, which is"
        " the limit"
    )


def beyond_memory(needed_bytes: int) -> str:
    """Return the reason if this machine has less memory than needed, else ''."""
    if needed_bytes <= memory_bytes():
        return ""
    return f"at least {amount(needed_bytes)} of memory, and there are {amount(memory_bytes())}"


@functools.cache
def memory_bytes() -> int:
    """The memory of this machine, or this process's limit if a container or service has less."""
    return usable_memory_bytes()


def check_model_header(path: Path) -> None:
    """Refuse a safetensors file whose header is too large to parse. Raises ValueError, OSError."""
    with path.open("rb") as file:
        claimed = int.from_bytes(file.read(8), "little")
    # If the header would extend beyond the file's end, this is no safetensors file, and the library
    # safetensors reports that.
    if MAX_MODEL_HEADER_BYTES < claimed < path.stat().st_size:
        raise ValueError(
            f"{path} has a header of {amount(claimed)}, and the limit is"
            f" {amount(MAX_MODEL_HEADER_BYTES)}; export the model again with gossipctl"
        )


def amount(size_bytes: int) -> str:
    """Format a size, such as '256 MiB' or '1.5 GiB'."""
    units = ("bytes", "KiB", "MiB", "GiB", "TiB", "PiB")
    power = min(max(size_bytes.bit_length() - 1, 0) // 10, len(units) - 1)
    if size_bytes >> 10 * len(units):  # a claimed size may be too large for a float
        return "1,024 PiB"
    return f"{size_bytes / 1024**power:,.1f}".removesuffix(".0") + f" {units[power]}"
