// The first step: join a study with an invitation, or start one.

import { card, h, heading } from "./elements.js";
import { Activity, field, fieldError } from "./forms.js";
import { FORMATS, STAYS, dataChooser } from "./records.js";
import { bound, study } from "./study.js";

export function startStep() {
  const [joining, founding] = [new Activity(), new Activity()];
  const ticket = bound(h("textarea", { id: "ticket", rows: 4, spellcheck: false, autofocus: true }));
  const look = () => {
    if (!ticket.value.trim()) throw fieldError("ticket", "Paste the invitation that you were sent.");
    return study.act("steps.ticket", { text: ticket.value });
  };
  const join = card(
    "Join a study",
    field("Your invitation", ticket, "Paste the whole message, or only its ticket. You agree to nothing yet."),
    joining.footer(joining.button("Continue", look, { id: "next", look: "main", doing: "Asking the inviting site about its study …" })),
  );
  const found = card(
    "Start a new study",
    h("p", "Begin with your own records. Then choose what to predict, and invite the other sites."),
    h("p.quiet", FORMATS.table),
    h("p.quiet", FORMATS.pictures),
    founding.footer(dataChooser(founding, "table", "Choose a table"), dataChooser(founding, "pictures", "Choose pictures")),
  );
  const lead = "Several sites train one model and get one answer, without pooling their records.";
  return { content: [heading("One study, several sites", lead), h(".pair", join, found), h("p.quiet", STAYS)] };
}
