"""The control API's method that opens the dashboard."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Annotated

from daemon.control.access import Right
from daemon.control.auditing import WHO
from daemon.control.declaring import method
from daemon.control.errors import Code, RpcError
from gossipd.api.tokens import DashboardLink
from gossipd_study.page.sessions import LINK_S, Sessions

# Serves the dashboard at a loopback port (0: any) and returns its address, http://127.0.0.1:PORT.
Serve = Callable[[int], Awaitable[str]]
PagePort = Annotated[int, "of the page, for an SSH tunnel; 0 for any"]
PageUser = Annotated[int | None, "the number of the only user who may open it; null for anybody"]


@dataclass(frozen=True, slots=True)
class Dashboard:
    """The web page for this daemon's owner."""

    sessions: Sessions
    serve: Serve

    async def address(self, port: int) -> str:
        """Serve the page at this port, and return its address. Raises RpcError."""
        if not 0 <= port < 65536:
            raise RpcError(Code.BAD_ADDRESS, f"{port} is no port: 1 to 65535")
        try:
            return await self.serve(port)
        except OSError as error:
            message = f"port {port} cannot be used ({error.strerror or error}); name another one"
            raise RpcError(Code.BAD_ADDRESS, message) from None


@method("dashboard.open", errors=[Code.BAD_ADDRESS])
async def open_page(
    dashboard: Dashboard,
    /,
    port: PagePort = 0,
    read_only: Annotated[bool, "whether the page can only read"] = False,
    user: PageUser = None,
) -> DashboardLink:
    """Make a link to the dashboard that works once."""
    address = await dashboard.address(port)
    code = dashboard.sessions.invite(Right.READ_ONLY if read_only else Right.ADMIN, user, WHO.get())
    return {"url": f"{address}/#{code}", "valid_s": LINK_S}
