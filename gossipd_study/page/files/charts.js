// Quiet line charts, each with a table of the same figures for those who cannot see them.

import { fillTable, h, table } from "./elements.js";
import { colour, newPlot } from "./plots.js";

const POINTS = 400;
const ROWS = 50; // of a table

export class Chart {
  // `lines`: {name: label}; rows passed to `show` have these names, and `x`.
  constructor(parent, { title, lines, x = "round", isTime = false, unit = "number" }) {
    Object.assign(this, { lines, x, isTime, unit });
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
    const plot = newPlot({ height: 170, x: this.isTime ? "time" : "count", y: this.unit });
    names.forEach((name, place) => {
      const line_color = colour(["first", "second"][place]);
      const style = { source: this.source, line_color, line_width: place ? 2.5 : 1.8 };
      if (this.isTime) plot.step({ field: "x" }, { field: name }, "after", style);
      else plot.line({ field: "x" }, { field: name }, style);
    });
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
