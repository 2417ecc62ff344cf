// @ts-check
// The home page: this user's studies, and the ways to a further one.

import { daemon } from "./daemon.js";
import { ask } from "./dialogs.js";
import { $, badge, card, fill, h, heading, live, notes } from "./elements.js";
import { Activity, detailsForIt, field, fieldError } from "./forms.js";
import { askToDelete, askToDiscard } from "./home-deletion.js";
import { startView } from "./shell.js";
import { listed } from "./words.js";

/**
 * @typedef {object} Study A StudySummary of the API.
 * @property {string} job
 * @property {string} run
 * @property {string} title
 * @property {string[]} sites
 * @property {string} step
 * @property {string} state
 * @property {string} next_step
 * @property {boolean} needs_owner
 * @property {string} fingerprint
 *
 * @typedef {object} Directory A HomeDirectory of the API.
 * @property {string} directory
 * @property {string} path
 * @property {string} site
 * @property {string} problem
 * @property {boolean} is_running
 * @property {boolean} may_add
 * @property {Study[]} studies
 */

const OPENING = "Opening the study …";
const UNREADABLE = "gossipd may be starting or stopping for it. " +
  "If this lasts, send the details to your IT department, or delete the study.";

/** @type {Map<string, Activity>} By directory, so that an error outlasts a redrawing. */
const activities = new Map();
const outcome = h(".stack", { id: "outcome-of-deletion", role: "status" });
const directories = live(".stack", drawDirectories);

/** @param {Study} study */
const titleOf = (study) => study.title || "New study";

/**
 * Call a method that makes a one-time link, and return the address to go to.
 * @param {string} method
 * @param {object} params
 * @returns {Promise<URL>}
 */
async function linkFrom(method, params) {
  const link = new URL((await daemon.callSlow(method, params)).url);
  if (Number(link.port) === daemon.session.port) link.host = location.host;
  else link.searchParams.set("home", location.host);
  if (method === "home.join") link.searchParams.set("begin", "join");
  if (method === "home.new") link.searchParams.set("begin", "new");
  return link;
}

/**
 * Go to a study's page. Another daemon has another port, which an SSH tunnel lacks.
 * @param {string} method
 * @param {object} params
 */
async function enter(method, params) {
  const link = await linkFrom(method, params);
  if (!daemon.session.is_remote || link.host === location.host) {
    location.assign(link);
    return;
  }
  const { host } = daemon.session;
  const text = `If you reach “${host}” through SSH, this study needs a tunnel of its own. ` +
    "Type this into a further terminal on your own computer, with your usual login:";
  ask({
    title: "This study has its own page",
    content: [h("p", text), h("pre.wraps", `ssh -L ${link.port}:127.0.0.1:${link.port} ${host}`)],
    confirm: "Open the study",
    act: async () => location.assign(await linkFrom(method, params)), // the first may have ended
  });
}

/**
 * @param {Directory} entry
 * @param {Study} study
 * @param {Activity} activity
 */
function drawStudy(entry, study, activity) {
  const sites = study.sites.map((site) => (site === entry.site ? `${site} (you)` : site));
  const calmTone = study.step === "answer" ? "good" : "";
  const state = badge(study.state, study.needs_owner ? "attention" : calmTone);
  const label = entry.is_running || !study.needs_owner ? "Open" : "Resume";
  const open = () => enter("home.enter", { directory: entry.directory, job: study.job });
  return h(
    ".row.study",
    h(
      ".stack.tight",
      h(".row", h("h2", titleOf(study)), state),
      h("p.quiet", listed(sites)),
      h("p", study.next_step),
    ),
    activity.button(label, open, {
      id: `open-${entry.directory}-${study.job}`,
      look: study.needs_owner ? "main" : "",
      doing: OPENING,
      "aria-label": `${label} ${titleOf(study)}`,
    }),
  );
}

/** @param {Directory} entry */
function drawDirectory(entry) {
  const { directory, studies } = entry;
  const activity = activities.get(directory) ?? new Activity();
  activities.set(directory, activity);
  const titles = entry.problem
    ? "the study that cannot be read"
    : listed(studies.map((study) => `“${titleOf(study)}”`));
  /** @param {string[]} remarks */
  const onDeleted = async (remarks) => {
    await refresh();
    fill(outcome, notes([`You have deleted ${titles}.`], "good"), notes(remarks, "attention"));
  };
  const add = activity.button(
    "New study with these sites",
    () => enter("home.new", { directory }),
    { id: `add-${directory}`, look: "plain", doing: OPENING },
  );
  const remove = activity.button(
    studies.length > 1 ? `Delete these ${studies.length} studies` : "Delete",
    () => askToDelete(directory, titles, onDeleted),
    { id: `delete-${directory}`, look: "plain" },
  );
  if (entry.problem) {
    const details = detailsForIt(`${entry.path}\n${entry.problem}`);
    const open = activity.button("Try to open it", () => enter("home.enter", { directory }));
    const footer = activity.footer(remove, open);
    return card("A study cannot be read now", h("p", UNREADABLE), details, footer);
  }
  const draft = studies.find((study) => study.job && !study.run);
  const discard = draft && activity.button(
    "Discard the draft",
    async () => askToDiscard(directory, titleOf(draft), draft.fingerprint, refresh),
    { id: `discard-${directory}`, look: "plain" },
  );
  return card(
    "",
    studies.map((study) => drawStudy(entry, study, activity)),
    activity.element,
    h(".row.later", entry.may_add && add, discard, remove),
  );
}

/** @param {Directory[]} entries */
function drawDirectories(entries) {
  return entries.length > 0 ? entries.map(drawDirectory) : h("p.lead", "You have no study yet.");
}

function joinCard() {
  const activity = new Activity();
  const ticket = h("textarea", { id: "ticket", rows: 4, spellcheck: false });
  const join = () => {
    if (!ticket.value.trim()) throw fieldError("ticket", "Paste the invitation that you got.");
    return enter("home.join", { text: ticket.value });
  };
  return card(
    "Join a study",
    field("Your invitation", ticket, "Paste the whole message. You agree to nothing yet."),
    activity.footer(activity.button("Join", join, { id: "join", doing: OPENING })),
  );
}

function newCard() {
  const activity = new Activity();
  const begin = () => enter("home.new", {});
  return card(
    "Start a new study",
    h("p", "Begin with your own records, then invite other sites."),
    activity.footer(activity.button("New study", begin, { id: "new", doing: OPENING })),
  );
}

function modelCard() {
  const link = h("a", { id: "use-model", href: "model.html" }, "Use a model");
  return card("", h("p", link, " for one record, or validate it on your table."));
}

async function refresh() {
  directories.show(await daemon.callSlow("home.list", {}));
  document.title = "Your studies – gossipd";
  const main = $("step");
  if (!main || main.dataset.step) return;
  const further = h(".pair", joinCard(), h(".stack", newCard(), modelCard()));
  fill(main, heading("Your studies", ""), outcome, directories, further);
  main.dataset.step = "home";
}

startView("All studies", { onStatus: refresh, isOfUser: true });
