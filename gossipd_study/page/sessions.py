"""Who may use the page: one-time links, and the browsers that opened them.

Rules kept here:
- a link works once, within LINK_S, and only for a program of the user who asked for it: other users
  of the machine can see a browser's command line. Where the system does not name a connection's
  user, the link alone suffices;
- a browser that opened one gets a token, which it keeps as long as the tab is open;
- that token holds for this data directory. A link of `gossipd open` also gives a *home token*, for
  the home page;
- all are kept in memory only, and never logged.
"""

from __future__ import annotations

import hmac
import secrets
from dataclasses import dataclass, field, replace

import trio

from daemon.control.access import Caller, Right

LINK_S = 120.0
ROOT = 0
PAGE = "page of "  # in the audit log
# Overflow rule: beyond these numbers, the oldest one ends.
MAX_LINKS = 16
MAX_TOKENS = 64


@dataclass(frozen=True, slots=True)
class Opening:
    """How `gossipd open` was run, as in the method home.open."""

    command: str = ""
    is_remote: bool = False


@dataclass(frozen=True, slots=True)
class Session:
    """What a browser gets for a link."""

    token: str = field(repr=False)
    right: Right
    home_token: str = field(default="", repr=False)
    opening: Opening = Opening()


@dataclass(frozen=True, slots=True)
class _Link:
    code: str = field(repr=False)
    caller: Caller
    user: int | None  # None: anybody
    ends_at: float
    opening: Opening | None  # None: it gives no home token


class Sessions:
    """The open links and the tokens of one daemon."""

    def __init__(self) -> None:
        self._links: list[_Link] = []
        self._tokens: dict[str, Caller] = {}
        self.home_user: int | None = None  # whose browser has last got a home token

    def invite(
        self, right: Right, user: int | None, who: str = "", opening: Opening | None = None
    ) -> str:
        """Make a link for programs of this `user`, and return its code. `who` asks for it."""
        code = secrets.token_urlsafe(24)
        self._links.append(
            _Link(code, Caller(right, PAGE + who), user, trio.current_time() + LINK_S, opening)
        )
        del self._links[:-MAX_LINKS]
        return code

    def begin(self, code: str, user: int | None) -> Session | None:
        """Exchange a link's code for a session; None if the link does not work (any more).

        `user` says whose browser it is, None if that is not known."""
        now = trio.current_time()
        self._links = [link for link in self._links if link.ends_at > now]
        links = [link for link in self._links if _equal(link.code, code)]
        if not links or not _may_open(links[0], user):
            return None
        self._links.remove(links[0])
        link = links[0]
        token = self._issue(link.caller)
        if link.opening is None:
            return Session(token, link.caller.right)
        self.home_user = link.user
        home_token = self._issue(replace(link.caller, has_home=True))
        return Session(token, link.caller.right, home_token, link.opening)

    def _issue(self, caller: Caller) -> str:
        token = secrets.token_urlsafe(32)
        self._tokens[token] = caller
        while len(self._tokens) > MAX_TOKENS:
            del self._tokens[next(iter(self._tokens))]
        return token

    def end_study(self) -> None:
        """End all links and tokens but the home page's, so that none holds for the next study."""
        self._links.clear()
        self._tokens = {token: caller for token, caller in self._tokens.items() if caller.has_home}

    def caller(self, token: str) -> Caller | None:
        """The holder of a token, None if it is not valid."""
        callers = [caller for known, caller in self._tokens.items() if _equal(known, token)]
        return callers[0] if callers else None

    def end(self, who: str) -> None:
        """End the links and pages that one caller has asked for."""
        self._links = [link for link in self._links if link.caller.who != PAGE + who]
        self._tokens = {
            token: caller for token, caller in self._tokens.items() if caller.who != PAGE + who
        }


def _may_open(link: _Link, user: int | None) -> bool:
    return link.user is None or user in (None, ROOT, link.user)


def _equal(first: str, second: str) -> bool:
    return hmac.compare_digest(first.encode(), second.encode())
