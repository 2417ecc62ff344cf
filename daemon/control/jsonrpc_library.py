"""Imports jsonrpcserver without what a daemon never uses of it and of its dependencies.

This relies on the names of two of its modules, which it does not document. If they change, the
daemon only grows, and tests/test_architecture.py fails.
"""

from __future__ import annotations

import sys
from types import ModuleType

__all__ = ["Result", "Success", "dispatch_to_serializable"]

# jsonschema loads every checker of formats that is installed. These two come with Jupyter and
# cyclonedx-bom, and cost each start seconds. No request has a format.
FORMAT_CHECKERS = ("rfc3987_syntax", "isoduration")
# The package's dispatcher for asyncio and its HTTP server take 2.4 MB with their imports.
UNUSED_MODULES = ("jsonrpcserver.async_main", "jsonrpcserver.server")


class _EmptyModule(ModuleType):
    """Gives None for each name that is imported from it."""

    def __getattr__(self, name: str) -> None:
        return None


_stand_ins: dict[str, ModuleType | None] = {
    **dict.fromkeys(FORMAT_CHECKERS),  # None fails an import
    **{name: _EmptyModule(name) for name in UNUSED_MODULES},
}
_replaced = _stand_ins.keys() - sys.modules.keys()
sys.modules.update({name: _stand_ins[name] for name in _replaced})  # type: ignore[misc]
try:
    from jsonrpcserver import Result, Success, dispatch_to_serializable
finally:
    for _name in _replaced:
        del sys.modules[_name]
