"""Signs the jobs that this peer submits, and checks who has signed the jobs of others.

Each member's certificate has a role, and each owner sets the lowest role from which jobs are
accepted (`learner.jobs_from`). An *objection* is the reason why an author is not accepted, or '' if
there is none.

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


class MayNotSubmit(Exception):
    """This peer's role does not permit it to submit jobs."""


class Authors:
    """Signs this peer's jobs and checks the authors of others."""

    def __init__(self, lowest_role: str, overlay: Group, job: str = "") -> None:
        """`lowest_role` is the lowest role from which jobs are accepted. `job` is '' for the
        network's first job, and otherwise the job's id. It is part of what is signed, so a
        signature for another job is not valid for this one."""
        self._purpose = f"{PURPOSE} {job}" if job else PURPOSE
        self.take_from(lowest_role)
        self._overlay = overlay

    def take_from(self, lowest_role: str) -> None:
        """Change the lowest role from which jobs are accepted."""
        self._accepted_roles = ROLES[: ROLES.index(lowest_role) + 1]  # ROLES has the highest first

    def sign(self, version: int, text: str) -> Proof:
        """Sign a job that this peer submits now. Raises MayNotSubmit."""
        signed_at = int(time.time())
        chain, signature = self._overlay.signer.word(self._purpose, (version, text, signed_at))
        proof = Proof(signed_at, chain, signature)
        objection = self.objection(JobOffer(version, text, proof))
        if objection:
            raise MayNotSubmit(objection)
        return proof

    def objection(self, offer: JobOffer) -> str:
        """Verify a job's signature, and return the objection to it or to its author."""
        proof = offer.proof
        signed = (offer.version, offer.text, proof.at)
        signer = self._overlay.signer
        try:
            author = signer.author(
                self._purpose, signed, proof.chain, proof.signature, float(proof.at)
            )
        except Forged as error:
            return str(error)
        # `author` is None in a network without certificates.
        return "" if author is None else self._objection_to_author(author)

    def own_objection(self) -> str:
        """Return why this peer may not give orders or submit jobs, or ''."""
        # Sign no fields, only to get this peer's chain.
        own_chain, _signature = self._overlay.signer.word(self._purpose, ())
        return self.objection_to(own_chain)

    def objection_to(self, chain: Chain) -> str:
        """Return the objection to the member with this chain, which must be verified already."""
        return self._objection_to_author(read_chain(chain)) if chain else ""

    def has_role(self, chain: Chain) -> bool:
        """Whether a verified certificate has a role for jobs, even if its owner is revoked."""
        return not chain or read_chain(chain).role in self._accepted_roles

    def _objection_to_author(self, author: Certified) -> str:
        if author.is_relay:
            return f"{short(author.peer_id)} is a relay"
        if author.role not in self._accepted_roles:
            return (
                f"{short(author.peer_id)} is a plain {author.role}, and jobs are taken from"
                f" {' or '.join(self._accepted_roles)} here: submit the job at one of those, or set"
                " learner.jobs_from at every peer"
            )
        if author.peer_id in self._overlay.members.revocations:
            return f"its author {short(author.peer_id)} was revoked: submit the job again"
        return ""

    def is_signed_with_old_key(self, proof: Proof) -> bool:
        """Whether this peer, the leader, has changed its key since it signed the job."""
        return bool(proof.chain) and read_chain(proof.chain).peer_id != self._overlay.my_id
