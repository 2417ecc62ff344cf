"""The result types of `token.*` and `dashboard.open`, which grant access to the control API."""

from typing import Annotated, TypedDict


class IssuedToken(TypedDict):
    """A new named token."""

    token: Annotated[str, "the secret, for the header `Authorization: Bearer`"]
    warning: Annotated[str, "why it cannot be used yet, or ''"]


class ListedToken(TypedDict):
    """A named token, without its secret."""

    name: Annotated[str, "its holder, as the audit log calls them"]
    read_only: Annotated[bool, "whether it can only call methods that change nothing"]
    issued_at: Annotated[float, "Unix time in seconds"]


class RevokedToken(TypedDict):
    """A named token that has ended."""

    revoked: Annotated[str, "its name"]


class DashboardLink(TypedDict):
    """A link to the dashboard."""

    url: Annotated[str, "the link, which works once"]
    valid_s: Annotated[float, "for how many seconds it can be opened"]
