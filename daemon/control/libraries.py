"""Imports jsonrpcserver and Hypercorn without the parts that a daemon never uses, to save 4 MB.

Other modules import these libraries from here. During the import, the unused modules are replaced
by empty ones in `sys.modules`. Afterwards the replacements are removed, so other code gets the real
modules. This relies on how the libraries import their parts, which they do not document.
tests/test_architecture.py fails if an unused module is loaded after all.
"""

from __future__ import annotations

import sys
from types import ModuleType

__all__ = ["Result", "Success", "dispatch_to_serializable", "hypercorn"]

# jsonschema (which jsonrpcserver uses) loads every installed package that can check a string
# format. These two come with Jupyter and cyclonedx-bom, and would delay each start by seconds. No
# request has a format to check.
FORMAT_CHECKERS = ("rfc3987_syntax", "isoduration")
UNUSED_MODULES = (
    "jsonrpcserver.async_main",  # a dispatcher for asyncio
    "jsonrpcserver.server",  # an HTTP server
    "logging.config",  # for Hypercorn's own logging files
    "multiprocessing.synchronize",  # for Hypercorn's workers
)


class _EmptyModule(ModuleType):
    """A module in which every imported name is None."""

    def __getattr__(self, name: str) -> None:
        return None


_stand_ins: dict[str, ModuleType | None] = {
    **dict.fromkeys(FORMAT_CHECKERS),  # None in `sys.modules` makes an import fail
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
