"""Imports jsonrpcserver and Hypercorn without the parts that a daemon never uses. That saves 4 MB.

Other modules take these libraries from here. During the import, empty modules stand in for the
unused ones; afterwards, other code gets the real ones. This relies on imports that the libraries do
not document, and tests/test_architecture.py fails if one of them is loaded after all.
"""

from __future__ import annotations

import sys
from types import ModuleType

__all__ = ["Result", "Success", "dispatch_to_serializable", "hypercorn"]

# jsonschema loads every checker of formats that is installed. These two come with Jupyter and
# cyclonedx-bom, and cost each start seconds. No request has a format.
FORMAT_CHECKERS = ("rfc3987_syntax", "isoduration")
UNUSED_MODULES = (
    "jsonrpcserver.async_main",  # a dispatcher for asyncio
    "jsonrpcserver.server",  # an HTTP server
    "logging.config",  # for Hypercorn's own logging files
    "multiprocessing.synchronize",  # for Hypercorn's workers
)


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
    import hypercorn.trio
    from jsonrpcserver import Result, Success, dispatch_to_serializable
finally:
    for _name in _replaced:
        del sys.modules[_name]
