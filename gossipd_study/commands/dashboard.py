"""`gossipctl dashboard`: open the page of a running daemon in the browser."""

from __future__ import annotations

from typing import TYPE_CHECKING

from cli.control.command import Arguments, Commands, present
from gossipd.client import Target, call
from gossipd.quantities import duration
from gossipd.system.users import browser_user

if TYPE_CHECKING:
    from gossipd.api.tokens import DashboardLink


def add_commands(commands: Commands) -> None:
    """Declare the commands of this module."""
    dashboard = commands.add(
        "dashboard", "open the dashboard in the browser", _dashboard,
        "gossipctl dashboard", "gossipctl dashboard --no-browser --port 7500",
    )  # fmt: skip
    dashboard.add_argument("--no-browser", action="store_true", help="only print its address")
    dashboard.add_argument("--read-only", action="store_true", help="a page that changes nothing")
    dashboard.add_argument(
        "--port", type=int, default=0, help="of the page, for an SSH tunnel; default: any free one"
    )


def _dashboard(target: Target, arguments: Arguments) -> None:
    answer = new_link(target, arguments.port, read_only=arguments.read_only)
    # With --url, the daemon may be on another machine, where this browser cannot open its page.
    if arguments.no_browser or arguments.json or target.url or not opens_browser(answer["url"]):
        present(lambda: answer, link, arguments)


def new_link(target: Target, port: int, *, read_only: bool) -> DashboardLink:
    """A link to the page, for this user's browser. Raises ControlError."""
    params = {"port": port, "read_only": read_only, "user": browser_user()}
    return call(target, "dashboard.open", params)


def opens_browser(url: str) -> bool:
    """Show an address in the user's browser, if there is one."""
    from gossipd.system.browser import open_link  # imported here: few commands need it

    return open_link(url)


def link(answer: DashboardLink) -> str:
    """Format the answer of `gossipctl dashboard`."""
    return (
        f"open this address within {duration(answer['valid_s'])}; it works once:\n{answer['url']}"
    )
