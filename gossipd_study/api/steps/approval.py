"""The approval as the page shows it: the terminal's warnings, summary and details."""

from __future__ import annotations

from daemon.advice import consent, consent_summary
from gossipd.api.approval import ShownJob
from gossipd.api.steps import StudyTerms
from gossipd.printable import printable_answer, printable_lines
from gossipd_study.page.steps.uploads import without_paths


def view_of(answer: ShownJob, neighbours: int, *, is_whole: bool = True) -> StudyTerms:
    """Lay out an answer of `job.show`. Unless it `is_whole`, only the members need approval."""
    shown = printable_answer(answer)
    code = answer.get("code") if is_whole else None
    shown["private_data"] = without_paths(shown["private_data"])
    parts = consent.terms(shown, neighbours, on_page=True) if is_whole else {}
    if sums := shown["sums"]:
        whom = sums["question"] or sums["whom"]
        parts["Secure aggregation"] = [*consent.on_sums(sums | {"whom": whom})]
    request = consent.open_threshold(shown)
    changes = shown.get("amendments", []) if is_whole else []
    summary = consent_summary.summary(shown) if is_whole else []
    return {
        "question": "Run this study on your data?" if is_whole else consent.ASKS_MEMBERS,
        "changes": changes,
        "summary": [sentence for sentence in summary if sentence not in changes],
        "warnings": consent_summary.warnings(shown) if is_whole else [],
        "threshold": {"label": consent.threshold_choice(request), "asked": request["asked"]}
        if request
        else None,
        "parts": [
            {
                "title": title,
                "lines": [{"label": label, "text": text} for label, text in lines if text],
            }
            for title, lines in parts.items()
            if lines
        ],
        "code": printable_lines(consent.code_to_read(code)) if code else None,
    }
