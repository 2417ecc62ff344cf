"""A report as one page that needs nothing else: it works from a file, without a script, in light
and dark, and on paper."""

from __future__ import annotations

import re
from collections.abc import Sequence
from html import escape

from cli.report.curves import STYLES, square_svg, svg
from cli.report.document import Block, Chart, Code, Document, Paragraph, Plot, Section, Table
from cli.tables import DASH, is_numeric

COLOURS = ("first", "second", "third", "fourth")  # of the lines of a chart
STYLE = """
:root {
  color-scheme: light dark;
  --page: #fff; --panel: #f3f5f8; --grid: #e3e7ec; --text: #1c2430; --quiet: #56606e;
  --attention: #8f5200; --first: #1f6fc4; --second: #b35900; --third: #1a7f37; --fourth: #8a3fb0;
}
@media screen and (prefers-color-scheme: dark) {
  :root {
    --page: #0d1117; --panel: #1d232c; --grid: #2b333e; --text: #d7dde5; --quiet: #98a2af;
    --attention: #ffbe5c; --first: #5aa5f2; --second: #f4a340; --third: #7ee2a0; --fourth: #d19bf0;
  }
}
* { box-sizing: border-box; }
body {
  max-width: 62rem; margin: 0 auto; padding: 1.5rem 1rem 3rem;
  background: var(--page); color: var(--text); font: 1rem/1.5 system-ui, sans-serif;
}
h1 { margin: 0; font-size: 1.9rem; line-height: 1.2; overflow-wrap: anywhere; }
h2 { margin: 2rem 0 .5rem; font-size: 1.2rem; }
p { margin: .5rem 0; max-width: 48rem; overflow-wrap: anywhere; }
.about, figcaption span, th { color: var(--quiet); }
.warning { border-inline-start: 3px solid var(--attention); padding-inline-start: .8rem; }
.scrolls { overflow-x: auto; }
table { border-collapse: collapse; font-size: .9rem; margin: .5rem 0; }
th, td { padding: .25rem 1.1rem .25rem 0; text-align: start; vertical-align: top; }
th { font-weight: 600; white-space: nowrap; }
td { border-top: 1px solid var(--grid); overflow-wrap: break-word; max-width: 32rem; }
.number { text-align: end; white-space: nowrap; font-variant-numeric: tabular-nums; }
.interval { display: block; color: var(--quiet); font-size: .8rem; }
pre {
  padding: .8rem; background: var(--panel); font: .8rem/1.45 ui-monospace, monospace;
  white-space: pre-wrap; overflow-wrap: anywhere; columns: 19rem; column-gap: 1.5rem;
}
.charts {
  display: grid; gap: 1rem 1.5rem;
  grid-template-columns: repeat(auto-fit, minmax(min(22rem, 100%), 1fr));
}
figure { margin: 0; max-width: 32rem; }
figcaption { font-size: .9rem; font-weight: 600; }
figcaption span { font-weight: 400; margin-inline-start: .6rem; white-space: nowrap; }
svg { display: block; width: 100%; }
svg text { fill: var(--quiet); font: 11px system-ui, sans-serif; }
svg .grid { stroke: var(--grid); }
svg .diagonal { stroke: var(--quiet); stroke-dasharray: 4 4; }
svg.square { max-width: 25rem; }
svg .line { fill: none; stroke-width: 1.8; stroke-linejoin: round; }
@media print {
  body { max-width: none; padding: 0; font-size: 10pt; }
  h2 { break-after: avoid; }
  figure, tr { break-inside: avoid; }
  .charts { grid-template-columns: 1fr 1fr; }
  pre { border: 1px solid var(--grid); }
}
"""
LINES = "".join(
    f"svg .line-{number} {{ stroke: var(--{COLOURS[number]}); }}\n"
    f"figcaption .line-{number} {{ color: var(--{COLOURS[number]}); }}\n"
    for number in range(STYLES)
)
INTERVAL = re.compile(r" (\([-\d.,e+]+ to [-\d.,e+]+\))$")  # gets a line of its own
# Nothing can be loaded or run, whatever a name contains.
POLICY = "default-src 'none'; style-src 'unsafe-inline'"


def write(document: Document) -> str:
    """The page's HTML."""
    sections = "\n".join(map(_section, document.sections))
    return f"""<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta http-equiv="Content-Security-Policy" content="{POLICY}">
<meta name="viewport" content="width=device-width">
<title>{escape(document.title)}</title>
<style>{STYLE}{LINES}</style>
</head>
<body>
<main>
<h1>{escape(document.title)}</h1>
<p class="about">{escape(document.about)}</p>
{sections}
</main>
</body>
</html>
"""


def _section(section: Section) -> str:
    charts = [block for block in section.blocks if isinstance(block, Chart | Plot)]
    others = [_block(block) for block in section.blocks if not isinstance(block, Chart | Plot)]
    if charts:
        others.append(f'<div class="charts">{"".join(map(_figure, charts))}</div>')
    return "\n".join([f"<section><h2>{escape(section.title)}</h2>", *others, "</section>"])


def _block(block: Block) -> str:
    match block:
        case Paragraph(text, is_warning):
            kind = ' class="warning"' if is_warning else ""
            return f"<p{kind}>{escape(text)}</p>"
        case Table():
            return _table(block)
        case Code(text):
            return f"<pre>{escape(text)}</pre>"
        case Chart() | Plot():
            return _figure(block)


def _table(table: Table) -> str:
    columns = [[row[place] for row in table.rows] for place in range(len(table.head))]
    kinds = [' class="number"' if all(map(is_numeric, cells)) else "" for cells in columns]

    def line(cells: Sequence[str | None], name: str) -> str:
        shown = [DASH if cell is None else escape(cell) for cell in cells]
        shown = [INTERVAL.sub(r' <span class="interval">\1</span>', cell) for cell in shown]
        made = [f"<{name}{kind}>{cell}</{name}>" for cell, kind in zip(shown, kinds, strict=True)]
        return f"<tr>{''.join(made)}</tr>"

    head, body = line(table.head, "th"), "".join(line(row, "td") for row in table.rows)
    inner = f"<table><thead>{head}</thead><tbody>{body}</tbody></table>"
    return f'<div class="scrolls">{inner}</div>'


def _figure(chart: Chart | Plot) -> str:
    names = "".join(
        f' <span class="line-{number % STYLES}">— {escape(name)}</span>'
        for number, name in enumerate(chart.lines)
        if len(chart.lines) > 1 or isinstance(chart, Plot)
    )
    if isinstance(chart, Plot):
        names += f" <span>- - {escape(chart.diagonal)}</span>"
    picture = square_svg(chart) if isinstance(chart, Plot) else svg(chart)
    return f"<figure><figcaption>{escape(chart.title)}{names}</figcaption>{picture}</figure>"
