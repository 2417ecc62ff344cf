// What surrounds both views: the top bar, the state of the connection, and the polling of the status.

import { daemon } from "./daemon.js";
import { ask } from "./dialogs.js";
import { $, badge, fill, h, live, setText } from "./elements.js";
import { select } from "./forms.js";
import { howToResume } from "./place.js";
import { asSentence, shownJob } from "./words.js";

const STATUS_MS = 2000;
const SOON_MS = 200;
const LONGEST_PAUSE_MS = 5000;
const LATE_MS = 10_000;
const LATE = "gossipd has not answered for a while, so this page is out of date. If that lasts, tell your IT department.";
const STOPPED = "gossipd has stopped, and you can close this page. When you open gossipd again as you did at first (see your invitation or the tutorial), it goes on where it was.";
const HOME = "All studies";
const VIEWS = { Study: "./", Operations: "operations.html" };

let isStopped = false;
// What the tab of the view "Study" is called for the shown job.
let firstTab = "Study";

function warn(text) {
  setText($("connection"), text);
  if (text) document.title = text;
}

// A lost connection has its own message.
const report = (error) => daemon.isConnected && warn(asSentence(error.message));

// One call at a time for each of these, at most so often, and none while nobody looks. What always takes
// long (the members of a large network) is done less often; one slow answer changes nothing.
export function regularly(pause, act) {
  let timer = null;
  let isWanted = false;
  let took = [0, 0]; // the last two calls
  const run = async () => {
    isWanted = false;
    const began = performance.now();
    if (!document.hidden && daemon.isConnected) await act().catch(report);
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

// Connect, and call `onStatus` with each new status and its entry of job.list. Returns a function that asks soon.
/** @type {(view: string, options: { onStatus: Function, onOpen?: Function, onEvent?: Function, isOfUser?: boolean }) => () => void} */
export function startView(view, { onStatus, onOpen, onEvent, isOfUser = false }) {
  const who = live(".row", identity);
  const stop = h("button.plain", { id: "stop", hidden: true, onclick: askToStop }, "Stop");
  const home = h("a", { id: "home", hidden: true, "aria-current": view === HOME ? "page" : null }, HOME);
  const links = Object.entries(VIEWS).map(([name, path]) => h("a", { href: path + (daemon.job && `?${new URLSearchParams({ job: daemon.job })}`), "aria-current": name === view ? "page" : null }, name));
  fill($("bar"), who, h("nav", { "aria-label": "Views" }, home, view !== HOME && links, h("a", { href: "manual/studies/questions", target: "_blank" }, "Help"), stop));
  const resuming = document.body.appendChild(h("footer", { id: "resuming" }));
  const showWaysBack = () => {
    home.hidden = !daemon.homeAddress;
    home.href = daemon.homeAddress || "";
    if (!resuming.firstChild) fill(resuming, !daemon.isReadOnly && howToResume());
  };
  who.show("", [], "");

  const update = async () => {
    if (view === HOME) return onStatus().then(() => warn(""));
    const calls = [daemon.call("node.status"), daemon.call("job.list")];
    const [status, { jobs }] = await Promise.all(calls);
    const shown = jobs.findIndex((job) => job.run === status.job?.run);
    const choices = jobs.map((job) => [job.job || job.name, job.name + (job.withdrawal ? ` (${job.withdrawal})` : job.unapproved ? " (waits for you)" : "")]);
    firstTab = jobs[shown]?.has_run_table ? "Runs" : "Study";
    shownJob.noun = jobs[shown]?.has_run_table ? "job" : "study";
    who.show(status.job ? status.name : "", choices, choices[shown]?.[0]);
    setText(links[0], firstTab);
    await onStatus(status, jobs[shown]);
    warn("");
  };
  const poll = () => {
    // A daemon that hangs, or a tunnel that has died, does not close the connection.
    const late = setTimeout(() => daemon.slowCalls || warn(LATE), LATE_MS);
    return update().finally(() => clearTimeout(late));
  };
  const askStatus = regularly(SOON_MS, poll);
  daemon.start({
    isOfUser,
    onOpen() {
      showWaysBack();
      isStopped = document.querySelector("main").hidden = false;
      stop.hidden = daemon.isReadOnly;
      daemon.call("events.subscribe").then(poll).then(onOpen).catch(report);
    },
    onEvent(event) {
      if (event.kind !== "train.round") askStatus();
      onEvent?.(event);
    },
    onLost(text) {
      showWaysBack();
      resuming.firstChild?.setAttribute("open", "");
      stop.hidden = document.querySelector("main").hidden = true;
      warn(isStopped ? STOPPED : text);
    },
  });
  setInterval(askStatus, STATUS_MS);
  document.addEventListener("visibilitychange", askStatus);
  return askStatus;
}

function identity(name, jobs, shown) {
  const onchange = ({ target }) => (location.search = new URLSearchParams({ job: target.value }));
  return [
    h("img", { src: "icon.svg", alt: "", width: 24, height: 24 }),
    h("strong", "gossipd"),
    h("span.quiet", { id: "who" }, name),
    daemon.session?.read_only && badge("Read-only"),
    jobs.length > 1 && select({ id: "shown-job", "aria-label": `Shown ${shownJob.noun}`, value: shown, onchange }, jobs),
  ];
}

function askToStop() {
  const text = "Nothing is lost, but the other sites may have to wait until you open gossipd again. " +
    `Stopping withdraws nothing: a ${shownJob.noun} that you have approved then goes on. To end your approval, choose Withdraw under ${firstTab}. ` +
    "You need not stop it to close this page: it works in the background. Studies with other sites go on: stop each on its own page.";
  const act = async () => {
    await daemon.call("node.stop").catch((error) => {
      if (daemon.isConnected) throw error; // else it has stopped before its answer
    });
    isStopped = true;
  };
  return ask({ title: "Stop gossipd?", content: h("p", text), confirm: "Stop gossipd", act });
}
