// @ts-check
// An owner's records beside a model. The daemon keeps no corrections, so this holds them.

import { daemon } from "./daemon.js";
import { entry } from "./records.js";

/**
 * @typedef {object} Settings As in model.match.
 * @property {Record<string, string>} names
 * @property {Record<string, Record<string, string | string[]>>} values
 * @property {Record<string, number>} factors
 * @property {Record<string, string[]>} missing
 * @property {string[]} unmeasured
 * @property {string[]} dismissed
 *
 * @typedef {object} Correction Of one column, as in steps.match.
 * @property {string} [heading]
 * @property {Record<string, string>} [values]
 * @property {number} [factor]
 * @property {boolean} [unmeasured]
 *
 * @typedef {object} Changes As in steps.match.
 * @property {Record<string, Correction>} [columns]
 * @property {object} [reading]
 * @property {Record<string, boolean | string>} [answers]
 *
 * @typedef {{id: string, name: string, heading: string, cell: string, value: string,
 *   topic?: string}} Doubt
 * @typedef {{value: string, yours: string}} Value
 * @typedef {{name: string, heading: string, problems: string[], values: Value[]}} Column
 *
 * @typedef {object} Match
 * @property {boolean} fits
 * @property {string} summary
 * @property {string[]} problems
 * @property {string[]} notes
 * @property {string[]} headings
 * @property {string[][]} rows
 * @property {Column[]} columns
 */

/**
 * Replace a decimal comma. 1,200 stays, and is refused, because it may mean 1200.
 * @param {string} text
 */
function withPoint(text) {
  return /^[+-]?[1-9]\d{0,2},\d{3}$/.test(text) ? text : text.replace(",", ".");
}

export class Matching {
  /** @type {Settings} */
  settings = { names: {}, values: {}, factors: {}, missing: {}, unmeasured: [], dismissed: [] };
  /** @type {{name: string, doubts?: Doubt[]}} */
  file = { name: "" };
  /** @type {Match | null} */
  match = null;

  /**
   * @param {import("./model.js").Source} source
   * @param {string} upload
   */
  constructor(source, upload) {
    this.files = { ...source, upload };
  }

  get doubts() {
    return (this.file.doubts ?? []).filter(({ id }) => !this.settings.dismissed.includes(id));
  }

  /**
   * Read the records again, with further corrections.
   * @param {Changes} changes
   */
  async correct({ columns = {}, reading = {}, answers = {} }) {
    Object.assign(this.settings, reading);
    for (const [name, correction] of Object.entries(columns)) this.correctColumn(name, correction);
    for (const doubt of this.doubts) {
      if (doubt.id in answers) this.settle(doubt, answers[doubt.id]);
    }
    const reply = await daemon.callSlow("model.match", { ...this.files, settings: this.settings });
    this.file = reply.file;
    this.match = reply.match;
  }

  /** @param {string} name */
  column(name) {
    return this.match?.columns.find((column) => column.name === name);
  }

  /**
   * @param {string} name
   * @param {Correction} correction
   */
  correctColumn(name, correction) {
    const { names, values, factors } = this.settings;
    const shown = this.column(name)?.heading;
    const heading = correction.heading ?? shown;
    // What was said of one of the owner's columns does not hold for another.
    if (correction.unmeasured || heading !== shown) {
      for (const part of [names, values, factors]) delete part[name];
    }
    this.settings.unmeasured = this.settings.unmeasured.filter((other) => other !== name);
    if (correction.unmeasured) {
      this.settings.unmeasured.push(name);
      return;
    }
    if (heading) names[name] = heading;
    if (correction.values) values[name] = correction.values;
    if (correction.factor) factors[name] = correction.factor;
  }

  /**
   * @param {Doubt} doubt
   * @param {boolean | string} answer Yes, no, the number for which a code stands, or a factor.
   */
  settle({ id, name, heading, cell, value, topic }, answer) {
    const { dismissed, missing, values } = this.settings;
    if (answer === false) {
      dismissed.push(id);
    } else if (answer === true && !value) {
      missing[heading] = [...(entry(missing, heading) ?? []), cell];
    } else {
      let meaning = answer === true ? value : withPoint(answer.trim());
      if (answer !== true && !(meaning && Number.isFinite(Number(meaning)))) {
        throw new Error(`Enter the number for which ${cell} stands, such as 91 or 0.5.`);
      }
      if (answer !== true && topic === "unit") meaning = `${meaning} x ${value}`;
      const matched = (this.column(name)?.values ?? []).filter(({ yours }) => yours);
      /** @type {Record<string, string | string[]>} */
      const words = Object.fromEntries(matched.map((pair) => [pair.value, pair.yours]));
      Object.assign(words, entry(values, name));
      const others = [entry(words, meaning) ?? []].flat().filter((word) => word !== meaning);
      values[name] = { ...words, [meaning]: others.length ? [...others, cell] : cell };
    }
  }
}
