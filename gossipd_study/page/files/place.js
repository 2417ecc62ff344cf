// @ts-check
// Where gossipd runs, and how its owner gets back to it. Behind an SSH tunnel that is not the
// browser's computer, which the page cannot always tell. So these texts name the computer.

import { daemon } from "./daemon.js";
import { folded, h } from "./elements.js";

/** @returns {string} */
export function computer() {
  const host = daemon.session?.host;
  return host ? `the computer “${host}”` : "the computer that runs it";
}

/** @returns {string} What happens to a file that the owner chooses. */
export function whereFilesGo() {
  return `A file that you choose is copied to gossipd on ${computer()}, and to no other site. ` +
    "Your own file is not changed.";
}

/** @returns {HTMLElement} How to resume, folded. */
export function howToResume() {
  const command = daemon.session?.command;
  const cause = `gossipd ends when ${computer()} restarts, and on some computers when you log ` +
    "out. That deletes nothing, but gossipd does not start again by itself, and others may wait.";
  const remedy = command
    ? "To go on, type this into a terminal there. Keep a note of it:"
    : "To go on, open gossipd there as you did at first. Your invitation says how.";
  return folded(
    "After a restart or a logout",
    h("p", cause),
    h("p", remedy),
    command && h("pre.wraps", command),
    h("p", "If you have several studies, then resume each under “All studies”."),
  );
}
