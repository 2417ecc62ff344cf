// The connection to the daemon: JSON-RPC over a websocket that is opened again when it breaks, and files over HTTP.

import { shownJob } from "./words.js";

const TRIES_MS = [300, 500, 1000, 2000];
const REFUSALS = 3; // in a row; a daemon that is just starting or stopping causes one, too
// Without its daemon, a page cannot tell a stop from a deletion. So it promises nothing that a deletion would break.
const ifDeleted = () => `If you have deleted this ${shownJob.noun}, you can close the page.`;
const ended = () => `This page's link has ended. ${ifDeleted()} Otherwise open gossipd again, as you did at first, for a new page.`;
const away = () => `gossipd does not answer. ${ifDeleted()} If it was only stopped, open it again as you did at first.`;
const NOT_CONNECTED = "The connection to gossipd was lost. Try again when it is back.";
const LOOPBACK = /^(127\.0\.0\.1|localhost|\[::1\]):\d+$/;

class Daemon {
  // The job that this page is about; "" for the one that this peer trains.
  job = new URLSearchParams(location.search).get("job") ?? "";
  waiting = new Map();
  number = 0;
  failures = 0;
  refusals = 0;
  slowCalls = 0;

  // Exchange the code in the page's address for a token, and connect. `onOpen` is called after every
  // connection, `onEvent` with each event, `onLost` with what to tell the owner. A view that `isOfUser` uses the home token.
  async start({ onOpen, onEvent, onLost, isOfUser }) {
    Object.assign(this, { onOpen, onEvent, onLost, isOfUser });
    addEventListener("hashchange", () => location.reload()); // a new link, pasted into this tab
    const code = location.hash.slice(1);
    if (code) await this.beginSession(code);
    this.session = JSON.parse(sessionStorage.getItem("session") || "null");
    if (this.session) this.connect();
    else this.onLost(ended());
  }

  // A link from the home page says where that is, and what the owner wants to `begin`. The home token stays in
  // the storage of the home page's own address, so another study's page never has it.
  async beginSession(code) {
    const address = new URL(location.pathname + location.search, location.origin);
    const home = address.searchParams.get("home");
    this.begin = address.searchParams.get("begin");
    for (const key of ["home", "begin"]) address.searchParams.delete(key);
    history.replaceState(null, "", address);
    const reply = await fetch("session", { method: "POST", body: code });
    if (!reply.ok) return;
    const session = await reply.json();
    const before = JSON.parse(sessionStorage.getItem("session") || "{}");
    const keepsHome = before.home_token && !session.home_token && !session.read_only;
    if (LOOPBACK.test(home)) session.home = home;
    sessionStorage.setItem("session", JSON.stringify(keepsHome ? { ...before, token: session.token } : session));
  }

  get token() {
    return (this.isOfUser && this.session.home_token) || this.session.token;
  }

  // The address of the home page, if this tab has come from there or from `gossipd open`.
  get homeAddress() {
    if (this.session?.home_token) return "home.html";
    return this.session?.home && `http://${this.session.home}/home.html`;
  }

  get isReadOnly() {
    return this.session?.read_only ?? true;
  }

  get isConnected() {
    return this.socket?.readyState === WebSocket.OPEN;
  }

  connect() {
    const path = this.job ? `rpc/${encodeURIComponent(this.job)}` : "rpc";
    this.socket = new WebSocket(`ws://${location.host}/${path}`, ["gossipd", `token.${this.token}`]);
    this.socket.onmessage = (message) => this.receive(JSON.parse(message.data));
    this.socket.onopen = () => {
      this.failures = this.refusals = 0;
      this.onOpen();
    };
    this.socket.onclose = () => this.lost();
  }

  async lost() {
    for (const { reject } of this.waiting.values()) reject(new Error(NOT_CONNECTED));
    this.waiting.clear();
    // A browser does not say why a websocket failed. If the page's server answers, the job or the token is void.
    const answers = await fetch("icon.svg").then((reply) => reply.ok, () => false);
    this.refusals = answers ? this.refusals + 1 : 0;
    if (this.refusals > REFUSALS) return this.job ? location.replace(location.pathname) : this.onLost(ended());
    if (!answers) this.onLost(away());
    setTimeout(() => this.connect(), TRIES_MS[Math.min(this.failures++, TRIES_MS.length - 1)]);
  }

  receive({ id, method, params, result, error }) {
    if (method === "event") return this.onEvent(params);
    const { resolve, reject } = this.waiting.get(id);
    this.waiting.delete(id);
    if (error) reject(Object.assign(new Error(error.data?.page ?? error.message), { field: error.data?.field, details: error.data?.details, isTemporary: error.data?.is_temporary }));
    else resolve(result);
  }

  // The result of a method; rejected with the daemon's message, and the `field` that it is about.
  call(method, params = {}) {
    const id = ++this.number;
    return new Promise((resolve, reject) => {
      if (!this.isConnected) return reject(new Error(NOT_CONNECTED));
      this.waiting.set(id, { resolve, reject });
      this.socket.send(JSON.stringify({ jsonrpc: "2.0", id, method, params }));
    });
  }

  // The same for a method that may take minutes. The daemon answers in order, so later calls wait for it.
  callSlow(method, params) {
    this.slowCalls++;
    return this.call(method, params).finally(() => this.slowCalls--);
  }

  // The reply to an upload or a download; rejected with the daemon's message.
  async request(path, options = {}) {
    const headers = { Authorization: `Bearer ${this.token}` };
    const reply = await fetch(path, { ...options, headers }).catch(() => null);
    if (!reply) throw new Error(NOT_CONNECTED);
    if (!reply.ok) throw Object.assign(new Error(await reply.text()), { field: reply.headers.get("Gossipd-Field") });
    return reply;
  }
}

export const daemon = new Daemon();
