"""The approval as the page shows it: the terminal's warnings, summary and details."""

from __future__ import annotations

from daemon.advice import consent, consent_summary
from gossipd.api.approval import BroughtCode, OfferedFiles, ShownJob
from gossipd.api.steps import CodeFile, CodeListing, StudyTerms
from gossipd.printable import printable, printable_answer, printable_lines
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
    question = f"Run this {consent.noun_of(answer['job'])} on your data?"
    return {
        "question": question if is_whole else consent.ASKS_MEMBERS,
        "changes": changes,
        "summary": [sentence for sentence in summary if sentence not in changes],
        "sends": consent_summary.what_leaves(shown) if is_whole else [],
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
        "listing": _listing(code) if code else None,
    }


def _listing(code: BroughtCode) -> CodeListing:
    assert code["text"] is not None
    script = code.get("script")
    if script and script["offered"]:
        files = _offered_files(script["offered"], script["before"])
    else:
        files = [_file(code["file"], code["text"], code["before"])]
    return {"files": files, "notes": [printable(note) for note in consent.code_notes(code)]}


def _offered_files(offered: OfferedFiles, before: OfferedFiles | None) -> list[CodeFile]:
    main = offered["main"]
    old_files = {} if before is None else before["files"]
    files = []
    for name in sorted({*offered["files"], *old_files}, key=lambda name: (name != main, name)):
        heading = name
        if name not in offered["files"]:
            heading += " (removed)"
        elif before is not None and name == main != before["main"]:
            heading += f" (now runs in place of {before['main']})"
        elif before is not None and name not in old_files:
            heading += " (new)"
        old_text = None if before is None else old_files.get(name, "")
        files.append(_file(heading, offered["files"].get(name, ""), old_text))
    return files


def _file(heading: str, text: str, before: str | None) -> CodeFile:
    return {
        "heading": printable(heading),
        "lines": [
            {"sign": sign, "text": printable(line)}
            for sign, line in consent.marked_lines(text, before)
        ],
    }
