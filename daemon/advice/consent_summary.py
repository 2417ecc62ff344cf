"""Builds the short text that an owner reads first before an approval: warnings, and who gets what.

The terminal and the page show these same sentences. The details from `consent.terms` follow in a
collapsed section.

`warnings`, `summary` and `what_leaves` are the entry points. `answer` is the reply of `job.show`,
as in `consent`, and `job` is the dict of settings in it.

Rules kept here:
- no sentence says that records stay secret, because models and totals can reveal them;
- `what_leaves` has each row of the table of disclosures that applies. The details only explain it;
- every recipient is named, whereas long lists of columns and changes are cut.
"""

from __future__ import annotations

import textwrap
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from daemon.advice.consent import (
    ONLY_PARTNERS,
    REPEAT_KEYS,
    TRUST,
    changes_by_key,
    data_in_words,
    lacking,
    limits_gradients_to_partners,
    noun_of,
    on_threshold,
    open_threshold,
    sends_gradients,
)
from gossipd.bases.pin import megabytes
from gossipd.inputs.columns import UNSEEN
from gossipd.script.runs.config_values import config_in_words
from learner.job.columns import group_column
from learner.job.data_sources import OWN

if TYPE_CHECKING:
    from gossipd.api.approval import SecureSums, ShownJob


MAX_LISTED = 5  # the maximum number of columns or changes in a list: about one line of a terminal
# The study's purpose is cut to this many characters, so that a leader cannot bury the other
# sentences.
MAX_PURPOSE = 200
# The settings that change when a study's sites change.
SITE_KEYS = {"study.sites", "study.without", "model.site_intercepts"}
# Changes in these sections of the job decide what leaves this machine, so they are listed first.
DECISIVE_SECTIONS = ("privacy.", "study.closed", "statistics.", "data.")

UNMASKED = "With only two sites, totals are not masked: the other site learns your counts and sums."
OTHER_GROUP = (
    "The sites differ from those of earlier totals by {}. Subtracting the two runs can show the"
    " counts and sums of a site that is in only one."
)
ADDED = (
    "Your site had no part in the last version of this study. If the other sites have computed its"
    " totals, the difference of the two runs shows your own counts and sums, even with masks."
)
RESTORED = (
    "Your site was restored from a backup or snapshot, which does not know whether you have"
    " withdrawn or blocked a member since. If you have, do that again."
)
SLICES = "If all compress, each averages one slice of the updates, and all get that mean."
KEEPS_HASHES = "gossipd keeps a copy here: hashes that give your values back. You can delete it."
REPEATS = {
    "study": "The study is run again, with the same question, columns and settings for privacy.",
    "job": "The job's settings are those that you have approved last.",
}
WITHDRAWING = "You can withdraw at any time, but you cannot take back what was sent."


def warnings(answer: ShownJob) -> list[str]:
    """Return the warnings that the owner must read before all else."""
    job = answer["job"]
    change = answer.get("data_change")
    sentences = [change["text"] if change else None, answer.get("abandoned")]
    # `withdrawal` is "declined", "withdrawn" or ''. `outside` means that the job is a closed study
    # without this site.
    if kind := answer.get("withdrawal"):
        effect = "the founder can add it again" if answer.get("outside") else "it takes part"
        sentences.append(f"Your site has {kind}. If you approve, {effect}.")
    elif answer.get("restored"):
        sentences.append(RESTORED)
    if weakening := answer.get("weakening"):
        sentences.append(f"{weakening[0].upper()}{weakening[1:]}.")
    if request := answer.get("lower_threshold"):
        sentences.append(on_threshold(request, is_open=bool(open_threshold(answer))))
    if answer.get("code"):
        finding = f"The {noun_of(job)} brings its own program, which can reveal your data."
        sentences.append(f"{finding} {TRUST}")
    # Three ways in which a subtraction shows one site's totals: there is only one other site; this
    # site is new in the study; or the sites differ from those of the last totals.
    if answer.get("totals") and len(_expected_sites(job)) <= 2:
        sentences.append(UNMASKED)
    if answer.get("is_added"):
        sentences.append(ADDED)
    if sites := answer.get("other_group"):
        sentences.append(OTHER_GROUP.format(", ".join(sites)))
    if reason := answer.get("no_regression"):  # why the job's regression is not expected to work
        sentences.append(f"{reason[0].upper()}{reason[1:]}.")
    sentences.append(_free_text(job))
    sentences.append(lacking(answer))
    if base := answer.get("base"):
        sentences.append(base.get("lacks"))  # what this machine lacks to run it
    return [sentence for sentence in sentences if sentence]


def summary(answer: ShownJob) -> list[str]:
    """Return the sentences on who gets what, what has changed, and what the data are used for."""
    sentences = [
        _recipients(answer),
        _what_updates_reveal(answer),
        _what_only_partners_get(answer),
        *_sum_sentences(answer.get("sums")),
        _totals(answer),
        _figures_of_site(answer["job"]),
        _budget(answer),
        _experiment(answer["job"]),
        *_changes(answer),
        _use_of_data(answer),
        _title_and_leader(answer),
        _stored_hashes(answer),
        WITHDRAWING,
    ]
    return [sentence for sentence in sentences if sentence]


def what_leaves(answer: ShownJob) -> list[str]:
    """List all that the job can send (`daemon.job.posting.disclosures`)."""
    return [row["text"] for row in answer.get("sends", ())]


def _stored_hashes(answer: ShownJob) -> str:
    """Mention the hashes of records that gossipd stores (`daemon.storage.record_hashes`). It stores
    none of a script's data."""
    job = answer["job"]
    # `private_data` names the owner's data that the job reads. The source OWN asks for such data.
    uses_own_data = answer["private_data"] or job["data"]["source"] == OWN
    return KEEPS_HASHES if uses_own_data and job["model"]["name"] != "script" else ""


def _experiment(job: dict[str, Any]) -> str:
    """List all hyperparameters that the owner's script would get, because the list of changes may
    be shortened.
    """
    config = job.get("experiment", {}).get("config")
    return f"Your script gets these values: {config_in_words(config)}." if config else ""


def _what_only_partners_get(answer: ShownJob) -> str:
    sentences = []
    if limits_gradients_to_partners(answer["job"]) and not answer.get("sums"):
        sentences.append(f"{ONLY_PARTNERS}.")
    if answer.get("mixes_with_all"):
        sentences.append("Up to 32 members that train are all partners of each other.")
    if answer.get("has_plan"):
        sentences.append("Members that may train get the times of your steps and transfers.")
        if not answer.get("sums"):
            sentences.append(SLICES)
    return " ".join(sentences)


def _trains(job: dict[str, Any]) -> bool:
    """Whether the job trains a model. A study may compute only statistics."""
    return not job.get("statistics", {}).get("only")


def _expected_sites(job: dict[str, Any]) -> list[str]:
    """Return the study's sites, except those that it goes on without (`study.without`)."""
    study = job.get("study", {})
    return [site for site in study.get("sites", ()) if site not in study.get("without", ())]


def _recipients(answer: ShownJob) -> str:
    job = answer["job"]
    study = job.get("study", {})
    sites = ", ".join(study.get("sites", ()))
    if study.get("closed"):
        return (
            f"Only these sites get models, totals or figures from you: {sites}. They can pass them"
            " on. The whole network sees the plan, with the founder's typical values."
        )
    what = "can get the model's weights" if _trains(job) else "sees its plan and your site's state"
    anyone = f"any member of the network {what}, also one that joins later."
    if sites:
        return f"The sites are {sites}. The study is open: {anyone}"
    return f"The job is open: {anyone}"


def _what_updates_reveal(answer: ShownJob) -> str:
    job = answer["job"]
    if not _trains(job):
        return ""
    text = "The recipients get what the model learns from your records"
    if sends_gradients(job):
        text += ", and their mean gradient in each round" + ("," if answer.get("sums") else "")
    if secure_sums := answer.get("sums"):
        group = f"at least {secure_sums['smallest']}" if secure_sums.get("smallest") else "several"
        text += f" only in a sum of {group} members, unless the others in it collude"
        if job["model"]["name"] == "script":
            text += ". One member's first weights are not masked"
    privacy = job["privacy"]
    if privacy["mechanism"] == "none":
        return f"{text}. {'Even the sum' if secure_sums else 'That'} can reveal single records."
    text += (
        f". Noise limits what it reveals about one record (ε = {privacy['epsilon']:g}; smaller"
        " protects more)."
    )
    # ε is a bound for one record, and these data may have several records of one person.
    if group_column(job["data"].get("columns") or {}) or job["data"].get("groups"):
        text += " A person with several records is protected less."
    return text


def _sum_sentences(sums: SecureSums | None) -> list[str]:
    if not sums:
        return []
    return ["A sum hides little if its members are few, unequal or changing.", sums["question"]]


def _totals(answer: ShownJob) -> str:
    if not answer.get("totals"):
        return ""
    job = answer["job"]
    statistics = job.get("statistics", {})
    risks = ["Small counts"]
    if statistics.get("table_one"):
        risks.append("quartiles")
    if statistics.get("curves"):
        risks.append("event times")
    if job["study"].get("evaluation", "none") != "none":
        risks.append("histograms of predictions")
    if statistics.get("script"):
        risks.append("your script's totals")
    return (
        f"The sites get counts and sums over all their records. {', '.join(risks)} and differences"
        " between runs can reveal one person's values."
    )


def _figures_of_site(job: dict[str, Any]) -> str:
    """Say which facts about this site as a whole the recipients can see."""
    statistics = job.get("statistics", {})
    figures = []
    if _trains(job) and job["privacy"]["mechanism"] == "none":
        # Peers send a rounded number of records. The exact number is sent if models are weighted by
        # it, and in a study.
        is_exact = job["algorithm"]["weighting"] == "samples" or _expected_sites(job)
        if is_exact:
            figures.append("how many records you have")
        elif job["model"]["name"] == "script":  # a later run may weight the owners, unasked
            figures.append("about how many records you have, or exactly if a run weights by that")
        else:
            figures.append("about how many records you have")
    # An intercept for each site shows that site's level of the outcome. A Cox regression has no
    # intercept.
    has_intercept = statistics.get("regression", "none") not in ("none", "cox")
    if job["model"].get("site_intercepts") or (has_intercept and statistics.get("site_effects")):
        figures.append("how frequent or high the outcome is at your site")
    return f"The recipients can see {', and '.join(figures)}." if figures else ""


def _budget(answer: ShownJob) -> str:
    budget = answer.get("budget")
    return f"Privacy: {budget}." if budget else ""


def _free_text(job: dict[str, Any]) -> str:
    """Warn if the model reads free text, or if the job does not show whether it does."""
    if not _trains(job):
        return ""
    columns = job["data"].get("columns") or {}
    if texts := [name for name, column in columns.items() if column.get("kind") == "text"]:
        return (
            f"The model reads free text ({_listed(texts)}) and can reveal it, such as a name with"
            " its outcome."
        )
    name = job["model"]["name"]
    # The job does not show its kinds of columns if it has only their hash (`attached`), or if a
    # user's code reads the data. Such code is a script, or a model whose name has a colon.
    is_own_model = name == "script" or ":" in name
    if job["data"].get("attached") or (is_own_model and not columns):
        return "If the model reads free text, it can reveal that text, names included."
    return ""


def _changes(answer: ShownJob) -> list[str]:
    """Say what differs from the job that the owner approved last."""
    # A study has `amendments`: its changes, already worded for an owner.
    if amendments := answer.get("amendments"):
        # REPEAT_KEYS change with every repeat anyway.
        amended = set(answer.get("changed_keys", ())) - REPEAT_KEYS
        if "study.sites" in amended and amended <= SITE_KEYS:
            return [*amendments, "The study is run again; nothing else in its plan has changed."]
        return list(amendments)
    changes = answer.get("changes")
    # Say nothing without an earlier approval, or if only the data have changed.
    if changes is None or (not changes and answer.get("data_change")):
        return []
    change_by_key = changes_by_key(answer)
    # Changes of the sites get their own sentences below. `model.site_intercepts` follows from the
    # sites, so it is listed only if it has changed without them.
    listed_keys = [key for key in change_by_key if key not in SITE_KEYS | REPEAT_KEYS]
    if "model.site_intercepts" in change_by_key and "study.sites" not in change_by_key:
        listed_keys.append("model.site_intercepts")
    listed_keys.sort(key=_rank_of_change)
    sentences = []
    if "study.sites" in change_by_key:
        sites = change_by_key["study.sites"].removeprefix("study.sites: ")
        sentences.append(f"The list of sites has changed: {sites}.")
    if "study.without" in change_by_key:
        sentences.append(f"The study now waits for {', '.join(_expected_sites(answer['job']))}.")
    if listed_keys:
        listed = _listed([change_by_key[key] for key in listed_keys], separator="; ")
        sentences.append(f"Changed since your last approval: {listed}.")
    elif sentences and "seed" not in change_by_key:  # a new seed means that the study is repeated
        sentences[-1] += " The question, columns and settings for privacy are the same."
    else:
        sentences.append(REPEATS[noun_of(answer["job"])])
    return sentences


def _rank_of_change(key: str) -> list[bool]:
    return [not key.startswith(section) for section in DECISIVE_SECTIONS]


def _use_of_data(answer: ShownJob) -> str:
    data = answer["job"]["data"]
    columns = data.get("columns") or {}
    # A model does not read columns of the kinds UNSEEN, and this site's data lack the `unmeasured`.
    used = [name for name, column in columns.items() if column.get("kind") not in UNSEEN]
    outcomes = [name for name in used if columns[name].get("predict")]
    inputs = [name for name in used if name not in (*outcomes, *answer.get("unmeasured", ()))]
    is_script = answer["job"]["model"]["name"] == "script"
    source = data_in_words(answer) if is_script else answer["private_data"]
    text = f"It uses {source or 'your data'}"
    if outcomes and inputs and _trains(answer["job"]):
        text += f" to predict {_listed(outcomes)} from {_listed(inputs)}"
    elif outcomes and inputs:
        text += f" for statistics of {_listed(outcomes)} and of {_listed(inputs)}"
    if compared := answer["job"].get("statistics", {}).get("compare"):
        text += f", compared by {compared}"
    if base := answer.get("base"):
        text += f", with the pretrained model {base['name']} ({megabytes(base['size_bytes'])})"
    return f"{text}."


def _title_and_leader(answer: ShownJob) -> str:
    """Name the leader, and quote its texts so that they cannot pass for gossipd's."""
    job = answer["job"]
    study = job.get("study", {})
    text = f"“{study.get('title') or job['name']}”"
    if leader := answer.get("author_name"):
        text += f" comes from {leader}"
    else:
        text = f"Its title is {text}"
    if purpose := study.get("purpose", "").replace("\\n", " ").strip():
        text += f" (purpose: “{textwrap.shorten(purpose, MAX_PURPOSE, placeholder=' …')}”)"
    return f"{text}."


def _listed(names: Sequence[str], *, separator: str = ", ") -> str:
    """Join up to MAX_LISTED names, and count the rest: 'a, b, c, d, e and 2 more'."""
    text = separator.join(names[:MAX_LISTED])
    if len(names) > MAX_LISTED:
        text += f" and {len(names) - MAX_LISTED} more"
    return text
