// Numbers, times and events as text.

// A script may report its accuracy on another scale, which is shown as it is.
export function percent(share) {
  if (share == null) return "–";
  return share > 1.001 ? share.toFixed(1) : `${(100 * share).toFixed(1)} %`;
}

// What the texts call the shown job: "job" if scripts train it. The shell sets it with each status.
export const shownJob = { noun: "study" };

export const clock = (at) => new Date(1000 * at).toLocaleTimeString();
export const plural = (count, thing) => `${count} ${thing}${count === 1 ? "" : "s"}`;

export const capital = (text) => text.replace(/^(?!gossipd)[a-z](?=[a-z]*( |$))/, (letter) => letter.toUpperCase());
export const asSentence = (text) => capital(text.trim()).replace(/[^.?!…:]$/, "$&.");
export const asTitle = (text) => (text.includes(". ") ? text : text.replace(/\.$/, ""));
export const separated = (text) => text.split(";").map((part) => part.trim()).filter(Boolean);
export const numberOf = (text) => Number(text.replace(",", "."));
export const listed = (names) => new Intl.ListFormat("en-GB").format(names);

export function size(bytes) {
  const units = ["bytes", "kB", "MB", "GB"];
  let place = 0;
  for (; bytes >= 1000 && place < 3; place++) bytes /= 1000;
  return `${place ? bytes.toPrecision(bytes < 100 ? 2 : 3) : bytes} ${units[place]}`;
}

export function duration(seconds) {
  for (const [length, unit] of [[86400, "day"], [3600, "hour"], [60, "minute"]]) {
    if (seconds >= 1.5 * length) return plural(Math.round(seconds / length), unit);
  }
  return seconds < 60 ? "less than a minute" : "a minute";
}

const SENTENCES = {
  "member.joined": (data) => `${data.name} has joined`,
  "member.returned": (data) => `${data.name} is back`,
  "member.dead": (data) => `${data.name} is gone`,
  "member.expired": (data) => `${data.name} needs a new certificate: send it a ticket`,
  "member.left": (data) => `${data.name} has left`,
  "member.revoked": (data) => `${data.name} was excluded`,
  "train.bootstrapped": () => "this peer got the network's model",
  "train.finished": () => "training is finished",
  "train.converged": () => "the models have converged",
  "train.failed": (data) => `training failed: ${data.reason}`,
  "train.warning": (data) => data.reason,
  "learner.died": () => "the learner ended unexpectedly; it starts again",
  "job.received": () => "a new job has arrived",
  "job.approved": () => "you approved the job",
  "study.answered": () => "the study's totals are complete",
  "study.failed": () => "the study's totals have failed",
  "study.begun": () => "all sites are ready, and the study has begun",
  "site.certified": (data) => `this peer stands for ${data.site}`,
  "circle.approved": () => "you approved the members",
  "circle.lacks": (data) => data.reason,
  "sum.failed": (data) => `a round is trained anew: ${data.reason}`,
  "base.ready": (data) => `the pretrained model is here, from ${data.source}`,
  "base.missing": (data) => data.reason,
  "base.refused": (data) => data.reason,
  "privacy.spent": (data) => data.reason,
  "share.withheld": (data) => data.reason,
  "job.submitted": () => "a new job was submitted",
  "invitation.made": () => "a ticket was made",
  "invitation.previewed": (data) => `the holder of ticket ${data.id} has looked at the job`,
  "certificate.renewed": () => "this peer's certificate was renewed",
  "peer.refused": (data) => `a model was refused: ${data.cause ?? data.reason ?? ""}`,
  "disk.full": () => "the disk is full",
  "store.damaged": (data) => data.reason,
  "store.set_back": () => "This computer was set back to an earlier state, so invitations and approvals are dropped. Deleted copies of your data may be back.",
  "store.recovered": (data) => data.reason,
};

// An event in words, "" for one that is not for the owner.
export const sentence = (event) => SENTENCES[event.kind]?.(event.data) ?? "";
