"""Ties an approval to the terms that its owner was shown (`gossipd.fingerprints`).

The run stands for all that the leader has decided. The rest of the terms can change within a run,
as when the owner chooses other data in a second window.

The members of secure sums, the code and a change of the records are not in the fingerprint.
`job.approve` names each of them in a parameter, and approves no others.
"""

from __future__ import annotations

from dataclasses import asdict

from daemon.config.settings import DataSettings
from gossipd.api.approval import ShownJob
from gossipd.fingerprints import fingerprint


def terms_fingerprint(answer: ShownJob, data: DataSettings) -> str:
    """Return the fingerprint of an answer of `job.show`, and of how this site reads its `data`."""
    threshold = answer["lower_threshold"]
    code = answer["code"]
    return fingerprint(
        answer["run"],
        answer["private_data"],
        asdict(data),
        answer["withdrawal"],
        answer["restored"],
        answer["outside"],
        answer["abandoned"],
        answer["budget"],
        answer["other_group"],
        answer["is_added"],
        threshold["own"] if threshold else None,
        (code["reads"], code["not_prevented"]) if code else None,
    )
