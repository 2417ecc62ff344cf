"""Builds the details that an owner reads before approving a job, in the terminal or on the page.

`terms` is the entry point. Its details follow the short text of `consent_summary`.

Most functions take an `answer`: the reply of the API method `job.show`.
`gossipd.api.approval.ShownJob` explains its keys.
"""

from __future__ import annotations

import sys
from difflib import unified_diff
from typing import TYPE_CHECKING, Any

from daemon.advice import offered_script
from gossipd.bases.pin import megabytes
from gossipd.fingerprints import fingerprint
from gossipd.inputs.columns import UNSEEN
from gossipd.printable import printable
from gossipd.quantities import counted
from learner.job import algorithms
from learner.job.analysis import KINDS, without_complete_rows
from learner.job.columns import group_column
from learner.job.data_sources import OWN

if TYPE_CHECKING:
    from gossipd.api.approval import (
        ApprovalParams,
        BaseDescription,
        BroughtCode,
        LowerThreshold,
        SecureSums,
        ShownJob,
    )


# Pairs of a label and a text. A pair whose text is None is not shown.
Lines = list[tuple[str, str | None]]

SHORT = 8  # an id is shortened to this many characters
GRADIENTS = "the mean gradient of a round tells at least as much about your records as the model"
ONLY_PARTNERS = "Only a round's partners get that gradient, but any recipient can become a partner"
TIMES = "the times of your steps and transfers, to the other members"
ASKS_JOB = "Train this job on your data?"
ASKS_MEMBERS = "Let these members count?"
LATER_VERSIONS = "later versions with the same model, columns and privacy, even with new records"
GROWTH = (
    "If enough records were added, you are then not asked about small counts among them. These can"
    " show a new patient's category, and a regression the sums of three or more who share one."
)
CODE = (
    "This code of the job would run on your machine, with your data before it. It could hide them"
    " in the model, which others get."
)
TRUST = "Approve it only if you understand it or trust its author."
# The entry of `not_prevented` which says that the job's code is not sandboxed at all.
NOT_CONFINED = "your files"
CAN_READ = (
    "It can read the system's software, Python with its packages, and the following, also where"
    " links in them lead:"
)
CLOSED = "It cannot read your other files or use the network."
UNCHANGED = "Nor can it change files outside its own folders, or reach your other programs."
STILL_OPEN = (
    "It can find out whether a file exists, with its size and dates, and use all cores, memory and"
    " disk space."
)
REPEAT_KEYS = {"seed", "training.start"}  # the settings that a plain repeat changes
MECHANISM = "privacy.mechanism"
NOISE_KEYS = {"privacy.epsilon", "privacy.delta", "privacy.clip"}  # unused without a mechanism
PRIVACY_OFF = "differential privacy is turned off"
MAX_CHANGES = 12
MAX_COLUMNS = 30
BASE_RATE = (
    "your site's base rate (how frequent or high the outcome is) to all"
    " who get the model, because each site has its own intercept"
)
OPEN = "no differential privacy: neighbours can learn about single records from the models"
SUM_ONLY = "no differential privacy: nothing limits what the sums tell about single records"


def waits_for_owner(answer: ShownJob) -> bool:
    """Whether the owner has anything to approve: the job itself, or members for its secure sums."""
    sums = answer.get("sums")
    return bool(answer.get("unapproved") or (sums and sums.get("question")))


def noun_of(job: dict[str, Any]) -> str:
    """Return what an owner's texts call a job. One whose scripts train is no study."""
    has_runs = job["model"]["name"] == "script" and not job.get("statistics", {}).get("script")
    return "job" if has_runs else "study"


def on_growth(answer: ShownJob) -> str:
    """Warn that a standing approval of a closed study also covers added records, which its totals
    can reveal.

    Returns '' for other jobs. The warning would be wrong for an open study, where a standing
    approval covers any change of the records, and not only additions.
    """
    is_closed = answer["job"].get("study", {}).get("closed")
    return GROWTH if answer.get("totals") and is_closed else ""


def what_was_read(answer: ShownJob) -> ApprovalParams:
    """Return the arguments of `job.approve` that name the members, data and code that the owner was
    shown. So what changes while the owner reads is not approved.
    """
    params = shown_members(answer) | shown_data(answer)
    if code := answer.get("code"):
        params["code"] = code["hash"]
    if shown := answer.get("fingerprint"):
        params["shown"] = shown
    return params


def approval_fingerprint(answer: ShownJob) -> str:
    """Return the fingerprint of all that an approval covers. The run stands for the job's settings,
    with its code, its sites and a script's config.
    """
    members = sorted(shown_members(answer).get("members", ()))
    own_part = answer.get("private_data"), shown_data(answer), answer.get("withdrawal")
    return fingerprint(answer["run"], members, own_part)


def shown_data(answer: ShownJob) -> ApprovalParams:
    """Return the argument `data_digest`."""
    change = answer["data_change"]
    return {"data_digest": change["digest"] if change else ""}


def shown_members(answer: ShownJob) -> ApprovalParams:
    """Return the argument `members`, if the job has secure aggregation."""
    sums = answer.get("sums")
    return {"members": [member["peer"] for member in sums["members"]]} if sums else {}


def open_threshold(answer: ShownJob) -> LowerThreshold | None:
    """Return the study's request for a lower threshold for small cells, if the owner still has to
    decide on it; otherwise None. It is too late once the run has begun with the owner's threshold.
    """
    request = answer.get("lower_threshold")
    return request if request and answer["unapproved"] and not request["is_too_late"] else None


def threshold_choice(request: LowerThreshold) -> str:
    """Word the choice of a `lower_threshold`, for a question or a checkbox."""
    return f"Also lower the threshold from {request['own']} to {request['asked']}, for this run"


def on_threshold(request: LowerThreshold, *, is_open: bool = False) -> str:
    """Say what a lower threshold reveals, and what the owner has decided. If `is_open` is true, the
    owner has not decided yet.
    """
    if is_open:
        return f"{request['text']} You can also take part and keep {request['own']}."
    if request["is_approved"]:
        return f"{request['text']} You have approved that."
    return f"{request['text']} Your site keeps {request['own']}."


def code_to_read(brought: BroughtCode, risk: str = CODE) -> str:
    """Format the code that a job brings, followed by the warning `risk` and the limits of the
    sandbox.

    Lines that are new since the last approved version begin with +, and removed lines begin with -.
    """
    assert brought["text"] is not None
    if (script := brought.get("script")) and script["offered"]:
        listing = offered_script.text_to_read(script["offered"], script["before"])
        return "\n".join([*listing, *code_notes(brought)])
    lines = marked_lines(brought["text"], brought["before"])
    heading = f"{brought['file']}, {len(brought['text'].splitlines())} lines"
    if brought["before"] is not None:
        count = sum(sign != " " for sign, _ in lines)
        heading += f", {count} lines changed (+ and -) since the code that you approved"
    listing = [f"{sign} {text}" for sign, text in lines]
    return "\n".join([f"{heading}:", "", *listing, "", *code_notes(brought, risk)])


def marked_lines(text: str, before: str | None) -> list[tuple[str, str]]:
    """Return all lines of a text, and those that it has lost since `before`, each after its sign:
    "+" for a new line, "-" for a removed one, and else a space."""
    lines = text.splitlines(keepends=True)
    old = lines if before is None else before.splitlines(keepends=True)
    # With this much context, the diff shows the whole file, and not only the changed places.
    diff = list(unified_diff(old, lines, n=len(old) + len(lines)))
    # Skip the three header lines of the diff. The diff is empty if nothing has changed.
    marked = diff[3:] or [f" {line}" for line in lines]
    return [(line[0], "".join(line[1:].splitlines())) for line in marked]


def code_notes(brought: BroughtCode, risk: str = CODE) -> list[str]:
    """Return the lines that follow a job's code: its risk, and what it can reach. The items of a
    list are indented."""
    if not (script := brought.get("script")):
        return [risk, *_sandbox_lines(brought), TRUST]
    return [
        offered_script.RISK,
        *offered_script.how_it_runs(script),
        *_sandbox_lines(brought),
        *_script_limits(script["writes"]),
        offered_script.LATER_RUNS,
        TRUST,
    ]


def _script_limits(working_folder: str) -> list[str]:
    if not working_folder:
        return []
    return [f"It writes to {printable(working_folder)}.", offered_script.THROUGH_DAEMON]


def _sandbox_lines(brought: BroughtCode) -> list[str]:
    not_prevented = brought["not_prevented"]  # what the sandbox cannot keep it from doing
    gaps_sentence = f"This machine cannot keep it from {' and '.join(not_prevented)}."
    if NOT_CONFINED in not_prevented:
        return [f"{gaps_sentence} It can do all that you can."]
    places = [f"  {printable(place)}" for place in brought["reads"]]
    return [
        CAN_READ,
        *places,
        gaps_sentence if not_prevented else f"{CLOSED} {UNCHANGED}",
        STILL_OPEN,
    ]


def terms(answer: ShownJob, neighbours: int, *, on_page: bool = False) -> dict[str, Lines]:
    """Return the labelled lines that the owner is asked to approve, by the title of each section.

    `neighbours` is this peer's current number of neighbours. `on_page` selects the form for the
    browser, which lists all columns.
    """
    job = answer["job"]
    leader = f"{answer.get('author_name') or 'a member'} ({(answer['author'] or '')[:SHORT]})"
    has_no_model = _is_statistics_only(job)
    max_columns = sys.maxsize if on_page else MAX_COLUMNS
    numbered_totals = enumerate(answer.get("totals", ()))
    return {
        "Who asks, and why": [
            ("job", job["name"]),
            *_study_lines(job.get("study")),
            ("asks you", leader if answer["author"] else None),
            ("changed", _changes_since_approval(answer)),
        ],
        "What is done with your data": [
            ("trains", _what_is_trained(job)),
            ("starts from", None if has_no_model else _starting_weights(answer)),
            *_base_lines(answer.get("base")),
            ("reads", data_in_words(answer)),
            *_column_lines(
                job["data"].get("columns") or {}, max_columns, answer.get("unmeasured", [])
            ),
            ("without", lacking(answer)),
        ],
        "What leaves this machine": [
            ("sends", _what_is_sent(answer, neighbours)),
            ("gradients", _gradients(answer)),
            ("reports", None if has_no_model else TIMES),
            ("tells", None if has_no_model else _what_counts_reveal(job)),
            ("shows", BASE_RATE if job["model"].get("site_intercepts") else None),
        ],
        "All kinds of message, with their names in the record of what was sent": [
            ("" if number else "messages", f"{row['text']} ({', '.join(row['kinds'])})")
            for number, row in enumerate(answer.get("sends", ()))
        ],
        "How your records are protected": [
            ("privacy", _privacy_guarantee(answer, on_page=on_page)),
            ("budget", answer.get("budget")),
        ],
        "What the totals over all sites reveal": [
            ("" if number else "totals", line) for number, line in numbered_totals
        ],
    }


def _is_statistics_only(job: dict[str, Any]) -> bool:
    return bool(job.get("statistics", {}).get("only"))


def data_in_words(answer: ShownJob) -> str:
    """Name the data that the job would read at this peer."""
    job = answer["job"]
    if job["model"]["name"] == "script":
        return "the data that the training script loads on this machine"
    if answer["private_data"]:
        return answer["private_data"]
    source = job["data"]["source"]
    return {OWN: "your data, which you have yet to name", "none": "no data"}.get(source, source)


def _what_is_trained(job: dict[str, Any]) -> str:
    if _is_statistics_only(job):
        return "no model"
    training = job["training"]
    if training.get("round_s"):
        work_per_round = f"{training['round_s']:g} s"
    elif training["local_epochs"]:
        work_per_round = f"{training['local_epochs']} passes"
    else:
        work_per_round = counted(training["local_steps"], "step")
        if training.get("passes"):
            work_per_round += " or more"
    name = job["model"]["name"]
    model = {"table": "a model for tables", "script": "the script's model"}.get(name, name)
    return f"{model}, {training['rounds']} rounds of {work_per_round}"


def _what_is_sent(answer: ShownJob, neighbours: int) -> str:
    job = answer["job"]
    if _is_statistics_only(job):
        return "your part of the totals, to the study's sites"
    is_closed = job.get("study", {}).get("closed")
    if answer.get("sums"):
        whom = "the study's sites" if is_closed else "all members"
        return f"your update after each round, masked, in slices to {whom}"
    what = "the model and gradients" if sends_gradients(job) else "the model"
    if is_closed:
        return f"{what} after each round, to sites of the study"
    text = f"{what} after each round, to neighbours (now {neighbours})"
    if answer.get("mixes_with_all"):
        text = f"{what} after each round, to all members that train (above 32, to neighbours)"
    elif answer.get("has_plan"):
        text += ", or on slow lines to all members"
    fetched = "the model" if limits_gradients_to_partners(job) else "that"
    return f"{text}; any member can fetch {fetched}"


def _gradients(answer: ShownJob) -> str | None:
    if not sends_gradients(answer["job"]):
        return None
    if answer.get("sums") or not limits_gradients_to_partners(answer["job"]):
        return GRADIENTS
    return f"{GRADIENTS}. {ONLY_PARTNERS}"


def _privacy_guarantee(answer: ShownJob, *, on_page: bool) -> str:
    job = answer["job"]
    privacy = job["privacy"]
    if privacy["mechanism"] == "none":
        if answer.get("sums") or _is_statistics_only(job):
            return SUM_ONLY
        return OPEN if on_page else f"{OPEN} (gossipd manual privacy)"
    text = f"ε = {privacy['epsilon']:g}, δ = {privacy['delta']:g} for each record"
    # ε is a bound for one record, so a patient with several records is protected less.
    if group_column(job["data"].get("columns") or {}) or job["data"].get("groups"):
        text += ", not for each patient or group: with n records, one has up to n times that"
    return text


def sends_gradients(job: dict[str, Any]) -> bool:
    """Whether the messages of a job's rounds have mean gradients besides the model."""
    algorithm = job["algorithm"]
    has_gradients = algorithms.sends_gradients(algorithm["name"], algorithm.get("traits", {}))
    return has_gradients and not _is_statistics_only(job)


def limits_gradients_to_partners(job: dict[str, Any]) -> bool:
    """Whether only a round's partners get its gradients. Other algorithms' are as open to members
    as the model."""
    return sends_gradients(job) and job["algorithm"]["name"] == algorithms.SCAFFOLD


def _starting_weights(answer: ShownJob) -> str | None:
    """Say which weights the job starts from; None for a network's first version of the job."""
    if answer.get("version", 1) == 1:
        return None
    if answer["job"]["training"].get("start") == "fresh":
        return "fresh weights"
    experiment = answer["job"].get("experiment", {})
    if parent := experiment.get("parent"):
        return f"the {'best' if experiment['parent_best'] else 'last'} model of run {parent}"
    if experiment.get("number"):
        return "the leader's first weights"
    return "the last version's model if it fits, with the records of all sites that trained it"


def _base_lines(base: BaseDescription | None) -> Lines:
    """Only a base's files are verified; its licence and origin are claims of the leader."""
    if base is None:
        return []
    sources = ", else ".join(base["sources"])
    return [
        ("base", f"the pretrained model {base['name']}, {megabytes(base['size_bytes'])}"),
        ("its licence", f"{base['licence']}, says the job" if base["licence"] else "none is named"),
        ("its origin", f"{base['origin']}, says the job"),
        ("taken from", f"{sources}; checked by SHA-256" if sources else "it is here already"),
        ("ATTENTION", base["lacks"] or None),
    ]


def _what_counts_reveal(job: dict[str, Any]) -> str | None:
    """Say what others learn about the number of this owner's records (`learner.job.sizes`)."""
    if job["privacy"]["mechanism"] != "none":
        return None
    if job.get("study", {}).get("closed"):
        return "the other sites how many records you train on and hold out"
    if job["algorithm"]["weighting"] == "samples" or job.get("study", {}).get("sites"):
        return "the other members how many records you train on and hold out"
    return "the other members about how many records you train on"


def _column_lines(
    columns: dict[str, dict[str, Any]], max_inputs: int, unmeasured: list[str]
) -> Lines:
    """List the outcomes and inputs. `unmeasured` are the inputs that this owner's data lack."""
    # UNSEEN are the kinds of columns that a model does not read.
    used = {name: column for name, column in columns.items() if column.get("kind") not in UNSEEN}
    predicted = [name for name, column in used.items() if column.get("predict")]
    input_names = [name for name in used if name not in predicted and name not in unmeasured]
    if len(input_names) > max_inputs:
        input_names[max_inputs:] = [
            f"and {len(input_names) - max_inputs} more (gossipctl job show)"
        ]
    return [("predicts", ", ".join(predicted) or None), ("from", ", ".join(input_names) or None)]


def lacking(answer: ShownJob) -> str | None:
    """Name the job's input columns that this owner's data lack, and say what follows from that."""
    columns = answer["job"]["data"].get("columns") or {}
    statistics = answer["job"].get("statistics", {})
    inputs = {
        name: column.get("kind", "number")
        for name, column in columns.items()
        if not column.get("predict")
    }
    # The regression's explanatory variables: those that the job names, or else all suitable inputs.
    regression_terms = statistics.get("terms") or [
        name for name, kind in inputs.items() if kind in KINDS
    ]
    missing_names = [
        name for name in answer.get("unmeasured", ()) if name in inputs or name in regression_terms
    ]
    if not missing_names:
        return None
    has_regression = statistics.get("regression", "none") != "none"
    lacks_regression_term = any(name in regression_terms for name in missing_names)
    text = f"{', '.join(missing_names)}: not measured here"
    # A regression uses only complete rows, and this site then has none.
    if has_regression and lacks_regression_term:
        text += f", so {without_complete_rows(is_secure=bool(answer.get('sums')))}"
    return text


def changes_by_key(answer: ShownJob) -> dict[str, str]:
    """Return the changes since the last approval in words, by the key of each setting.

    If differential privacy was turned off, that comes first, and its settings are left out: another
    ε would read as weaker privacy, and not as none.
    """
    changes = dict(zip(answer["changed_keys"], answer["changes"] or [], strict=True))
    if MECHANISM not in changes or answer["job"]["privacy"]["mechanism"] != "none":
        return changes
    others = {key: text for key, text in changes.items() if key not in {MECHANISM, *NOISE_KEYS}}
    return {MECHANISM: PRIVACY_OFF, **others}


def _changes_since_approval(answer: ShownJob) -> str | None:
    # `amendments` are a study's changes, already worded for an owner.
    if amendments := answer.get("amendments"):
        return " ".join(amendments)
    changes = answer.get("changes")
    # Say nothing without an earlier approval, or if only the data have changed.
    if changes is None or (not changes and answer.get("data_change")):
        return None
    # In a study, leave out the settings that change whenever the job is repeated.
    left_out = REPEAT_KEYS if answer["job"].get("study", {}).get("sites") else set()
    changes = [text for key, text in changes_by_key(answer).items() if key not in left_out]
    more = len(changes) - MAX_CHANGES
    shown = changes[:MAX_CHANGES]
    if more > 0:
        shown.append(f"and {more} more settings")
    return "since the last job that you approved: " + ("; ".join(shown) or "nothing")


def _study_lines(study: dict[str, Any] | None) -> Lines:
    """Describe the study. Each text of the leader stays on one line, so that it cannot imitate
    other lines. The caller has escaped its line breaks, which become spaces in the purpose."""
    study = study or {}
    return [
        ("study", study.get("title") or None),
        ("purpose", study.get("purpose", "").replace("\\n", " ").strip() or None),
        ("contact", study.get("contact") or None),
        ("sites", ", ".join(study.get("sites", ())) or None),
        ("begins without", ", ".join(study.get("without", ())) or None),
    ]


def on_sums(sums: SecureSums) -> list[tuple[str, str]]:
    """Return the lines that say what secure aggregation hides, and which members count."""
    return [("secure sums", " ".join(sums["sentences"])), ("who counts", sums["whom"])]
