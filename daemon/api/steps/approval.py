"""The approval as the page shows it: first the risks in plain words, then the terminal's lines.

The functions take an answer of `job.show`.
"""

from __future__ import annotations

from collections.abc import Iterator

from daemon.advice import consent
from daemon.page.steps.state import View
from daemon.page.steps.uploads import without_paths
from gossipd.printable import printable_answer, printable_lines
from learner.metadata.answer import PLAIN

OPEN = (
    "The other sites get what the model learns from your records. A site that tries can find out"
    " things about single patients from that, so agree only if you trust them all."
)
SUMMED = (
    "The other sites see what the model learns from your records only in a sum with others. That"
    " sum and the model can still reveal things about single patients."
)
NOISE = (
    "The other sites get what the model learns from your records, with noise that limits what it"
    " reveals about one record (ε = {:g}; smaller protects more)."
)
TOTALS = "All sites see counts and sums over all records. A small count can point to one patient."
UNMASKED = "With only two sites, totals are not masked: the other site learns your counts and sums."
OF_SITES = {"study.sites", "study.without", "model.site_intercepts"}
OF_REPEAT = {"seed", "training.start"}


def view_of(answer: View, neighbours: int, *, is_whole: bool = True) -> View:
    """Unless it `is_whole`, only the members are to be approved."""
    shown, code = printable_answer(answer), answer.get("code") if is_whole else None
    shown["private_data"] = without_paths(shown["private_data"])
    parts = consent.terms(shown, neighbours, on_page=True) if is_whole else {}
    if sums := shown["sums"]:
        whom = sums["question"] or sums["whom"]
        parts["Secure aggregation"] = [*consent.on_sums(sums | {"whom": whom})]
    return {
        "question": consent.ASKS_JOB if is_whole else consent.ASKS_MEMBERS,
        "summary": [*_changes(shown), *_risks(shown)] if is_whole else [],
        "warnings": [*_warnings(shown)] if is_whole else [],
        "parts": [
            {
                "title": title,
                "lines": [{"label": label, "text": text} for label, text in lines if text],
            }
            for title, lines in parts.items()
            if lines
        ],
        "code": code and printable_lines(consent.code_to_read(code)),
    }


def _changes(answer: View) -> Iterator[str]:
    keys = set(answer["changed_keys"]) if answer.get("changes") else set()
    study = answer["job"]["study"]
    if keys - OF_SITES - OF_REPEAT:
        yield "The plan differs from the one that you approved: see “Changed” below."
    elif keys & OF_REPEAT:
        yield "The study is run again, with the same question, columns and settings for privacy."
    if keys & OF_SITES:
        sites = [site for site in study["sites"] if site not in study["without"]]
        yield f"The list of sites has changed. It is now: {', '.join(sites)}."


def _risks(answer: View) -> Iterator[str]:
    job = answer["job"]
    if not answer.get("code"):
        yield "Your file stays on this computer."
    if job["privacy"]["mechanism"] != "none":
        yield NOISE.format(job["privacy"]["epsilon"])
    elif not job["statistics"]["only"]:
        yield SUMMED if answer["sums"] else OPEN
    if answer["totals"]:
        yield TOTALS
    if job["model"]["site_intercepts"]:
        yield "Everyone who gets the model sees how frequent or high the outcome is at your site."
    yield "You can stop at any time, but you cannot take back what was sent."


def _warnings(answer: View) -> Iterator[str]:
    if answer.get("code"):
        yield f"The study brings its own program, which is shown below. {consent.TRUST}"
    if PLAIN in answer["totals"]:
        yield UNMASKED
    if lacking := consent.lacking(answer):
        yield lacking
