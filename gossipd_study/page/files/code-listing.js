// @ts-check
// The code that a job brings or offers: at first only its changes, and on request all of it.
//
// A line's number and sign have columns of their own, and the whole line has its colour. So a line
// that wraps stays marked, and no text can imitate a sign or a further line.

import { fill, h, setText } from "./elements.js";
import { plural } from "./words.js";

/**
 * @typedef {{ sign: string, text: string, number?: number }} Line
 * @typedef {{ heading: string, lines: Line[] }} CodeFile
 */

const CONTEXT_LINES = 3;
/** @type {Record<string, string>} */
const TAGS = { "+": "ins", "-": "del" };

/** @param {Line} line */
const isChanged = (line) => line.sign in TAGS;

/** @param {Line} line */
function drawLine({ sign, text, number }) {
  const margin = [h("span.number", number), h("span.sign", sign)];
  return h(`${TAGS[sign] ?? "div"}.line`, margin, h("code", text));
}

/**
 * Give each line its number in the new text. A removed one has none.
 * @param {Line[]} lines
 */
function numbered(lines) {
  let number = 0;
  return lines.map((line) => (line.sign === "-" ? line : { ...line, number: ++number }));
}

/**
 * The changed lines with their context, and a count in place of each run of other lines.
 * @param {Line[]} lines
 */
function drawChanges(lines) {
  const rows = [];
  let skipped = 0;
  const drawSkipped = () => skipped > 0 && h("p.skipped", plural(skipped, "unchanged line"));
  for (const [place, line] of lines.entries()) {
    const near = lines.slice(Math.max(0, place - CONTEXT_LINES), place + CONTEXT_LINES + 1);
    if (near.some(isChanged)) {
      rows.push(drawSkipped(), drawLine(line));
      skipped = 0;
    } else {
      skipped++;
    }
  }
  return [rows, drawSkipped()];
}

/**
 * @param {CodeFile} file
 * @param {boolean} isWhole
 */
function drawFile({ heading, lines }, isWhole) {
  const rows = isWhole ? numbered(lines).map(drawLine) : drawChanges(numbered(lines));
  return h("section.stack.tight", h("h3", heading), h(".code-lines", rows));
}

/** @param {{ files: CodeFile[], notes: string[] }} listing Of steps.approval. */
export function codeListing({ files, notes }) {
  const hasChanges = files.some((file) => file.lines.some(isChanged));
  const shownFiles = h(".stack.close");
  const toggle = h("button.plain", { id: "whole-code", onclick: () => show(!isWhole) });
  let isWhole = !hasChanges;
  /** @param {boolean} whole */
  const show = (whole) => {
    isWhole = whole;
    setText(toggle, isWhole ? "Show only the changes" : "Show the whole text");
    fill(shownFiles, files.map((file) => drawFile(file, isWhole)));
  };
  show(isWhole);
  const title = hasChanges ? "The code's changes since your last approval" : "The code";
  return h(
    "section.stack.close.code-listing",
    h(".row.apart", h("h2", title), hasChanges && toggle),
    shownFiles,
    notes.map((note) => h(note.startsWith(" ") ? "p.item" : "p", note.trim())),
  );
}
