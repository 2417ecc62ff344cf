"""The control API's method that opens the dashboard."""

from __future__ import annotations

from typing import Annotated

from daemon.control.access import Right
from daemon.control.auditing import WHO
from daemon.control.declaring import Audit, method
from daemon.control.errors import Code
from daemon.node import Node
from gossipd.api.tokens import DashboardLink
from gossipd_study.application import study_of
from gossipd_study.page.sessions import LINK_S

PagePort = Annotated[int, "of the page, for an SSH tunnel; 0 for any"]
PageUser = Annotated[int | None, "the number of the only user who may open it; null for anybody"]


@method("dashboard.open", errors=[Code.BAD_ADDRESS], audit=Audit(shows=("read_only",)))
async def open_page(
    node: Node,
    /,
    port: PagePort = 0,
    read_only: Annotated[bool, "whether the page can only read"] = False,
    user: PageUser = None,
) -> DashboardLink:
    """Make a link to the dashboard that works once."""
    page = study_of(node).page
    address = await page.address(port)
    code = page.sessions.invite(Right.READ_ONLY if read_only else Right.ADMIN, user, WHO.get())
    return {"url": f"{address}/#{code}", "valid_s": LINK_S}
