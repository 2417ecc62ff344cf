// The dashboard's page: asks the daemon for its state, and shows it.

import { Chart, fillTable } from "./charts.js";
import { Daemon } from "./daemon.js";
import { Overlay } from "./overlay.js";
import { clock, duration, percent, plural, sentence, size } from "./words.js";

const STATUS_MS = 2000;
const CHARTS_MS = 3000;
const MEMBERS_MS = 300;
const PRIVACY_MS = 60_000;
const LONGEST_PAUSE_MS = 5000;
const LATE_MS = 10_000;
const LATE = "gossipd has not answered for a while, so this page is out of date. On its machine, run: gossipctl doctor";
const POINTS = 300; // of the rounds before the page was opened
const MOST_ROUNDS = 3000;
const EVENTS = 6;
const $ = (id) => document.getElementById(id);

const state = { status: null, rounds: [], run: "", title: "", live: [], events: [] };
const overlay = new Overlay($("overlay"));
let charts = {};

const daemon = new Daemon({
  onOpen: () => begin().catch(() => {}),
  onEvent: (event) => follow(event),
  onLost: (text) => {
    showHeadline(text, "attention");
    $("actions").hidden = true;
  },
});

// One call at a time for each of these, at most so often, and none while nobody looks. What always takes
// long (the members of a large network) is done less often; one slow answer changes nothing.
function regularly(pause, act) {
  let timer = null;
  let isWanted = false;
  let took = [0, 0]; // the last two calls
  const run = async () => {
    isWanted = false;
    const began = performance.now();
    if (!document.hidden) await act().catch(() => {});
    took = [took[1], performance.now() - began];
    timer = null;
    if (isWanted) want(); // the answer may be older than what has happened meanwhile
  };
  const want = () => {
    isWanted = true;
    timer ??= setTimeout(run, Math.max(pause, Math.min(LONGEST_PAUSE_MS, 10 * Math.min(...took))));
  };
  return want;
}

const askStatus = regularly(100, showStatus);
const askMembers = regularly(MEMBERS_MS, showMembers);
const askPrivacy = regularly(1000, showPrivacy);
const redraw = regularly(CHARTS_MS, async () => showCharts());

// The charts' library is large, so it comes after the first drawing.
async function loadBokeh() {
  for (const src of window.Bokeh ? [] : ["bokeh.min.js", "bokeh-api.min.js"]) {
    const script = Object.assign(document.createElement("script"), { src });
    document.head.append(script);
    await new Promise((done) => (script.onload = script.onerror = done));
  }
}

async function begin() {
  $("actions").hidden = daemon.isReadOnly;
  await Promise.all([showStatus(), showMembers()]);
  await loadBokeh();
  const { events } = await daemon.call("events.list", { limit: 1000, prefix: "member." });
  state.live = liveMembers(events, state.status.members);
  const { events: recent } = await daemon.call("events.list", { limit: 500 });
  state.events = recent.filter(sentence).slice(-EVENTS);
  showEvents();
  await loadRounds();
  showJob().catch(() => {});
  askPrivacy();
}

async function loadRounds() {
  const { history } = await daemon.call("metrics.get", { points: POINTS });
  state.rounds = history.map(point);
  showCharts();
}

function follow(event) {
  if (event.kind === "train.round") {
    state.rounds.push(point({ at: event.at, ...event.data }));
    if (state.rounds.length > MOST_ROUNDS) state.rounds = state.rounds.filter((_, place) => place % 2);
    redraw();
    return;
  }
  if (event.kind.startsWith("member.") || event.kind.startsWith("link.")) {
    askMembers();
    redraw();
  }
  if (event.kind.startsWith("job.")) showJob().catch(() => {});
  askStatus();
  if (!sentence(event) || state.events.some((known) => known.seq === event.seq)) return;
  state.events = [...state.events, event].slice(-EVENTS);
  showEvents();
}

const megabytes = (bytes) => (bytes == null ? null : bytes / 1e6);
const point = (row) => ({
  ...row,
  x: row.round,
  rate: row.round_s ? 1 / row.round_s : null,
  sent: megabytes(row.bytes_sent),
  received: megabytes(row.bytes_received),
});

// How many members were here when, from the events of their coming and going and today's number.
function liveMembers(events, now) {
  const steps = { "member.joined": 1, "member.returned": 1, "member.dead": -1, "member.left": -1 };
  const found = [{ x: Date.now(), members: now }];
  let count = now;
  for (const event of events.toReversed()) {
    if (!steps[event.kind]) continue;
    found.unshift({ x: 1000 * event.at, members: count });
    count -= steps[event.kind];
  }
  return found;
}

async function showStatus() {
  // A daemon that hangs, or a tunnel that has died, does not close the connection.
  const late = setTimeout(() => showHeadline(LATE, "attention"), LATE_MS);
  const status = await daemon.call("node.status").finally(() => clearTimeout(late));
  const { train, headline, job, sums } = status;
  state.status = status;
  const last = state.live.at(-1);
  if (last && last.members !== status.members) state.live.push({ x: Date.now(), members: status.members });
  showHeadline(headline.sentence, headline.tone);
  show("who", job ? `${status.name}, job “${job.name}”` : status.name);
  show("advice", headline.advice);
  show("progress", progress(train));
  show("shared", shared(train, sums));
  show("sums", sums ? [...sums.sentences, sums.whom].join(" ") : "");
  show("pause", status.paused ? "Resume" : "Pause");
  $("approve").textContent = status.unapproved ? "Look at the job" : "Look at the members";
  $("approve").hidden = !status.unapproved && !sums?.question;
  const run = job ? `${job.version} ${job.digest}` : "";
  if (state.run && run !== state.run) await loadRounds();
  state.run = run;
}

function showHeadline(text, tone) {
  show("sentence", text);
  $("sentence").className = tone;
  document.title = state.status ? `${state.status.name}: ${text}` : text;
}

function progress(train) {
  if (!train.rounds) return "";
  const left = train.left_s ? `, about ${duration(train.left_s)} left` : "";
  const model = (name, found) => found && `The ${name} model (round ${found.round}): ${found.text}.`;
  return [
    `Round ${train.round} of ${train.rounds}${left}.`,
    model("last", train.last),
    model("best", train.best) ?? (train.not_chosen && `No best model is chosen: ${train.not_chosen}.`),
    train.patience_off && `Patience is ${train.patience_off}.`,
  ].filter(Boolean).join(" ");
}

function shared(train, sums) {
  if (!train.bytes_sent) return "";
  if (sums) return `Your data stay here. Masked slices and sums went to the other members, ${size(train.bytes_sent)} in the last round.`;
  const models = plural(train.neighbours ?? 0, "neighbour");
  return `Your data stay here. Models went to ${models}, ${size(train.bytes_sent)} in the last round.`;
}

async function showPrivacy() {
  const { meter, sums, run } = await daemon.call("privacy.show");
  const who = sums && meter?.run === run ? "a member who could see your update" : "a neighbour";
  show("leaks", meter ? `Shown one of your training records beside another record, ${who} guesses which one is yours, ` +
    `and is right in ${Math.round(100 * meter.right)} of 100 cases. 50 is blind guessing.` : "");
}

async function showMembers() {
  const members = await daemon.call("overlay.members");
  const live = members.filter((member) => ["alive", "suspect"].includes(member.state)).length;
  show("count", `${live} of ${plural(members.length, "member")} ${live === 1 ? "is" : "are"} here.`);
  overlay.show(members);
  state.members = members;
  if ($("members-details").open) fillMembers();
}

function fillMembers() {
  const rows = (state.members ?? []).map((member) => [
    member.name + (member.self ? " (this peer)" : ""), member.state, member.neighbour ? "yes" : "",
    member.left_out || member.trains, percent(member.accuracy), member.peer.slice(0, 8),
  ]);
  fillTable($("members"), ["name", "state", "neighbour", "trains", "accuracy", "id"], rows);
}

async function showSites() {
  const { head, rows, notes, hints } = (await daemon.call("model.sites")).in_words;
  show("sites-hint", hints.join(" "));
  show("sites-notes", notes.join(" "));
  fillTable($("sites"), head, rows.map((cells) => cells.map((cell) => cell ?? "–")));
}

async function showJobs() {
  const { jobs } = await daemon.call("job.list");
  const rows = jobs.map((job) => {
    const button = document.createElement("button");
    button.textContent = job.unapproved ? "Look at it" : job.joined ? "Leave" : "Join";
    button.ariaLabel = `${button.textContent}: ${job.name}`;
    button.onclick = () => attempt(async () => {
      if (!job.unapproved) await daemon.call(job.joined ? "job.leave" : "job.join", { name: job.job || job.run });
      if (job.unapproved || !job.joined) await approve(job.run);
      await showJobs();
    });
    const here = job.joined ? `${job.state}, round ${job.round} of ${job.rounds}` : "";
    return [job.name, here, job.trainers.join(", ") || "nobody", job.author_name ?? "", button];
  });
  fillTable($("jobs"), ["job", "here", "trained by", "author", ""], rows);
}

async function showJob() {
  const { job } = await daemon.call("job.show");
  $("job").textContent = job ? JSON.stringify(job, null, 2) : "There is no job yet.";
}

function showEvents() {
  const items = state.events.toReversed().map((event) => {
    const item = document.createElement("li");
    item.textContent = `${clock(event.at)} ${sentence(event)}`;
    return item;
  });
  $("events").replaceChildren(...items);
}

function makeCharts() {
  $("charts").replaceChildren();
  const make = (title, lines, more = {}) => new Chart($("charts"), { title, lines, ...more });
  charts = {
    main: make(`Last model: ${state.title}`, { constant: "constant answer", main: state.title }),
    accuracy: make("Last model: accuracy", { accuracy_before: "before", accuracy_after: "after averaging" }),
    loss: make("Training loss", { loss: "loss" }),
    distance: make("Distance to the neighbours' models", { consensus_distance: "distance" }),
    rate: make("Rounds a second", { rate: "rounds a second" }),
    bytes: make("Megabytes a round", { sent: "sent", received: "received" }),
    live: make("Members here", { members: "members" }, { isTime: true, x: "time" }),
  };
}

function showCharts() {
  const { last, data_since: since = 0 } = state.status?.train ?? {};
  if (last && last.main !== "accuracy" && last.title !== state.title) {
    state.title = last.title;
    makeCharts();
  }
  // Figures on held-out records from before the data changed do not compare with later ones.
  const accuracy = state.rounds.filter((row) => row.x > since);
  const main = (last && last.main !== "accuracy" ? accuracy : [])
    .map((row) => ({ x: row.x, main: last.main === "loss" ? row.test_loss : row.reported?.[last.main] }))
    .filter((row) => row.main != null)
    .map((row) => ({ ...row, constant: last.constant[last.main] }));
  const live = [...state.live, { x: Date.now(), members: state.live.at(-1)?.members }];
  for (const [name, chart] of Object.entries(charts)) chart.show({ main, accuracy, live }[name] ?? state.rounds);
}

function show(id, text) {
  const element = $(id);
  if (element.textContent !== text) element.textContent = text;
  if (id !== "sentence") element.hidden = !text;
}

// The dialog's answer: "yes" if the owner confirmed.
function ask({ title, text, value = "", label = "Ticket", confirm = "" }) {
  $("dialog-title").textContent = title;
  $("dialog-text").textContent = text;
  $("dialog-value").value = value;
  $("dialog-value").ariaLabel = label;
  $("dialog-value").rows = Math.min(25, Math.max(5, value.split("\n").length));
  $("dialog-value").hidden = $("copy").hidden = !value;
  $("confirm").textContent = confirm;
  $("confirm").hidden = !confirm;
  $("copy").textContent = "Copy";
  $("dialog").returnValue = "";
  $("dialog").showModal();
  return new Promise((done) => $("dialog").addEventListener("close", () => done($("dialog").returnValue), { once: true }));
}

async function attempt(act) {
  try {
    await act();
  } catch (error) {
    await ask({ title: "That did not work", text: error.message });
  }
  askStatus();
}

$("pause").onclick = () => attempt(() => daemon.call(state.status.paused ? "train.resume" : "train.pause"));
function pretrained(base) {
  if (!base) return "";
  const licence = base.licence ? `has the licence ${base.licence}` : "names no licence";
  return ` It needs the pretrained model ${base.name} (${size(base.size_bytes)}), which by the job's account ${licence} and is from ${base.origin}. ` +
    (base.sources.length ? `It is taken from ${base.sources.join(", else ")}, and checked by SHA-256.` : "It is here already.") +
    (base.lacks ? ` Attention: ${base.lacks}.` : "");
}

// What the author says of a study. It is shown as text, never as markup.
function study({ title, purpose, contact, sites, without } = {}) {
  const parts = [["Study", title], ["Purpose", purpose], ["Contact", contact], ["Sites", sites?.join(", ")], ["Begins without", without?.join(", ")]];
  return parts.filter(([, value]) => value).map(([name, value]) => `${name}: “${value}”. `).join("");
}

// Let the owner read a job that waits.
async function approve(wanted = "") {
  const { run, job, unapproved, private_data: data, code, base, sums } = await daemon.call("job.show", wanted ? { run: wanted } : {});
  if (!unapproved && !sums?.question) return;
  // Only the members that are shown count, not one that joins while the dialog is open.
  const members = sums ? { members: sums.members.map((member) => member.peer) } : {};
  const hidden = sums ? [...sums.sentences, sums.question].join(" ") : "";
  if (!unapproved) {
    const answer = await ask({ title: "Let these members count?", text: hidden, confirm: "Approve" });
    if (answer === "yes") await daemon.call("job.approve", { run, ...members });
    return;
  }
  const { mechanism, epsilon } = job.privacy;
  const text = `“${job.name}” trains ${job.model.name} on ${data || job.data.source} in ${plural(job.training.rounds, "round")}. ` +
    (sums ? `Your records stay here. ${hidden} ` : "After each round the model goes to your neighbours; your records stay here. ") +
    (mechanism === "none" ? `Nothing limits what neighbours can learn about single records from the ${sums ? "sums" : "models"}.` :
      `What they can learn about single records is limited (ε = ${epsilon}).`);
  if (code && !code.text) throw new Error("No neighbour has given the job's code yet. Try again in a minute.");
  const free = code ? code.not_prevented.join(" and ") : "";
  const warning = code ? " The job brings the code below. It runs on your machine, sees your data, and could hide them in the model" +
    (free ? `; this machine cannot keep it from ${free}. ` : "; it cannot read your other files or use the network. ") +
    "Approve it only if you understand it or trust its author." : "";
  const answer = await ask({
    title: "Train this job on your data?", text: study(job.study) + text + pretrained(base) + warning, value: code ? code.text : "", label: "Code", confirm: "Approve",
  });
  if (answer !== "yes") return;
  await daemon.call("job.approve", { run, ...members, ...(code && { code: code.hash }) });
}

$("approve").onclick = () => attempt(approve);
$("invite").onclick = () => attempt(async () => {
  const { ticket, warning } = await daemon.call("network.invite");
  const text = "One peer can join with this ticket within an hour: gossipd start --join TICKET. Keep it secret." +
    (warning ? ` Note: ${warning}.` : "");
  await ask({ title: "Invite a peer", text, value: ticket });
});
$("leave").onclick = () => attempt(async () => {
  const text = "This peer saves its model, leaves the network, and gossipd ends. The others go on. To come back, start gossipd again.";
  if ((await ask({ title: "Leave the network?", text, confirm: "Leave" })) !== "yes") return;
  await daemon.call("overlay.leave");
});
$("copy").onclick = async () => {
  $("dialog-value").select();
  await navigator.clipboard.writeText($("dialog-value").value).catch(() => document.execCommand("copy"));
  $("copy").textContent = "Copied";
};
$("members-details").addEventListener("toggle", fillMembers);
$("jobs-details").addEventListener("toggle", () => attempt(showJobs));
$("sites-details").addEventListener("toggle", () => attempt(showSites));
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => { makeCharts(); showCharts(); });
document.addEventListener("visibilitychange", () => { askStatus(); askMembers(); redraw(); });
setInterval(askStatus, STATUS_MS);
setInterval(askPrivacy, PRIVACY_MS);

makeCharts();
daemon.start();
