// The first step: join a study with an invitation, or start one.

import { daemon } from "./daemon.js";
import { card, h, heading } from "./elements.js";
import { Activity, field, fieldError } from "./forms.js";
import { whereFilesGo } from "./place.js";
import { FORMATS, dataChooser } from "./records.js";
import { bound, study } from "./study.js";

export function startStep() {
  const [joining, founding] = [new Activity(), new Activity()];
  const ticket = bound(h("textarea", { id: "ticket", rows: 4, spellcheck: false, autofocus: true }));
  const look = () => {
    if (!ticket.value.trim()) throw fieldError("ticket", "Paste the invitation that you were sent.");
    return study.act("steps.ticket", { text: ticket.value });
  };
  const next = joining.button("Continue", look, { id: "next", look: "main", doing: "Asking the inviting site about its study …" });
  const join = card(
    "Join a study",
    field("Your invitation", ticket, "Paste the whole message, or only its ticket. You agree to nothing yet."),
    joining.footer(next),
  );
  const found = card(
    "Start a new study",
    h("p", `Begin with your own records. Then choose what to predict${daemon.job ? "" : ", and invite the other sites"}.`),
    h("p.quiet", FORMATS.table),
    h("p.quiet", FORMATS.pictures),
    founding.footer(dataChooser(founding, "table", "Choose a table"), dataChooser(founding, "pictures", "Choose pictures")),
  );
  const place = h("p.quiet", whereFilesGo());
  if (daemon.job) {
    const lead = "They need no new invitation. Each finds the study under “All studies”, chooses a file for it, and approves it.";
    return { content: [heading("A new study with the same sites", lead), found, place] };
  }
  // The owner has chosen on the home page. That counts once, or Back would lead forward again.
  const { begin } = daemon;
  daemon.begin = null;
  if (begin === "join") setTimeout(() => next.click());
  const lead = "Several sites train one model and get one answer, without pooling their records.";
  const model = h("p", "Have you been sent a model? ", h("a", { href: "model.html" }, "Use a model"), " without joining anything.");
  return { content: [heading("One study, several sites", lead), h(".pair", begin !== "new" && join, begin !== "join" && found), !begin && model, place] };
}
