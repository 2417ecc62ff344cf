"""The only code that uses undocumented parts of Trio and of `ssl`.

It works with Trio 0.26 to 0.35. If a later version differs, the error messages for failed
connections are less exact, or reading is slower, and tests/overlay/transport/test_internals.py
fails.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from typing import Any


def attempts(error: OSError) -> list[BaseException]:
    """Return the error for each IP address that `trio.open_tcp_stream` has tried.

    The exception itself says only that all attempts failed; its cause is a group of their errors.
    """
    cause = error.__cause__
    return list(cause.exceptions) if isinstance(cause, BaseExceptionGroup) else [cause or error]


def record_reader(tls: ssl.SSLObject) -> Callable[[int, memoryview], int]:
    """Return the C function behind `tls.read(size, memory)`. Skipping the Python wrapper matters,
    because each call reads at most one TLS record of 16 kB.
    """
    inner: Any = getattr(tls, "_sslobj", tls)
    return inner.read  # type: ignore[no-any-return]
