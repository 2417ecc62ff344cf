// Questions about the owner's data. The daemon uses the data only when all are answered.

import { card, folded, h, live } from "./elements.js";
import { errorOf, idOf } from "./forms.js";

const MANY = 4; // from so many codes on, one answer can be for all
const LABELS = {
  code: ["Yes, missing", "No, a real value"],
  spelling: ["Yes, the same", "No, different"],
  unit: ["Yes, the same", "No, but keep the numbers"],
  form: ["Yes, unknown", "No, they mean no"],
};

// `send` gets the answers by the questions' ids.
export function doubtsCard(activity, send) {
  const button = (label, doubts, isSo, id) => {
    const act = () => send(Object.fromEntries(doubts.map((one) => [one.id, isSo])));
    return activity.button(label, act, { id: idOf(isSo ? "yes" : "no", id), doing: "Reading your data again …" });
  };
  // For a code such as 300, which stands for every age over 89.
  const otherNumber = ({ id, cell, value, topic }) => {
    const input = h("input", { id: idOf("means", id), inputMode: "decimal", size: 6, "aria-label": topic === "unit" ? `The factor from ${cell} to ${value}` : `The number for which ${cell} stands` });
    const act = () => send({ [id]: input.value });
    return [activity.button(topic === "unit" ? "No, multiply by:" : "No, it stands for:", act, { id: idOf("other", id), doing: "Reading your data again …" }), input];
  };
  const row = ({ heading, question, value, id, cell, kinds = [], topic = value ? "spelling" : "code" }, doubts) => h(
    ".row.apart",
    { role: "group", "aria-label": `${heading}: ${question}` },
    h("div", h("strong", heading), h("p", question)),
    h(".row", button(LABELS[topic][0], doubts, true, id), button(LABELS[topic][1], doubts, false, id), kinds.includes("number") && topic !== "form" && otherNumber({ id, cell, value, topic })),
  );
  // A code that several columns share is one question, which stands in place of the first.
  const ask = (doubt, codes) => {
    const shared = codes.filter(({ cell, kinds }) => cell === doubt.cell && kinds.includes("category"));
    if (shared.length < 2 || !shared.includes(doubt)) return row(doubt, [doubt]);
    const heading = shared.map((one) => one.heading).join(", ");
    const question = `Does ${doubt.cell} stand for a missing value in all these columns?`;
    return doubt === shared[0] && h(
      ".stack.close",
      row({ heading, question, id: `all=${doubt.cell}` }, shared),
      folded(`Exceptions for ${doubt.cell}: answer these columns first`, shared.map((one) => row(one, [one]))),
    );
  };
  const element = live(".stack.doubts", (doubts) => {
    const codes = doubts.filter((one) => !one.value);
    return doubts.length > 0 && card(
      "Only you can tell",
      h("p.quiet", "Answer before you go on: a value that is misread spoils the results of all sites."),
      errorOf("doubts"),
      doubts.map((one) => ask(one, codes)),
      new Set(codes.map((one) => one.cell)).size > 1 && codes.length >= MANY && row({ heading: "All numbers above", question: "Do they stand for missing values?", id: "all" }, codes),
    );
  });
  return Object.assign(element, { id: "doubts", tabIndex: -1 });
}

// What the owner has said that cells stand for. `undo` gets the ids of the answers to take back.
export function answersCard(activity, undo) {
  const row = ({ id, heading, cell, value }) => {
    const text = cell === value ? `“${cell}” is read as it is.` : `“${cell}” is read as “${value}”.`;
    const button = activity.button("Undo", () => undo([id]), { id: idOf("undo", id), doing: "Reading your data again …" });
    return h(".row.apart", { role: "group", "aria-label": `${heading}: ${text}` }, h("div", h("strong", heading), h("p", text)), button);
  };
  return live(".stack.answers", (recodings = []) => recodings.length > 0 && card("Your answers", recodings.map(row)));
}
