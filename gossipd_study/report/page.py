"""Renders a report (`document.Document`) as one self-contained HTML page.

The page works from a file, without scripts, in light and dark, and on paper. Charts are inline SVG,
and each table has a link that holds it as CSV. All texts are escaped, because names come from other
machines.
"""

from __future__ import annotations

import re
from base64 import b64encode
from collections.abc import Sequence
from html import escape
from itertools import groupby

from cli.tables import DASH
from gossipd_study.report.curves import line_style, square_svg, svg
from gossipd_study.report.document import (
    INDENT,
    Answer,
    Block,
    Chart,
    Code,
    Details,
    Document,
    Items,
    Paragraph,
    Plot,
    Section,
    Survival,
    Table,
)
from gossipd_study.report.estimates import forest_cells, survival_svg
from gossipd_study.report.spreadsheet import as_csv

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
  max-width: 58rem; margin: 0 auto; padding: 1.5rem 1rem 3rem;
  background: var(--page); color: var(--text); font: .95rem/1.45 system-ui, sans-serif;
}
h1 { margin: 0; font-size: 1.9rem; line-height: 1.2; overflow-wrap: anywhere; }
h2 { margin: 1.6rem 0 .4rem; font-size: 1.2rem; overflow-wrap: anywhere; }
p, ul { margin: .5rem 0; overflow-wrap: anywhere; }
a, summary { color: var(--first); }
summary { cursor: pointer; padding: .15rem 0; font-size: .9rem; }
details[open] { margin-bottom: 1rem; }
.about, .note, dt { color: var(--quiet); font-size: .82rem; }
p.note { margin: .25rem 0 .9rem; }
.note a { white-space: nowrap; }
.warning { border-inline-start: 3px solid var(--attention); padding-inline-start: .8rem; }
.answer { padding: .6rem 1.1rem; border-radius: .5rem; background: var(--panel); }
.answer p { font-size: 1.15rem; }
dl { display: flex; flex-wrap: wrap; gap: .6rem 2.2rem; margin: .8rem 0 .4rem; }
dd { margin: 0; }
dd b { font-size: 1.7rem; line-height: 1.2; }
.scrolls { overflow-x: auto; margin-top: .5rem; }
table {
  min-width: 55%; border-collapse: collapse; border-block: 1px solid var(--quiet);
  font-size: .85rem; font-variant-numeric: tabular-nums;
}
th, td { padding: .1rem 1.1rem .1rem 0; text-align: start; vertical-align: top; }
th { font-weight: 600; vertical-align: bottom; border-bottom: 1px solid var(--quiet); }
td { border-top: 1px solid var(--grid); overflow-wrap: break-word; max-width: 28rem; }
td span { white-space: nowrap; }
.below td { border-top: 0; }
.below td:first-child { padding-inline-start: 1rem; }
.part td:first-child { padding-inline-start: 2rem; }
.forest { position: relative; width: 15rem; min-width: 12rem; }
.forest svg { position: absolute; left: 0; bottom: 0; height: 100%; overflow: visible; }
th.forest { padding: 0 0 1.3rem; text-align: center; }
th.forest svg { height: 1.4rem; }
pre {
  padding: .8rem; background: var(--panel); font: .8rem/1.45 ui-monospace, monospace;
  white-space: pre-wrap; overflow-wrap: anywhere; columns: 19rem; column-gap: 1.5rem;
}
.charts {
  display: grid; gap: 1rem 1.5rem;
  grid-template-columns: repeat(auto-fit, minmax(min(19rem, 100%), 1fr));
}
figure { margin: .5rem 0 0; }
figure > svg { max-width: 30rem; }
figure .scrolls svg { min-width: 34rem; max-width: 48rem; }
figcaption { font-size: .85rem; font-weight: 600; overflow-wrap: anywhere; }
figcaption span { display: inline-block; font-weight: 400; margin-inline-start: .6rem; }
figcaption svg { display: inline; width: 22px; height: 8px; }
svg { display: block; width: 100%; }
svg text { fill: var(--quiet); font: 11px system-ui, sans-serif; }
svg .grid { stroke: var(--grid); }
svg .null { stroke: var(--quiet); }
svg .diagonal { stroke: var(--quiet); stroke-dasharray: 4 4; }
svg.square { max-width: 19rem; overflow: visible; }
svg .line { fill: none; stroke: currentColor; stroke-width: 1.8; stroke-linejoin: round; }
svg .faint { opacity: 0.4; } svg .bar { stroke: currentColor; stroke-dasharray: none; }
svg circle, svg g text, svg polygon { fill: currentColor; stroke-dasharray: none; }
svg polygon { opacity: .12; }
.line-0 { color: var(--first); } .line-1 { color: var(--second); }
.line-2 { color: var(--third); } .line-3 { color: var(--fourth); }
.dash-1 { stroke-dasharray: 7 2; } .dash-2 { stroke-dasharray: 2 2; }
@page { size: A4; margin: 16mm; @bottom-center { content: counter(page); font: 8pt system-ui; } }
@media print {
  html { font-size: 9pt; }
  body { max-width: none; padding: 0; }
  h2, summary { break-after: avoid; }
  figure, tr, .answer { break-inside: avoid; }
  .note, .below { break-before: avoid; }
  .scrolls { overflow: visible; }
  td, th { padding-inline-end: .6rem; }
  td:first-child, .wide td, .wide th { overflow-wrap: anywhere; }
  td:first-child { min-width: 7rem; }
  .forest { width: 12rem; }
  .wide td span { white-space: normal; }
  .charts { grid-template-columns: 1fr 1fr; }
  pre, .answer { border: 1px solid var(--grid); }
  a[download], details:not([open]) { display: none; }
}
"""
LEADING_NUMBER = r"^(?:< )?[-+\d.,]+(?: %)?"  # "81.5 %" or "< 0.001"
TRAILING_INTERVAL = r"\([-\d.,e+ %]+ to [-\d.,e+ %]+\)$"  # "(0.79 to 0.93)"
UNBROKEN = re.compile(f"({TRAILING_INTERVAL}|{LEADING_NUMBER})")
# In print, a table with more columns may wrap inside its numbers.
MAX_COLUMNS = 6
# The Content Security Policy: the page loads and runs nothing, whatever a name contains.
POLICY = "default-src 'none'; style-src 'unsafe-inline'"


def write(document: Document) -> str:
    """Render the whole document."""
    sections = "\n".join(map(_section, document.sections))
    return f"""<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta http-equiv="Content-Security-Policy" content="{POLICY}">
<meta name="viewport" content="width=device-width">
<title>{escape(document.title)}</title>
<style>{STYLE}</style>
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
    inner = _blocks(section.blocks, section.title)
    return f"<section><h2>{escape(section.title)}</h2>\n{inner}</section>"


def _blocks(blocks: Sequence[Block], heading: str) -> str:
    """Render blocks, with consecutive charts side by side. `heading` names the CSV files."""
    parts = []
    for are_charts, group in groupby(blocks, lambda block: isinstance(block, Chart | Plot)):
        inner = "\n".join(_block(block, heading) for block in group)
        parts.append(f'<div class="charts">{inner}</div>' if are_charts else inner)
    return "\n".join(parts)


def _block(block: Block, heading: str) -> str:
    """Render one block."""
    match block:
        case Paragraph(text, is_warning):
            kind = ' class="warning"' if is_warning else ""
            return f"<p{kind}>{escape(text)}</p>"
        case Answer(text, figures):
            template = '<div><dt>{}</dt><dd><b>{}</b></dd><dd class="note">{}</dd></div>'
            inner = "".join(template.format(*map(escape, figure)) for figure in figures)
            return f'<div class="answer"><p>{escape(text)}</p><dl>{inner}</dl></div>'
        case Items(texts):
            items = "".join(f"<li>{escape(text)}</li>" for text in texts)
            return f"<ul>{items}</ul>"
        case Details(title, blocks):
            return f"<details><summary>{escape(title)}</summary>{_blocks(blocks, title)}</details>"
        case Table():
            link = _csv_link(block, heading)
            return f'{_scrolling(_table(block))}<p class="note">{escape(block.note)} {link}</p>'
        case Code(text):
            return f"<pre>{escape(text)}</pre>"
        case Chart() | Plot() | Survival():
            return _figure(block)


def _scrolling(inner: str) -> str:
    """Wrap wide content so that it scrolls sideways, also by keyboard."""
    return f'<div class="scrolls" tabindex="0">{inner}</div>'


def _table(table: Table) -> str:
    """Render a table, with its forest plot as a last column."""
    head = "".join(f"<th>{escape(cell)}</th>" for cell in table.head)
    forest_rows: list[str] = []
    if table.forest:
        axis, forest_rows = forest_cells(table.forest)
        head += f'<th class="forest">forest plot{axis}</th>'
    body = ""
    for index, row in enumerate(table.rows):
        cells = "".join(map(_cell, row))
        if table.forest:
            cells += f'<td class="forest">{forest_rows[index]}</td>'
        is_indented = (row[0] or "").startswith(INDENT)
        row_class = ' class="below"' if is_indented else ""
        if (row[0] or "").startswith(2 * INDENT):
            row_class = ' class="below part"'
        body += f"<tr{row_class}>{cells}</tr>"
    table_class = ' class="wide"' if len(table.head) > MAX_COLUMNS else ""
    return f"<table{table_class}><thead><tr>{head}</tr></thead><tbody>{body}</tbody></table>"


def _cell(text: str | None) -> str:
    """Render a cell, with its number and its interval in spans that do not wrap."""
    html = ""
    for index, part in enumerate(UNBROKEN.split(DASH if text is None else text)):
        is_match = index % 2 == 1  # `split` alternates between other text and matches
        html += f"<span>{escape(part)}</span>" if is_match else escape(part)
    return f"<td>{html}</td>"


def _csv_link(table: Table, heading: str) -> str:
    """Return a link that holds the table as CSV, and so needs neither a script nor a server."""
    name = "-".join(re.findall(r"\w+", f"{heading} {table.head[0]}".lower()))[:80]
    data = b64encode(as_csv(table)).decode()
    return f'<a download="{name}.csv" href="data:text/csv;base64,{data}">Save as CSV</a>'


def _figure(chart: Chart | Plot | Survival) -> str:
    """Render a chart with its caption and legend."""
    legend_entries = []  # (CSS classes, name)
    if len(chart.lines) > 1:
        for number, name in enumerate(chart.lines):
            legend_entries.append((f"line {line_style(number)}", name))
    if isinstance(chart, Plot):
        picture = square_svg(chart)
        legend_entries.append(("diagonal", chart.diagonal))
    elif isinstance(chart, Survival):
        picture = f'{_scrolling(survival_svg(chart))}<p class="note">{escape(chart.note)}</p>'
    else:
        picture = svg(chart)
    template = ' <span><svg aria-hidden="true"><path class="{}" d="M0 4H22"/></svg> {}</span>'
    legend = "".join(template.format(style, escape(name)) for style, name in legend_entries)
    return f"<figure><figcaption>{escape(chart.title)}{legend}</figcaption>{picture}</figure>"
