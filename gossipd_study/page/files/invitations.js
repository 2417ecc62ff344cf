// The founder's invitations: making them, and copying one for each site.

import { daemon } from "./daemon.js";
import { ask, offerCopy } from "./dialogs.js";
import { card, fill, h } from "./elements.js";
import { Activity, field, fieldError } from "./forms.js";
import { reachForm } from "./reach.js";
import { study } from "./study.js";
import { asSentence } from "./words.js";

export const invitationOf = (site) => study.state?.invitations.find((invitation) => invitation.site === site);

export function showInvitation(site) {
  const { text, warning } = invitationOf(site);
  const hint = `Send this to your contact at ${site}, and to nobody else: its ticket lets one computer join as that site. ` +
    "Attach gossipd's installation file, whose name ends in .whl; the person who installed gossipd for you can provide it.";
  offerCopy({ title: `Invitation for ${site}`, hint, warning: warning && asSentence(warning), label: "Invitation", text });
}

export function invitingCard() {
  const activity = new Activity();
  const invite = activity.button("Make the invitations", () => study.act("steps.invite"), { id: "invite", look: "main" });
  const content = h(".stack", activity.element);
  activity.run("One moment …", async () => fill(content, reachForm(await daemon.call("steps.reachability"), activity, invite)));
  return card("Invite the other sites", content);
}

// For a further site, or one that has lost its disk.
export function askToInvite() {
  const site = h("input", { id: "site" });
  const act = async () => {
    const name = site.value.trim();
    if (!name) throw fieldError("site", "Name the site.");
    await study.act("steps.invite", { site: name });
    showInvitation((invitationOf(name) ?? study.state.invitations.at(-1)).site);
  };
  const { step, study: asked } = study.status;
  let ofNewSite = "A new site can train at once, and counts in the totals when you repeat the study.";
  if (asked.is_closed) ofNewSite = step === "wait" ? "A new site makes a new version of the study, which the others approve." : "A new site takes part when you repeat the study, which the others approve.";
  const hint = `For a site of the study, this replaces its invitation or its lost computer. ${ofNewSite}`;
  ask({ title: "Make a new invitation", content: field("Site", site, hint), confirm: "Make the invitation", act });
}
