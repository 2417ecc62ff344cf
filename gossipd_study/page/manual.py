"""The manual as web pages, for owners who have neither a terminal nor the internet."""

from __future__ import annotations

import html
import itertools
import re

from gossipd import manual
from gossipd.installing import pip_command

HTML = "text/html; charset=utf-8"
PICTURES = {".png": "image/png", ".svg": "image/svg+xml"}
LINK = re.compile(r"\[([^][]+)\]\(([\w./#-]+)\)")  # to another page of the manual
FRAME = """<!doctype html><html lang="en"><meta charset="utf-8"><title>{title} · gossipd</title>
<meta name="viewport" content="width=device-width"><link rel="icon" href="/icon.svg"><style>
:root {{ color-scheme: light dark; font: 1rem/1.55 system-ui, sans-serif }}
body {{ max-width: 48rem; margin: 2rem auto; padding: 0 1rem; overflow-wrap: break-word }}
pre {{ padding: 1rem; background: #8882; border-radius: .5rem; white-space: pre-wrap }}
table {{ display: block; overflow-x: auto; border-collapse: collapse }} img {{ max-width: 100% }}
th, td {{ padding: .4rem; border-bottom: 1px solid #8886; text-align: left; vertical-align: top }}
</style><nav><a href="/manual/index">gossipd manual</a></nav><main>{body}</main></html>"""
REDIRECT = """<!doctype html><html lang="en"><meta charset="utf-8"><title>gossipd manual</title>
<meta http-equiv="refresh" content="0; url={address}"><a href="{address}">{address}</a></html>"""


def content(path: str) -> tuple[bytes, str] | None:
    """A page or picture with its media type; None if the manual has no such path."""
    for file in manual.FOLDER.glob("images/*"):
        if path == f"images/{file.name}" and file.suffix in PICTURES:
            return file.read_bytes(), PICTURES[file.suffix]
    name = path.removesuffix(".md")
    if page := manual.pages().get(name):
        title = manual.title_of(page)
        text = page.read_text("utf-8")
    elif name in ("", "index"):
        title = "Manual"
        text = _table_of_contents()
    elif page := manual.find(name):  # a short name, or that of an earlier release
        address = "/manual/" + page.relative_to(manual.FOLDER).with_suffix("").as_posix()
        return REDIRECT.format(address=address).encode(), HTML
    else:
        return None
    return FRAME.format(title=html.escape(title), body=_rendered(text)).encode(), HTML


def _table_of_contents() -> str:
    """Return the manual's parts with links to their pages, as Markdown."""
    lines = ["# Manual"]
    for part, titles in manual.contents().items():
        lines += ["", f"## {part}", ""]
        lines += [f"- [{title}](/manual/{name})" for name, title in titles.items()]
    return "\n".join(lines)


def _rendered(text: str) -> str:
    """Return a page as HTML. Headings get GitHub's anchors, to which the pages link."""
    try:
        from markdown_it import MarkdownIt  # imported here: most daemons never need it
    except ImportError:  # an installation with --no-deps
        advice = f"To see this page formatted: {pip_command('markdown-it-py')}"
        linked = LINK.sub(r'<a href="\2">\1</a>', html.escape(text))
        return f"<p>{html.escape(advice)}</p><pre>{linked}</pre>"

    parser = MarkdownIt().enable("table")
    tokens = parser.parse(text)
    for token, following in itertools.pairwise(tokens):
        if token.type == "heading_open":
            token.attrSet("id", re.sub(r"[^\w -]", "", following.content.lower()).replace(" ", "-"))
    return str(parser.renderer.render(tokens, parser.options, {}))
