"""A real browser for the dashboard: Debian's Chromium, driven by Playwright."""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

# The shell has the same engine, and needs a quarter less time.
NAMES = ("chromium-headless-shell", "chromium", "chromium-browser", "google-chrome")
POLL_MS = 50
PHONE = {"width": 390, "height": 844}
WIDE = {"width": 1280, "height": 960}
# Axe's whole result would take long to get out of the browser.
VIOLATIONS = """axe.run({ resultTypes: ["violations"] }).then(({ violations }) => violations
    .flatMap(({ id, nodes }) => nodes.map((one) => `${id}: ${one.html} ${one.failureSummary}`)))"""
HEIGHT = """Math.max(document.body.offsetHeight,
    80 + (document.querySelector("dialog")?.scrollHeight ?? 0))"""


@dataclass(slots=True)
class Window:
    """A page, with what it asked for and what its console said."""

    page: Any
    requests: list[str] = field(default_factory=list)
    complaints: list[str] = field(default_factory=list)

    def count(self, selector: str) -> int:
        return int(self.page.locator(selector).count())

    def wait(self, expression: str, limit_s: float = 60.0) -> None:
        """Until a JavaScript expression is true. Raises TimeoutError.

        Playwright's own way of waiting is refused by the page's Content-Security-Policy."""
        until = time.monotonic() + limit_s
        while not self.page.evaluate(expression):
            if time.monotonic() > until:
                raise TimeoutError(f"{expression}\n{self.page.inner_text('body')[:1000]}")
            self.page.wait_for_timeout(POLL_MS)

    def text(self, selector: str) -> str:
        return str(self.page.locator(selector).inner_text())


class Browser:
    """Opens windows that share nothing."""

    def __init__(self, chromium: Any) -> None:
        self._chromium = chromium

    def open(
        self, url: str, on_socket: Callable[[Any], object] | None = None, **settings: Any
    ) -> Window:
        """`on_socket` is given each websocket, to relay and to cut it; `settings` of Playwright's
        new_context."""
        context = self._chromium.new_context(**{"viewport": WIDE, **settings})
        window = Window(context.new_page())
        window.page.on("request", lambda request: window.requests.append(request.url))
        window.page.on("websocket", lambda socket: window.requests.append(socket.url))
        window.page.on("pageerror", lambda error: window.complaints.append(str(error)))
        window.page.on(
            "console",
            lambda said: said.type in ("error", "warning") and window.complaints.append(said.text),
        )
        if on_socket is not None:
            window.page.route_web_socket("**/rpc", on_socket)
        window.page.goto(url)
        return window


@contextmanager
def browser() -> Iterator[Browser]:
    """Skips the test where there is no browser."""
    playwright = pytest.importorskip("playwright.sync_api", reason="needs: pip install playwright")
    program = next(filter(None, map(shutil.which, NAMES)), None)
    if program is None:
        pytest.skip("needs a browser: apt-get install chromium")
    with playwright.sync_playwright() as driver:
        # Containers often lack what its sandbox needs; it sees pages of this machine only.
        flags = ["--no-sandbox", "--disable-gpu"]  # an emulated GPU is slower than none
        chromium = driver.chromium.launch(executable_path=program, args=flags)
        yield Browser(chromium)
        chromium.close()


def whole_picture(window: Window, path: Path) -> None:
    """In a window that is high enough, or the buttons that stick to its edge hide a part."""
    page, size = window.page, window.page.viewport_size
    page.set_viewport_size(size | {"height": page.evaluate(HEIGHT)})
    page.screenshot(path=path)
    page.set_viewport_size(size)


def picture(window: Window, name: str) -> None:
    """Save the page for a person to look at, if SCREENSHOTS names a folder."""
    if folder := os.environ.get("SCREENSHOTS"):
        whole_picture(window, Path(folder, f"{name}.png"))


def assert_accessible(window: Window) -> None:
    axe = pytest.importorskip("axe_playwright_python.sync_playwright")
    if not window.page.evaluate("'axe' in window"):
        window.page.evaluate(axe.Axe().axe_script)
    found = window.page.evaluate(VIOLATIONS)
    assert not found, "\n".join(found)
