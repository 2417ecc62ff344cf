// Where the study stands, whom it waits for, and what this site can do meanwhile.

import { amendButton, lostSitesCard, rejoinCard, validationHint } from "./amending.js";
import { showTerms } from "./approval.js";
import { daemon } from "./daemon.js";
import { ask } from "./dialogs.js";
import { badge, card, h, list, live, progressBar, setText } from "./elements.js";
import { Activity, field, idOf } from "./forms.js";
import { askToInvite, invitationOf, invitingCard, showInvitation } from "./invitations.js";
import { reachButton } from "./reach.js";
import { otherDataChooser } from "./records.js";
import { study } from "./study.js";
import { refusalButton } from "./withdrawal.js";
import { asTitle, capital, duration, listed, shownJob } from "./words.js";

const NOT_HERE_YET = ["not invited", "not joined"];
const ON_THE_WAY = [...NOT_HERE_YET, "has not approved", "not linked", "not ready", "not shown", "not known", "not in the study"];
export const GONE = ["has withdrawn", "has declined"];
const ONCE_MORE = "Come back when all sites have joined: with secure aggregation, you then approve who takes part.";
const UNMASKED = "With only two sites, totals are not masked: the other site learns your counts and sums.";
const IF_ENDED = "If the study has ended, you can delete it and gossipd's copy of your data under “All studies”, which the command gossipd open shows.";
const BACKGROUND = "You can close this page: gossipd works in the background. Leave the computer that runs gossipd on until all sites have the answer.";

export function sitesStep() {
  const activity = new Activity();
  const [above, title, lead] = [h("p.above"), h("h1", { tabIndex: -1, "aria-live": "polite" }), h("p.lead")];
  const progress = live(".stack", (text, share) => text && card("", progressBar(text, share)));
  const reminder = h("p.note");
  const background = h("p.quiet");
  const inviting = live(".stack", (isDue) => isDue && invitingCard());
  const sites = live(".stack", drawSites);
  const waysOn = live(".stack", (lost, isMasked) => lost.length > 0 && lostSitesCard(lost, isMasked));
  const rejoining = live(".stack", (isOutside) => isOutside && [rejoinCard(), validationHint()]);
  const remarks = live(".stack", (lines) => lines.length > 0 && card("About your data and this plan", list(lines)));
  const actions = live(".row.later", (can) => drawActions(activity, can));
  const update = ({ train, paused, entry, learner, sums }) => {
    const { status, may } = study;
    const isDue = Boolean(may.invite) && status.sites.some((site) => site.expected && site.state === "not invited");
    const isTraining = status.step === "train";
    const join = entry && !entry.joined && (entry.job || (learner && entry.run));
    setText(above, status.study?.title ?? "");
    setText(title, join ? `Your site does not take part in this ${shownJob.noun}` : asTitle(status.sentence));
    setText(lead, join ? status.study.purpose : status.advice);
    progress.show(...(isTraining ? howFar(status, train, paused) : []));
    const isEarly = status.sites.some((site) => site.expected && NOT_HERE_YET.includes(site.state));
    setText(reminder, sums && isEarly && !status.is_abandoned ? ONCE_MORE : "");
    setText(background, status.is_abandoned ? IF_ENDED : BACKGROUND);
    inviting.show(isDue);
    sites.show(listedSites());
    remarks.show((!isTraining && study.state?.form.epsilon && study.state.draft?.notes) || []);
    if (daemon.isReadOnly) return;
    waysOn.show(may.amend && !may.begin_without.length ? status.lost : [], Boolean(sums));
    rejoining.show(may.rejoin);
    const isMisfit = status.sites.some((site) => site.is_own && site.state === "data do not fit");
    // While training goes well, nothing invites the owner to disturb it.
    const offered = isTraining && status.tone !== "attention" && !paused ? { withdraw: may.withdraw, amend: may.amend } : { ...may, invite: may.invite && !isDue };
    actions.show({ ...offered, join, isMisfit, resume: paused, pause: train.state === "training" && !paused });
  };
  const top = h(".stack.tight", above, title, lead);
  return { content: [top, progress, inviting, rejoining, sites, waysOn, reminder, remarks, activity.element, actions, background], update };
}

// The text and the share of the progress bar.
function howFar({ round, rounds, tone }, { left_s: left, features, state }, paused) {
  if (features) return [`Preparing record ${features.done} of ${features.total}`, features.done / features.total];
  if (round && round < rounds && !state.startsWith("finished")) {
    return [`Round ${round} of ${rounds}${left && !paused ? ` · time left for training: ${duration(left)}` : ""}`, round / rounds];
  }
  if (tone === "attention" || paused || ["off", "stopped", "paused"].includes(state)) return [];
  return [round || !rounds ? "The sites compute the answer …" : "Preparing the first round …"];
}

function remarkOn({ state, detail, expected, on_roster: isOnRoster }) {
  if (expected) return capital(detail);
  if (isOnRoster || GONE.includes(state)) return `The ${shownJob.noun} does not wait for this site.`;
  if (study.status.study.is_closed) return `It takes part only if the founder repeats the ${shownJob.noun} with it, and the others approve.`;
  return `Not named in the ${shownJob.noun}: it can train and get the model, but is in no total.`;
}

export const listedSites = () => study.status.sites.map((site) => ({ ...site, remark: remarkOn(site), isInvited: Boolean(invitationOf(site.name)) }));

export function drawSites(sites) {
  const row = ({ name, state, remark, is_own: isOwn, isInvited }) => h(
    "li.row",
    h("div", h("strong", name), isOwn && h("span.quiet", " (you)"), h("p.quiet", remark)),
    isInvited && h("button", { id: idOf("invitation", name), onclick: () => showInvitation(name) }, "Show invitation", h("span.unseen", ` for ${name}`)),
    badge(capital(state), state === "ready" ? "good" : ON_THE_WAY.includes(state) ? "" : "attention"),
  );
  return sites.length > 0 && card("Sites", h("ul.sites", sites.map(row)));
}

function drawActions(activity, can) {
  const call = (method, params) => () => daemon.call(method, params);
  return [
    can.join && activity.button("Take part", call("job.join", { name: can.join }), { id: "join", look: "main" }),
    can.resume && activity.button("Resume", call("train.resume"), { id: "pause", look: "main" }),
    can.pause && activity.button("Pause", call("train.pause"), { id: "pause" }),
    beginButton(can),
    laterActions(activity, can),
  ];
}

export function beginButton({ begin_without: without }) {
  return without?.length > 0 && h("button", { id: "begin", onclick: () => askToBegin(without) }, `Begin without ${listed(without)}`);
}

// What an owner can also do when the study has its answer.
export function laterActions(activity, can) {
  return [
    can.repeat && h("button", { id: "repeat", onclick: askToRepeat }, `Repeat the ${shownJob.noun}`),
    can.amend && amendButton(),
    can.isMisfit && can.rematch && activity.button("Check the columns", () => study.act("steps.rematch"), { id: "rematch", look: "main" }),
    can.choose_data && otherDataChooser(activity, can.isMisfit && !can.rematch ? "main" : "plain"),
    can.invite && h("button.plain", { id: "invite-again", onclick: askToInvite }, "New invitation"),
    can.invite && reachButton(activity),
    !daemon.isReadOnly && study.status.study && activity.button(`The ${shownJob.noun}'s terms`, showTerms, { id: "terms", look: "plain" }),
    refusalButton(activity),
  ];
}

const onMasks = (sites) => (sites === 2 && study.status.study.has_totals ? UNMASKED : "");

function askToBegin(without) {
  const shown = study.status.fingerprint;
  const text = "The answer will rest on the other sites, which may be asked to approve again. To include a late site, repeat the study afterwards.";
  const warning = h("p.note.attention", onMasks(study.status.sites.filter((site) => site.expected).length - without.length));
  ask({ title: `Begin without ${listed(without)}?`, content: [h("p", text), warning], confirm: "Begin", act: () => study.act("steps.begin", { without, shown }) });
}

function askToRepeat() {
  const shown = study.status.fingerprint;
  const others = study.status.sites.filter((site) => !site.is_own && site.is_site && !GONE.includes(site.state));
  const boxes = others.map(({ name }) => h("input", { id: idOf("with", name), type: "checkbox", checked: !study.status.dropped.includes(name), value: name }));
  const warning = h("p.note.attention", { role: "status" });
  const onchange = () => setText(warning, onMasks((study.status.withdrawal ? 0 : 1) + boxes.filter((box) => box.checked).length));
  onchange();
  const content = [
    h("p", `The sites approve again, and the ${shownJob.noun} runs anew on the data that they have chosen by then. Finished runs stay on every site's page.`),
    boxes.length > 0 && h("fieldset.stack.close", { onchange }, h("legend", "With these sites"), boxes.map((box) => field(box.value, box))),
    warning,
  ];
  const add = others.filter((site) => !site.on_roster).map((site) => site.name);
  const act = () => study.act("steps.repeat", { add, shown, without: boxes.filter((box) => !box.checked).map((box) => box.value) });
  ask({ title: `Repeat the ${shownJob.noun}?`, content, confirm: "Repeat", act });
}
