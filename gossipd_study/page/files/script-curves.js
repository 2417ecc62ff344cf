// @ts-check
// One chart with the curves of the chosen runs, and a table of them for those who cannot see it.

import { thinned } from "./charts.js";
import { card, folded, h, live, notes, table } from "./elements.js";
import { select } from "./forms.js";
import { bokeh, colour, loadBokeh, newPlot } from "./plots.js";
import {
  TRAIN_LOSS,
  differingSettings,
  mainMetrics,
  scoreText,
  shortSettingText,
} from "./script-record.js";
import { Rounds } from "./script-rounds.js";

/**
 * @typedef {import("./script-record.js").Run} Run
 * @typedef {{ run: Run, colour: number }} Chosen
 * @typedef {import("./script-rounds.js").Axis} Axis
 *
 * @typedef {object} Curve
 * @property {number} row
 * @property {number} colour
 * @property {boolean} isPale
 * @property {[number, number][]} points
 * @property {[number, number][]} rings The point of the best model's round, if there is one.
 */

const HEIGHT_PX = 280;
const MAX_DOTS = 30; // a curve with more points gets none
const RING_PX = 13;
const TABLE_ROWS = 50;
const PALE_ALPHA = 0.4;
const AXES = { round: "Round", step: "Step", second: "Time (s)" };
const NOT_POSITIVE = "The log scale leaves out values of 0 or less";
const NO_CHOICE = "Choose runs in the table to see their curves.";
const NO_METRIC = "These runs have no curves. A script gives them with peer.step(loss=…), " +
  "peer.report or evaluate";
const NO_LIBRARY = "The chart's library could not be loaded. The table below has the figures";

export class Curves {
  choice = live(".row", this.drawChoice.bind(this));
  plot = h(".curves", { "aria-hidden": true, inert: true });
  legend = live("ul.curve-legend", drawLegend);
  remarks = live(".stack.close", drawRemarks);
  figures = live(".stack", drawFigures);
  folded = folded("Table", this.figures);
  element = card(
    "",
    h(".row.apart", h("h2", "Curves"), this.choice),
    this.remarks,
    this.plot,
    this.legend,
    this.folded,
  );
  /** @type {Chosen[]} */
  chosen = [];
  /** @type {Map<number, Rounds>} Of the chosen runs, by their numbers. */
  rounds = new Map();
  wantedMetric = "";
  /** @type {Axis} */
  axis = "round";
  isLog = false;
  addsTrainLoss = false;
  /** @type {{ lines: any, dots: any, rings: any, view: Promise<any> } | null} */
  drawing = null;
  drawn = "";

  constructor() {
    this.element.id = "curves";
    this.folded.addEventListener("toggle", () => this.draw());
    matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => this.drawAnew());
  }

  /** Replace the plot, whose colours and axes are fixed when it is made. */
  drawAnew() {
    this.drawing?.view.then((view) => view.remove());
    this.drawing = null;
    this.draw();
  }

  /** @param {Chosen[]} chosen */
  async show(chosen) {
    this.chosen = chosen;
    const before = this.rounds;
    this.rounds = new Map(chosen.map(({ run }) => [run.row, before.get(run.row) ?? new Rounds()]));
    await Promise.all(chosen.map(({ run }) => this.roundsOf(run).update(run)));
    await loadBokeh();
    if (this.chosen === chosen) this.draw(); // otherwise a later call draws
  }

  /** @param {Run} run */
  roundsOf(run) {
    return /** @type {Rounds} */ (this.rounds.get(run.row));
  }

  draw() {
    const names = this.metricNames();
    const metric = names.includes(this.wantedMetric) ? this.wantedMetric : names[0];
    const offersTrainLoss = metric !== TRAIN_LOSS && names.includes(TRAIN_LOSS);
    const curves = this.curvesOf(metric, { isPale: false });
    if (offersTrainLoss && this.addsTrainLoss) {
      curves.push(...this.curvesOf(TRAIN_LOSS, { isPale: true }));
    }
    const canDraw = Boolean(bokeh()?.Plotting);
    const problems = this.chosen.flatMap(({ run }) => {
      const { problem } = this.roundsOf(run);
      return problem ? [`The curves of run ${run.row} cannot be read: ${problem}`] : [];
    });
    if (this.chosen.length && !names.length && !problems.length) problems.push(NO_METRIC);
    if (!canDraw) problems.push(NO_LIBRARY);
    if (this.isLog && curves.some(({ points }) => points.some(([, value]) => value <= 0))) {
      problems.push(NOT_POSITIVE);
    }

    this.choice.show(names, metric, offersTrainLoss);
    this.remarks.show(problems, this.chosen.length ? "" : NO_CHOICE);
    this.legend.show(names.length ? legendEntries(this.chosen, curves) : []);
    this.plot.hidden = !names.length || !canDraw;
    this.folded.hidden = !names.length;
    if (this.folded.open) this.figures.show(curves, this.axis);
    if (!this.plot.hidden) this.drawLines(this.isLog ? curves.map(positivePart) : curves);
  }

  /**
   * @param {string} metric
   * @param {{ isPale: boolean }} style
   * @returns {Curve[]}
   */
  curvesOf(metric, { isPale }) {
    return this.chosen.map(({ run, colour }) => {
      const rounds = this.roundsOf(run);
      // Of a long run, not all rounds are read. The ring is then on the last one before the best.
      const untilBest = run.best && !isPale ? rounds.points(metric, this.axis, run.best.round) : [];
      const points = rounds.points(metric, this.axis);
      return { row: run.row, colour, isPale, points, rings: untilBest.slice(-1) };
    });
  }

  /** The metrics that the chosen runs have curves of, in the order of the table of runs. */
  metricNames() {
    const tables = [...this.rounds.values()].map(({ curves }) => {
      return Object.fromEntries([...curves.keys()].map((name) => [name, 0]));
    });
    const known = tables.flatMap((metrics) => Object.keys(metrics));
    const main = mainMetrics([...this.chosen.map(({ run }) => run.metrics), ...tables]);
    return [...new Set([...main, ...known])].filter((name) => known.includes(name));
  }

  /**
   * @param {string[]} names
   * @param {string} metric
   * @param {boolean} offersTrainLoss
   */
  drawChoice(names, metric, offersTrainLoss) {
    if (!names.length) return null;
    const onchange = () => {
      this.wantedMetric = choice.value;
      this.draw();
    };
    const choice = select({ id: "metric", value: metric, onchange }, names);
    const axis = select({ id: "axis", value: this.axis }, Object.entries(AXES));
    axis.addEventListener("change", () => {
      this.axis = axis.value;
      this.drawAnew();
    });
    return [
      h(".row", h("label", { htmlFor: "metric" }, "Metric"), choice),
      h(".row", h("label", { htmlFor: "axis" }, "Over"), axis),
      this.checkbox("isLog", "log-scale", "Log scale"),
      offersTrainLoss && this.checkbox("addsTrainLoss", "train-loss", "Training loss (pale)"),
    ];
  }

  /**
   * @param {"isLog" | "addsTrainLoss"} option
   * @param {string} id
   * @param {string} label
   */
  checkbox(option, id, label) {
    const box = h("input", { id, type: "checkbox", checked: this[option] });
    box.addEventListener("change", () => {
      this[option] = box.checked;
      this.drawAnew();
    });
    return h(".check", box, h("label", { htmlFor: id }, label));
  }

  /** @param {Curve[]} curves */
  drawLines(curves) {
    const wanted = JSON.stringify(curves);
    if (this.drawing && wanted === this.drawn) return;
    this.drawn = wanted;
    const lines = {
      xs: curves.map(({ points }) => points.map(([place]) => place)),
      ys: curves.map(({ points }) => points.map(([, value]) => value)),
      colour: curves.map((curve) => colour(`curve-${curve.colour}`)),
      alpha: curves.map(({ isPale }) => (isPale ? PALE_ALPHA : 1)),
    };
    // Without a dot, a curve of one point could not be seen.
    const dotted = [...curves.keys()].filter((place) => curves[place].points.length <= MAX_DOTS);
    const dots = {
      x: dotted.flatMap((place) => lines.xs[place]),
      y: dotted.flatMap((place) => lines.ys[place]),
      colour: dotted.flatMap((place) => lines.xs[place].map(() => lines.colour[place])),
      alpha: dotted.flatMap((place) => lines.xs[place].map(() => lines.alpha[place])),
    };
    const rings = {
      x: curves.flatMap((curve) => curve.rings.map(([place]) => place)),
      y: curves.flatMap((curve) => curve.rings.map(([, value]) => value)),
      colour: curves.flatMap((curve, place) => curve.rings.map(() => lines.colour[place])),
    };
    if (this.drawing) {
      this.drawing.rings.data = rings;
      this.drawing.lines.data = lines;
      this.drawing.dots.data = dots;
    } else {
      this.drawing = newDrawing(this.plot, { lines, dots, rings }, this);
    }
  }
}

/** @param {Curve} curve */
function positivePart(curve) {
  /** @param {[number, number]} point */
  const isPositive = ([, value]) => value > 0;
  const rings = curve.rings.filter(isPositive);
  return { ...curve, points: curve.points.filter(isPositive), rings };
}

/**
 * @param {HTMLElement} parent
 * @param {{ lines: object, dots: object, rings: object }} columns
 * @param {{ axis: Axis, isLog: boolean }} axes
 */
function newDrawing(parent, columns, { axis, isLog }) {
  const { ColumnDataSource, Plotting } = bokeh();
  const lines = new ColumnDataSource({ data: columns.lines });
  const dots = new ColumnDataSource({ data: columns.dots });
  const rings = new ColumnDataSource({ data: columns.rings });
  const x = axis === "second" ? "number" : "count";
  const plot = newPlot({ height: HEIGHT_PX, x, y: "number", ticks: 6, isLog });
  plot.x_range.range_padding = 0.02;
  plot.xaxes[0].setv({
    axis_label: AXES[axis].toLowerCase(),
    axis_label_text_color: colour("quiet"),
    axis_label_text_font_size: "12px",
    axis_label_text_font_style: "normal",
  });
  const color = { field: "colour" };
  const alpha = { field: "alpha" };
  const lineStyle = { source: lines, line_color: color, line_alpha: alpha, line_width: 2 };
  plot.multi_line({ field: "xs" }, { field: "ys" }, lineStyle);
  plot.scatter({ field: "x" }, { field: "y" }, { source: dots, color, alpha, size: 4 });
  const ringStyle = { line_color: color, line_width: 2, fill_alpha: 0, size: RING_PX };
  plot.scatter({ field: "x" }, { field: "y" }, { source: rings, ...ringStyle });
  // A view that is removed leaves elements behind, so each has a parent of its own.
  const holder = h("div");
  parent.replaceChildren(holder);
  return { lines, dots, rings, view: Plotting.show(plot, holder) };
}

/**
 * @param {string[]} problems
 * @param {string} hint
 */
function drawRemarks(problems, hint) {
  return [notes(problems, "attention"), hint && h("p.quiet", hint)];
}

/**
 * Tell the runs apart by what differs between them, as `gossipctl metrics --plot` does.
 * @param {Chosen[]} chosen
 * @param {Curve[]} curves
 */
function legendEntries(chosen, curves) {
  const differing = [...differingSettings(chosen.map(({ run }) => run))];
  return chosen.map(({ run, colour }, place) => {
    const words = run.name ? [run.name] : [];
    for (const [key, values] of differing) {
      if (values[place] != null) words.push(`${key}=${shortSettingText(values[place])}`);
    }
    const remarks = [run.missing && "incomplete", !curves[place].points.length && "no such curve"];
    if (curves[place].rings.length) remarks.push(`○ best: round ${run.best?.round}`);
    const remark = remarks.filter(Boolean).join(", ");
    return { row: run.row, colour, remark, text: words.join(", ") };
  });
}

/** @param {{ row: number, colour: number, remark: string, text: string }[]} entries */
function drawLegend(entries) {
  return entries.map(({ row, colour, remark, text }) => {
    const name = h("strong", `Run ${row}`, remark && ` (${remark})`);
    const entry = h("li", { title: text }, name, text && ` ${text}`);
    entry.style.setProperty("--curve", `var(--curve-${colour})`);
    return entry;
  });
}

/**
 * @param {Curve[]} curves
 * @param {Axis} axis
 */
function drawFigures(curves, axis) {
  const columns = curves.map(({ points }) => new Map(points));
  const places = [...new Set(columns.flatMap((values) => [...values.keys()]))];
  places.sort((one, other) => one - other);
  const rows = thinned(places, TABLE_ROWS).map((/** @type {number} */ place) => {
    return [place, ...columns.map((values) => scoreText(values.get(place)))];
  });
  const titles = curves.map(({ row, isPale }) => `Run ${row}${isPale ? ", training loss" : ""}`);
  return table("Figures of the curves", [AXES[axis], ...titles], rows);
}
