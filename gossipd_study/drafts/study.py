"""The section [study] of a drafted job."""

from __future__ import annotations

from collections.abc import Sequence

from gossipd.messages import Message
from learner.schema import toml_value

STUDY_SECTION = """\
[study]
title = ""  # what the study asks; owners read these three before they approve
purpose = ""
contact = ""
sites = {sites}  # the first round waits for all; the first is yours
"""
CLOSED_LINE = "closed = true  # only these sites get models and totals\n"
NOT_FOR_PRIVATE_JOBS = Message(
    "a private job has no joint evaluation and no statistics: ε would not cover them",
    page="a private study has no joint evaluation and no statistics: ε would not cover them",
)
EVALUATION_COMMENTS = {
    "cross-validation": "one answer from all sites' records; held-out is faster",
    "held-out": "one answer from all sites' held-out records",
}


def study_section(
    sites: Sequence[str], evaluation: str, *, is_private: bool, is_closed: bool
) -> str:
    """Write the section [study], if there are `sites`. `evaluation` is '' without a model."""
    if not sites:
        return ""
    text = STUDY_SECTION.format(sites=toml_value(list(sites)))
    if is_closed:
        text += CLOSED_LINE
    if is_private:
        text += f"# {NOT_FOR_PRIVATE_JOBS}\n"
    elif evaluation and len(sites) > 1:
        text += f'evaluation = "{evaluation}"  # {EVALUATION_COMMENTS[evaluation]}\n'
    return f"{text}\n"
