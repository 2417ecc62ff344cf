// @ts-check
// Changing a study that exists: the ways into an amendment, and a renamed site's way back.

import { ask } from "./dialogs.js";
import { card, h } from "./elements.js";
import { Activity, field, fieldError, select } from "./forms.js";
import { study } from "./study.js";
import { listed } from "./words.js";

const OPENING = "Opening the plan …";
const MIN_MASKED_SITES = 3; // of two, each could subtract its own part from the sum

export function amendButton() {
  return h("button", { id: "amend", onclick: askToAmend }, "Amend the study");
}

function askToAmend() {
  const step = select({ id: "amended-step" }, [
    ["", "Choose …"],
    ["outcome", "The outcome, or my file"],
    ["columns", "The columns"],
    ["study", "The sites, title, question or protection"],
  ]);
  const text =
    "The steps reopen with what you have entered. Sites that have joined then read what " +
    "has changed, and approve it. Finished runs stay.";
  const act = async () => {
    if (!step.value) throw fieldError("amended-step", "Choose where to begin.");
    await study.act("steps.amend", { step: step.value });
  };
  const content = [h("p", text), field("What do you want to change first?", step)];
  ask({ title: "Amend the study", content, confirm: "Reopen", act });
}

/** Stands above the reopened steps. */
export function amendingNote() {
  const activity = new Activity();
  const discard = () => study.act("steps.cancel");
  return h(
    ".note.row.apart",
    h("p", "You are amending the study. Nothing changes until you approve the new plan."),
    activity.button("Discard the changes", discard, { id: "discard", look: "plain" }),
    activity.element,
  );
}

/**
 * What the founder can do if sites that the study needs do not return.
 * @param {string[]} lost
 * @param {boolean} isMasked Whether the study has secure aggregation.
 */
export function lostSitesCard(lost, isMasked) {
  const activity = new Activity();
  const names = listed(lost);
  /** @type {string[]} */
  const all = study.status.study.sites;
  const own = study.status.site;
  const sites = [own, ...all.filter((site) => site !== own && !lost.includes(site))];
  const losesMasks = isMasked && sites.length < MIN_MASKED_SITES;
  /** @type {(id: string, label: string, form: object) => HTMLElement} */
  const button = (id, label, form) => {
    const amend = () => study.act("steps.amend", { step: "study", form });
    return activity.button(label, amend, { id, doing: OPENING });
  };
  const fewer = losesMasks
    ? button("without-lost", "Go on with two sites", { sites, secure_aggregation: false })
    : button("without-lost", `Go on without ${names}`, { sites });
  const onMasks =
    "Secure aggregation needs three sites. Two can go on only without it: " +
    "each then sees what the other's model has learned.";
  return card(
    `If ${names} cannot take part any more`,
    h("p", `The study needs ${names}, and waits while a site is away or has said no.`),
    h("p", "You can amend the study. It then starts anew, once its sites have approved."),
    losesMasks && sites.length > 1 && h("p", onMasks),
    activity.footer(
      button("replace-lost", "Name another site instead", { sites }),
      sites.length > 1 && fewer,
    ),
  );
}

/** For a site that the study no longer names. */
export function rejoinCard() {
  const activity = new Activity();
  const ticket = h("textarea", { id: "ticket", rows: 3, spellcheck: false });
  const rejoin = () => study.act("steps.rejoin", { text: ticket.value });
  const hint = "The founder then sends you a new one. Your data, matching and results stay.";
  return card(
    "Has the founder corrected your site's name?",
    field("Paste the new invitation", ticket, hint),
    activity.footer(activity.button("Use the invitation", rejoin, { id: "rejoin" })),
  );
}

/** For the same site, which gets no model from the study. */
export function validationHint() {
  const text =
    "To validate the study's model on your records, " +
    "ask one of its sites for the model's file, and choose ";
  const link = h("a", { href: "model.html" }, "Use a model");
  return study.status.study.has_model && h("p", text, link, ".");
}
