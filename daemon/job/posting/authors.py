"""Who may submit jobs. The peer at which a job is submitted signs it, and each owner sets the roles
from which jobs are accepted (`learner.jobs_from`).

Rules kept here:
- an author's role is the one it had when it signed; its certificate may have expired since;
- jobs of a revoked member are not accepted, whatever their time of signing. A peer that changed its
  key signs its job again with the new key;
- in a network without certificates there are no roles, and every job is accepted.
"""

from __future__ import annotations

import time

from daemon.job.state.group import Group
from daemon.job.state.messages import JobOffer, Proof
from overlay.identity.certificates import ROLES, Certified, Chain, read_chain
from overlay.identity.ids import short
from overlay.membership.signatures import Forged

PURPOSE = "job"


class NotAnAuthor(Exception):
    """This peer's role does not permit it to submit jobs."""


class Authors:
    """Signs this peer's jobs and checks the authors of others."""

    def __init__(self, least: str, overlay: Group, job: str = "") -> None:
        """`least` is the lowest role from which jobs are accepted. `job` is the id of an added job.
        It is part of what is signed, so a signature for another job is not valid for this one."""
        self._purpose = f"{PURPOSE} {job}" if job else PURPOSE
        self.take_from(least)
        self._overlay = overlay

    def take_from(self, least: str) -> None:
        """Change the lowest role from which jobs are accepted."""
        self._roles = ROLES[: ROLES.index(least) + 1]

    def sign(self, version: int, text: str) -> Proof:
        """Sign a job that this peer submits now. Raises NotAnAuthor."""
        at = int(time.time())
        proof = Proof(at, *self._overlay.signer.word(self._purpose, (version, text, at)))
        if reason := self.objection(JobOffer(version, text, proof)):
            raise NotAnAuthor(reason)
        return proof

    def objection(self, offer: JobOffer) -> str:
        """Why the author may not submit this job, or ''."""
        proof = offer.proof
        signed = (offer.version, offer.text, proof.at)
        signer = self._overlay.signer
        try:
            author = signer.author(
                self._purpose, signed, proof.chain, proof.signature, float(proof.at)
            )
        except Forged as error:
            return str(error)
        return "" if author is None else self._objection(author)

    def own_objection(self) -> str:
        """Why this peer may not give orders or submit jobs, or ''."""
        return self.objection_to(self._overlay.signer.word(self._purpose, ())[0])

    def objection_to(self, chain: Chain) -> str:
        """Why the owner of this verified certificate may not give orders or submit jobs, or ''."""
        return self._objection(read_chain(chain)) if chain else ""

    def has_role(self, chain: Chain) -> bool:
        """Whether a verified certificate has a role for jobs, even if its owner is revoked."""
        return not chain or read_chain(chain).role in self._roles

    def _objection(self, author: Certified) -> str:
        if author.role not in self._roles:
            return (
                f"{short(author.peer_id)} is a plain {author.role}, and jobs are taken from"
                f" {' or '.join(self._roles)} here: submit the job at one of those, or set"
                " learner.jobs_from at every peer"
            )
        if author.peer_id in self._overlay.members.revocations:
            return f"its author {short(author.peer_id)} was revoked: submit the job again"
        return ""

    def is_signed_with_old_key(self, proof: Proof) -> bool:
        """Whether this peer, the job's author, has changed its key since it signed the job."""
        return bool(proof.chain) and read_chain(proof.chain).peer_id != self._overlay.my_id
