// @ts-check
// The view "Use a model": of a study's run (model.html?run=…), or from a file. It joins nothing.

import { daemon } from "./daemon.js";
import { $, card, facts, fill, h, heading, notes } from "./elements.js";
import { Activity, field, select } from "./forms.js";
import { recordCard } from "./model-record.js";
import { validationCard } from "./model-validation.js";
import { whereFilesGo } from "./place.js";
import { startView } from "./shell.js";
import { chooser } from "./transfers.js";
import { listed } from "./words.js";

/**
 * @typedef {object} Origin
 * @property {string} network
 * @property {string[]} signed_by
 * @property {string[]} trained_by
 * @property {string} exported_by
 * @property {string[]} warnings
 *
 * @typedef {object} Model A result of model.describe.
 * @property {string} title
 * @property {string} run
 * @property {string} predicts
 * @property {string} needs
 * @property {string} obstacle
 * @property {import("./model-record.js").Field[]} fields
 * @property {string[]} sites
 * @property {Origin} origin
 *
 * @typedef {{model: string} | {run: string}} Source The parameter that names a model.
 */

const TITLE = "Use a model";
const OPENING = "Checking the model …";
const COMPARE = "Anybody can give a site any name. To be sure, ask one of these sites whether " +
  "its page shows the same network under “Use the model”.";

const activity = new Activity();
let hasBegun = false;

/**
 * @param {string} label
 * @param {string} look
 */
function modelChooser(label, look) {
  const use = (/** @type {string} */ model) => open({ model });
  return chooser(activity, label, use, { id: "choose-model", look, doing: OPENING });
}

function drawStart() {
  return [
    heading(TITLE, "Get its answer for one record, or validate it on yours. You join nothing."),
    card(
      "From a file",
      h("p", "Choose the file that ends with .safetensors. No code in it is run."),
      h("p.quiet", whereFilesGo()),
      activity.footer(modelChooser("Choose a model", "main")),
    ),
    card("From one of your studies", h("p", "Open the study, and choose “Use the model”.")),
  ];
}

/** @param {Source} source */
async function open(source) {
  /** @type {Model} */
  const model = await daemon.callSlow("model.describe", source);
  const isFile = "model" in source;
  // The address names what is shown, also after the study has begun another run.
  const address = new URL(location.href);
  address.searchParams.set("run", model.run);
  if (isFile) address.searchParams.delete("run");
  history.replaceState(null, "", address);

  // A script's run is not called by its version, and the file lacks its number.
  const run = model.run && `Run ${model.obstacle ? model.run : model.run.split("-")[0]}`;
  const lead = "Its answers are for research, not for decisions about patients.";
  fill(
    $("step"),
    h(
      ".stack.tight",
      h("p.above", [model.title, run].filter(Boolean).join(" · ")),
      heading(`A model that predicts ${model.predicts}`, lead),
    ),
    drawOrigin(model.origin),
    drawUses(model, isFile ? source : { run: model.run }),
  );
  document.querySelector("h1")?.focus();
}

/** @param {Origin} origin */
function drawOrigin(origin) {
  const signers = listed(origin.signed_by);
  const proved = facts([
    ["The file", "is unchanged since its export"],
    ["Trained by", listed(origin.trained_by)],
    ["Exported by", origin.exported_by],
    ["Network", origin.network],
  ]);
  return card(
    signers ? `Signed by ${signers}` : "Not signed by its sites",
    notes(origin.warnings, "attention"),
    origin.network && [proved, h("p.quiet", COMPARE)],
    activity.element,
    h(".row", modelChooser("Choose another model", "plain")),
  );
}

/**
 * @param {Model} model
 * @param {Source} source
 */
function drawUses(model, source) {
  if (model.obstacle) return notes([model.obstacle], "attention");
  const site = select({ id: "site" }, [["", "A site outside the study"], ...model.sites]);
  const hint = "The model allows for a site's usual level of the outcome.";
  return [
    model.sites.length > 0 && card("", field("The records are from", site, hint)),
    recordCard(model, source, site),
    validationCard(model, source, site),
  ];
}

function onStatus() {
  document.title = `${TITLE} · gossipd`;
  if (hasBegun) return;
  hasBegun = true;
  if (daemon.isReadOnly) {
    fill($("step"), heading(TITLE, "This page is read-only. Ask its owner for the model's file."));
    return;
  }
  const run = new URLSearchParams(location.search).get("run");
  if (run === null) {
    fill($("step"), drawStart());
    return;
  }
  fill($("step"), heading(TITLE), activity.footer(modelChooser("Choose another model", "plain")));
  activity.run(OPENING, () => open({ run }));
}

startView(TITLE, { onStatus, isOfUser: true });
