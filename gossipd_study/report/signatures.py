"""Say which sites have signed a study's answer, in the results, the report and `verify`."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from gossipd.api.study import StudyResults


def who_signed(answer: StudyResults) -> str:
    """Word the `signatures` of job.results; '' if it has none."""
    signatures = answer.get("signatures")
    if not signatures:
        return ""
    sentences = []
    if different := ", ".join(signatures["different"]):
        sentences.append(
            f"ATTENTION: the answer is different at {different}. Compare the sites' reports and"
            " versions of gossipd before you use it."
        )
    same = ", ".join(signatures["same"])
    if same and signatures["proof"]["authority"]:
        sentences.append(f"This answer is signed by {same}.")
    elif same:
        sentences.append(
            f"The answer is the same at {same}, but unsigned: the network has no certificates."
        )
    if missing := ", ".join(signatures["missing"]):
        sentences.append(
            f"No signature has arrived from {missing}. A site signs when it has the answer, from"
            " gossipd 0.4.0 on."
        )
    return " ".join(sentences)
