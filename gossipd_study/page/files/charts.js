// Quiet line charts, each with a table of the same figures for those who cannot see them.

import { fillTable, h, table } from "./elements.js";

const POINTS = 400;
const ROWS = 50; // of a table
const colour = (name) => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();

export class Chart {
  // `lines`: {name: label}; rows passed to `show` have these names, and `x`.
  constructor(parent, { title, lines, x = "round", isTime = false }) {
    Object.assign(this, { lines, x, isTime });
    const labels = Object.values(lines);
    const legend = h(".legend.quiet", labels.length > 1 && labels.map((label) => h("span", label)));
    this.table = h("details", { ontoggle: () => this.fill() }, h("summary", "Table"), table(title, [], []));
    const plot = h(".plot", { "aria-hidden": true, inert: true });
    this.figure = parent.appendChild(h("figure", { hidden: true }, h("figcaption", title, legend), plot, this.table));
    this.rows = [];
  }

  draw() {
    const { Plotting, ColumnDataSource } = window.Bokeh;
    const names = Object.keys(this.lines);
    this.source = new ColumnDataSource({ data: this.columns() });
    const plot = Plotting.figure({
      height: 170, sizing_mode: "stretch_width", tools: "", toolbar_location: null,
      x_axis_type: this.isTime ? "datetime" : "linear",
      background_fill_color: colour("card"), border_fill_color: colour("card"), outline_line_color: null,
      min_border_left: 46, min_border_right: 6,
    });
    names.forEach((name, place) => {
      const line_color = colour(["first", "second"][place]);
      const style = { source: this.source, line_color, line_width: place ? 2.5 : 1.8 };
      if (this.isTime) plot.step({ field: "x" }, { field: name }, "after", style);
      else plot.line({ field: "x" }, { field: name }, style);
    });
    for (const axis of [...plot.xaxes, ...plot.yaxes]) {
      axis.axis_line_color = axis.minor_tick_line_color = axis.major_tick_line_color = null;
      axis.major_label_text_color = colour("quiet");
      axis.major_label_text_font_size = "11px";
      if (axis.ticker) axis.ticker.desired_num_ticks = 4;
    }
    if (this.isTime) {
      plot.yaxes[0].ticker.min_interval = 1; // members are counted
      Object.assign(plot.xaxes[0].formatter, { milliseconds: "%T", seconds: "%T", minsec: "%T", minutes: "%H:%M", hours: "%H:%M" });
    }
    for (const grid of [...plot.xgrids, ...plot.ygrids]) grid.grid_line_color = colour("grid");
    Plotting.show(plot, this.figure.querySelector(".plot"));
  }

  show(rows) {
    const known = rows.filter((row) => Object.keys(this.lines).some((name) => row[name] != null));
    this.rows = thinned(known, POINTS);
    this.figure.hidden = !this.rows.length;
    if (this.source) this.source.data = this.columns();
    else if (this.rows.length && window.Bokeh) this.draw(); // without Bokeh, the tables remain
    this.fill();
  }

  columns() {
    const names = ["x", ...Object.keys(this.lines)];
    return Object.fromEntries(names.map((name) => [name, this.rows.map((row) => row[name] ?? NaN)]));
  }

  fill() {
    if (!this.table.open) return;
    const cell = (value) => (value == null ? "–" : Number(value.toPrecision(4)));
    const at = (x) => (this.isTime ? new Date(x).toLocaleTimeString() : x);
    const rows = thinned(this.rows, ROWS).map((row) => [at(row.x), ...Object.keys(this.lines).map((n) => cell(row[n]))]);
    fillTable(this.table.querySelector("table"), [this.x, ...Object.values(this.lines)], rows);
  }
}

// At most `count` of the rows, evenly spread, with the last one.
export function thinned(rows, count) {
  const step = Math.ceil(rows.length / count) || 1;
  return rows.filter((_, place) => (rows.length - 1 - place) % step === 0);
}
