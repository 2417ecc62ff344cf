"""`python -m learner.drafts`: look at data for the command line, which itself loads no PyTorch.

Reads a JSON object: `{"do": "check", "source": …, "job": JSON or "", "own": {…}}`, or
`{"do": "draft", "source": …, "predict": […], "kind": "", "owners": 2, "own": {…}}`, or
`{"do": "figures", …}` with the keys of check, answered with JSON. The last two may have `least`,
the owner's share.least_records, and a draft `rows`, `time`, `events`, `classes`, `base` and
`secure_aggregation`. Exit code 0; 1 if the data cannot be used, with the reason.
"""

from __future__ import annotations

import contextlib
import json
import sys
from typing import Any

from gossipd.printable import escaping, printable, printable_lines
from gossipd.tasks.withholding import LEAST_RECORDS
from learner.drafts.check import check
from learner.drafts.drafted_job import draft_job
from learner.errors import LearnerError
from learner.job import columns
from learner.job.columns import OwnTable
from learner.job.reading import MAX_WHOLE_JOB_BYTES, job_from_json
from learner.job.settings import Job

OF_DRAFTS = ("rows", "time", "events", "classes", "base", "secure_aggregation")


def main() -> int:
    """Answer the request on standard input. Returns the exit code."""
    sys.stderr = escaping(sys.stderr)  # the standard output may be the text of a job
    asked: dict[str, Any] = json.load(sys.stdin)
    own, source = OwnTable(**asked["own"]), asked["source"]
    least = asked.get("least", LEAST_RECORDS)
    try:
        if asked["do"] == "draft":
            wishes = asked["predict"], asked["kind"], own, asked["owners"]
            more = {key: asked[key] for key in OF_DRAFTS if key in asked}
            with contextlib.redirect_stdout(sys.stderr):  # a base's library may print
                text = draft_job(source, *wishes, least=least, say=_say, **more)
            print(text, end="")
            return 0
        if asked["do"] == "figures":
            wanted = job_from_json(asked["job"], source="the job", limit=MAX_WHOLE_JOB_BYTES)
            print(json.dumps(_figures(source, wanted, own, least)))
            return 0
        text, limit = asked["job"], MAX_WHOLE_JOB_BYTES
        job = job_from_json(text, source="the job", limit=limit) if text else None
        fits, lines = check(source, job, own)
    except LearnerError as error:
        print(f"gossipd: {printable_lines(error.message)}", file=sys.stderr)
        return 1
    print("\n".join(map(printable, lines)))
    return 0 if fits else 1


def _say(line: str) -> None:
    print(f"gossipd: {printable(line)}", file=sys.stderr, flush=True)


def _figures(source: str, job: Job, own: OwnTable, least: int) -> dict[str, Any]:
    """The rounded figures of a table. Raises LearnerError if it does not fit the job."""
    from learner.data.tables.matching import fit
    from learner.data.tables.source import does_not_fit, opened
    from learner.drafts.drafting import figures

    path = source.partition(":")[2]
    found = fit(opened(path, own), columns.read(job.data.columns), own)
    if found.problems:
        raise does_not_fit(path, found.problems, own)
    return figures(found, least=least)


if __name__ == "__main__":
    sys.exit(main())
