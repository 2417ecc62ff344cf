// The operators' view: the members, the charts of the rounds, and all jobs.

import { approve } from "./approval.js";
import { Chart } from "./charts.js";
import { daemon } from "./daemon.js";
import { ask, offerCopy } from "./dialogs.js";
import { $, fillTable, h, setText } from "./elements.js";
import { Overlay } from "./overlay.js";
import { loadBokeh } from "./plots.js";
import { regularly, startView } from "./shell.js";
import { clock, duration, percent, plural, sentence, size } from "./words.js";

const KEEPS_APPROVAL = "Leaving withdraws nothing: a study that you have approved goes on when you return. To end your approval, choose Withdraw under Study (for scripts: Runs).";
const CHARTS_MS = 3000;
const MEMBERS_MS = 300;
const PRIVACY_MS = 60_000;
const POINTS = 300; // of the rounds before the page was opened
const MOST_ROUNDS = 3000;
const EVENTS = 6;
const show = (id, text) => setText($(id), text);

const state = { status: null, rounds: [], run: "", title: "", live: [], events: [] };
const overlay = new Overlay($("overlay"));
let charts = {};

const askStatus = startView("Operations", { onStatus: showStatus, onOpen: begin, onEvent: follow });
const askMembers = regularly(MEMBERS_MS, showMembers);
const askPrivacy = regularly(1000, showPrivacy);
const redraw = regularly(CHARTS_MS, async () => showCharts());

async function begin() {
  $("actions").hidden = daemon.isReadOnly;
  await showMembers();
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
  if (event.kind === "gap") {
    begin().catch(() => {}); // a lost connection begins again by itself
    return;
  }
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
  if (!sentence(event) || state.events.some((known) => known.seq === event.seq)) return;
  state.events = [...state.events, event].slice(-EVENTS);
  showEvents();
}

const point = (row) => ({
  ...row,
  x: row.round,
  rate: row.round_s ? 1 / row.round_s : null,
  sent: row.bytes_sent,
  received: row.bytes_received,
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

async function showStatus(status) {
  const { train, headline, job, sums } = status;
  state.status = status;
  const last = state.live.at(-1);
  if (last && last.members !== status.members) state.live.push({ x: Date.now(), members: status.members });
  show("sentence", headline.sentence);
  $("sentence").className = headline.tone;
  document.title = `${status.name}: ${headline.sentence}`;
  show("advice", headline.advice);
  show("progress", progress(train));
  show("shared", shared(train, sums));
  show("sums", sums ? [...sums.sentences, sums.whom].join(" ") : "");
  show("pause", status.paused ? "Resume" : "Pause");
  $("pause").hidden = !status.paused && train.state.startsWith("finished");
  $("approve").hidden = Boolean(status.withdrawal) || (!status.unapproved && !sums?.question);
  const run = job ? `${job.version} ${job.digest}` : "";
  if (state.run && run !== state.run) await loadRounds();
  state.run = run;
}

function progress(train) {
  if (!train.rounds) return "";
  const left = train.left_s ? `, about ${duration(train.left_s)} left` : "";
  const model = (name, found) => found && `The ${name} model (round ${found.round}): ${found.text}.`;
  return [
    `Round ${train.round} of ${train.rounds}${left}.`,
    model("last", train.last),
    model("best", train.best),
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
    member.name + (member.self ? " (this peer)" : ""), member.expired ? "expired" : member.state,
    member.neighbour ? "yes" : "",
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
      if (job.unapproved || !job.joined) location.assign(`./?${new URLSearchParams({ job: job.job || job.name })}`);
      else await showJobs();
    });
    const here = job.withdrawal || (job.joined ? `${job.state}, round ${job.round} of ${job.rounds}` : "");
    return [job.name, here, job.trainers.join(", ") || "nobody", job.author_name ?? "", !daemon.isReadOnly && button];
  });
  fillTable($("jobs"), ["job", "here", "trained by", "author", "action"], rows);
}

async function showJob() {
  const { job } = await daemon.call("job.show", { hide_credentials: true });
  $("job").textContent = job ? JSON.stringify(job, null, 2) : "There is no job yet.";
}

function showEvents() {
  const items = state.events.toReversed().map((event) => {
    // The list of members has the sites' names.
    const name = state.members?.find((member) => member.peer === event.data.peer)?.name ?? event.data.name;
    return h("li", `${clock(event.at)} ${sentence({ ...event, data: { ...event.data, name } })}`);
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
    distance: make("Distance to neighbours", { consensus_distance: "distance" }),
    rate: make("Rounds a second", { rate: "rounds a second" }),
    bytes: make("Bytes a round", { sent: "sent", received: "received" }, { unit: "bytes" }),
    live: make("Members here", { members: "members" }, { isTime: true, x: "time", unit: "count" }),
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

async function attempt(act) {
  try {
    await act();
  } catch (error) {
    await ask({ title: "That did not work", content: h("p", error.message) });
  }
  askStatus();
}

$("pause").onclick = () => attempt(() => daemon.call(state.status.paused ? "train.resume" : "train.pause"));
$("approve").onclick = () => attempt(approve);
$("invite").onclick = () => attempt(async () => {
  const { ticket, warning } = await daemon.call("network.invite");
  const text = "One peer can join with this ticket within an hour: gossipd start --join TICKET. Keep it secret." +
    (warning ? ` Note: ${warning}.` : "");
  await offerCopy({ title: "Invite a peer", hint: text, label: "Ticket", text: ticket });
});
$("leave").onclick = () => attempt(async () => {
  const text = "This peer saves its model, leaves the network, and gossipd ends. The others go on. To come back, start gossipd again. " +
    KEEPS_APPROVAL;
  await ask({ title: "Leave the network?", content: h("p", text), confirm: "Leave", act: () => daemon.call("overlay.leave") });
});
$("jobs-details").append(h("p.quiet", KEEPS_APPROVAL));
$("members-details").addEventListener("toggle", fillMembers);
$("jobs-details").addEventListener("toggle", () => attempt(showJobs));
$("sites-details").addEventListener("toggle", () => attempt(showSites));
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => { makeCharts(); showCharts(); });
document.addEventListener("visibilitychange", () => { askMembers(); redraw(); });
setInterval(askPrivacy, PRIVACY_MS);

makeCharts();
