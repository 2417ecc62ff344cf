// @ts-check
// The pictures of a study's answer, which the daemon draws on request.

import { daemon } from "./daemon.js";
import { drawing } from "./drawing.js";
import { card, fill, h, live, notes } from "./elements.js";

/** Return an element whose `show` takes the answer's sentences, and draws its picture. */
export function answerPicture() {
  return live(".stack", (/** @type {string[]} */ sentences) => {
    if (!sentences.length) return null;
    const place = h(".stack", { id: "picture" });
    daemon.call("job.picture").then(
      ({ html }) => fill(place, html && card("", drawing(html))),
      (error) => fill(place, notes([`The picture is missing: ${error.message}`], "attention")),
    );
    return place;
  });
}
