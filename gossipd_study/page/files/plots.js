// @ts-check
// What all charts share: the library that draws them, their colours, and axes that can be read.

const SCRIPTS = ["bokeh.min.js", "bokeh-api.min.js"];
const LABEL_GAP_PX = 12;
const DAY_MS = 86_400_000;
const PREFIXES = ["", "k", "M", "G", "T"];
const MIN_SHORTENED = 100_000; // smaller numbers are written in full
const MAX_PLAIN = 1e15;
const MIN_PLAIN = 1e-5;

/** @typedef {"number" | "count" | "bytes" | "time"} Unit A time is in Unix milliseconds. */

/** @type {Promise<void> | null} */
let loading = null;

/** @returns {any} The library, or undefined while it is not loaded. */
export const bokeh = () => /** @type {any} */ (window).Bokeh;

/** @param {string} name Of a variable in the style sheets. */
export function colour(name) {
  return getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();
}

/** Load the library. It is large, so pages do that after their first drawing. */
export function loadBokeh() {
  loading ??= loadScripts().finally(() => {
    if (!bokeh()?.Plotting) loading = null; // the next call tries again
  });
  return loading;
}

async function loadScripts() {
  for (const src of SCRIPTS) {
    const script = Object.assign(document.createElement("script"), { src });
    document.head.append(script);
    await new Promise((done) => {
      script.onload = done;
      script.onerror = done;
    });
  }
}

/**
 * Make an empty plot of Bokeh.
 * @param {{ height: number, x: Unit, y: Unit, ticks?: number, isLog?: boolean }} options
 */
export function newPlot({ height, x, y, ticks = 4, isLog = false }) {
  const plot = bokeh().Plotting.figure({
    height,
    sizing_mode: "stretch_width",
    tools: "",
    toolbar_location: null,
    x_axis_type: x === "time" ? "datetime" : "linear",
    y_axis_type: isLog ? "log" : "linear",
    // Sizes that hardly differ would need many digits, so their axis begins at 0.
    y_range: new (bokeh().DataRange1d)(y === "bytes" ? { start: 0 } : {}),
    background_fill_color: colour("card"),
    border_fill_color: colour("card"),
    outline_line_color: null,
    min_border_left: 46,
    min_border_right: x === "time" ? 26 : 12, // half of a label
  });
  // The formatter of a log axis draws powers, and would not ask `tickLabels`.
  if (isLog) plot.yaxes[0].formatter = new (bokeh().BasicTickFormatter)();
  styleAxis(plot.xaxes[0], x, ticks);
  styleAxis(plot.yaxes[0], y, ticks);
  for (const grid of [...plot.xgrids, ...plot.ygrids]) grid.grid_line_color = colour("grid");
  return plot;
}

/**
 * @param {any} axis
 * @param {Unit} unit
 * @param {number} ticks
 */
function styleAxis(axis, unit, ticks) {
  axis.setv({
    axis_line_color: null,
    minor_tick_line_color: null,
    major_tick_line_color: null,
    major_label_text_color: colour("quiet"),
    major_label_text_font_size: "11px",
    major_label_policy: new (bokeh().NoOverlap)({ min_distance: LABEL_GAP_PX }),
  });
  axis.ticker.desired_num_ticks = ticks;
  if (unit === "count" || unit === "bytes") axis.ticker.min_interval = 1;
  // Bokeh's own way to a custom format evaluates a string, which the page's policy forbids.
  axis.formatter.doFormat = (/** @type {number[]} */ values) => tickLabels(values, unit);
}

/**
 * Write the labels of one axis, all in the same form.
 * @param {number[]} ticks In rising order.
 * @param {Unit} unit
 * @returns {string[]}
 */
export function tickLabels(ticks, unit) {
  if (unit === "time") return timeLabels(ticks);
  const largest = Math.max(...ticks.map(Math.abs));
  // Twelve digits drop the rounding errors of ticks such as 3 × 0.1.
  const rounded = (/** @type {number} */ value) => Number(value.toPrecision(12));
  if (largest >= MAX_PLAIN || largest < MIN_PLAIN) {
    return ticks.map((tick) => (tick ? rounded(tick).toExponential() : "0"));
  }
  const isShortened = largest >= (unit === "bytes" ? 1000 : MIN_SHORTENED);
  const power = isShortened ? Math.floor(Math.log10(largest) / 3) : 0;
  const ending = PREFIXES[power] + (unit === "bytes" ? "B" : "");
  return ticks.map((tick) => (tick ? `${rounded(tick / 1000 ** power)} ${ending}`.trim() : "0"));
}

/** @param {number[]} ticks */
function timeLabels(ticks) {
  const span = ticks[ticks.length - 1] - ticks[0];
  /** @type {Intl.DateTimeFormatOptions} */
  const parts = {};
  if (span >= DAY_MS) Object.assign(parts, { day: "numeric", month: "short" });
  if (ticks.some((tick) => tick % DAY_MS) || span < DAY_MS) {
    Object.assign(parts, { hour: "2-digit", minute: "2-digit" });
  }
  if (ticks.some((tick) => tick % 60_000)) parts.second = "2-digit";
  const format = new Intl.DateTimeFormat("en-GB", parts);
  return ticks.map((tick) => (tick % 1000 ? "" : format.format(tick)));
}
