"""`PostedJob`, and the names of runs. Throughout `daemon.job`, `posted` is such a job.

The digest is that of the text as the leader posted it, so that it is the same in every release.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from functools import cached_property

from daemon.job.state.messages import JobOffer, Proof
from gossipd.api.jobs import JobBrief
from gossipd.messages import NO_MESSAGE, Message
from gossipd.run_words import RUN_ID
from learner.job.settings import Job
from overlay.identity.certificates import read_chain


@dataclass(frozen=True)
class PostedJob:
    """A job of the network.

    - `version`: a counter that rises with each submission.
    - `job`: the parsed settings.
    - `text`: the settings as JSON, exactly as the leader signed them.
    - `proof`: the leader's signature and certificates.
    - `refused`: why this peer does not run the job; empty if it does.
    """

    version: int
    job: Job
    text: str
    proof: Proof
    refused: Message = NO_MESSAGE

    @property
    def offer(self) -> JobOffer:
        """The message that sends this job to a neighbour."""
        return JobOffer(self.version, self.text, self.proof)

    @cached_property
    def digest(self) -> str:
        """The short hash of the job's text."""
        return digest_of(self.text)

    @cached_property
    def sha256(self) -> str:
        """The full SHA-256 of the job's text, in hex."""
        return hashlib.sha256(self.text.encode()).hexdigest()

    @cached_property
    def run(self) -> str:
        """The name of the run. Submitting the same job again starts another run.

        Cached, because each message of a round needs it, and the text may have megabytes."""
        return run_name(self.version, self.text)

    @property
    def rank(self) -> tuple[int, str]:
        """Orders the jobs by version; the digest breaks a tie in the same way at all peers."""
        return self.version, self.digest

    def brief(self) -> JobBrief:
        """Return the job's summary for the control API."""
        return {
            "name": self.job.name,
            "version": self.version,
            "digest": self.digest,
            "run": self.run,
            "refused": str(self.refused),
            "author": read_chain(self.proof.chain).peer_id if self.proof.chain else None,
        }


def digest_of(text: str) -> str:
    """Return the first 16 hex digits of the SHA-256 of a job's text."""
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def run_name(version: int, text: str) -> str:
    """Return the name of a job's run."""
    return f"{version}-{digest_of(text)}"


def is_run_name(text: str) -> bool:
    """Whether `text` has the form of `run_name`."""
    return RUN_ID.fullmatch(text) is not None
