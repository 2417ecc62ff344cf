"""Signs and verifies the notices of one job.

A notice has two signatures, which both name the network (`overlay.identity.keys`). `job_signature`
also names the job, so that the notice cannot be copied into another job. The signature in `proof`
does not; the statements in exports need that one.

Releases up to 0.6.0 have stored *unbound* notices, which lack `job_signature`. They count where
they are stored, but no peer accepts them from a neighbour (`complete_stored`).
"""

from __future__ import annotations

from msgspec.structs import replace

from daemon.job.posting.notice_table import NoticeTable
from daemon.job.provenance.statements import NOTICE
from daemon.job.state.group import Group
from daemon.job.state.messages import Notice, Proof
from daemon.job.state.topics import ORDER, REMOVE, STOP
from overlay.membership.signatures import Forged
from overlay.wire.codec import WireError

NOTICE_IN_JOB = "notice in a job"
STRICTNESS = {STOP: 1, REMOVE: 2}  # of the orders that halt a job


class NoticeSignatures:
    """The signatures of one job's notices. They are empty in a network without certificates."""

    def __init__(self, overlay: Group, job: str) -> None:
        """`job` is the job's id; '' for the network's first job."""
        self._overlay = overlay
        self._job = job

    def sign(self, topic: str, text: str, *, run: str, at: int) -> Notice:
        """Return a notice of this peer with both signatures. `at` is a Unix time."""
        notice = Notice(self._overlay.my_id, topic, run, text, Proof(at))
        chain, signature = self._overlay.signer.word(NOTICE, _fields(notice))
        return self._bind(replace(notice, proof=Proof(at, chain, signature)))

    def complete_stored(self, table: NoticeTable) -> None:
        """Add `job_signature` to this peer's unbound notices, so that neighbours accept them.

        An order that may be overruled stays unbound, because it would lift a stop then.
        """
        overruled = overruled_orders(list(table.on_topic(ORDER.name)))
        for notice in list(table):
            if notice.is_unbound and notice.peer == self._overlay.my_id and notice not in overruled:
                table.add(self._bind(notice))

    def _bind(self, notice: Notice) -> Notice:
        """Add the signature for this job to a notice of this peer."""
        _, signature = self._overlay.signer.word(NOTICE_IN_JOB, (self._job, *_fields(notice)))
        return replace(notice, job_signature=signature)

    def verify(self, notice: Notice) -> None:
        """Raise WireError unless the notice's member has signed it for this job."""
        signer = self._overlay.signer
        proof = notice.proof
        try:
            author = signer.author(NOTICE, _fields(notice), proof.chain, proof.signature, proof.at)
            fields = (self._job, *_fields(notice))
            signer.author(NOTICE_IN_JOB, fields, proof.chain, notice.job_signature, proof.at)
        except Forged as error:
            raise WireError(str(error)) from None
        if author is not None and author.peer_id != notice.peer:
            raise WireError("a notice in the name of another member")


def overruled_orders(orders: list[Notice]) -> list[Notice]:
    """List the unbound orders that are milder than the newest bound order about their run."""
    bound = sorted((order for order in orders if not order.is_unbound), key=lambda o: o.rank)
    strictness = {order.run: STRICTNESS.get(order.text, 0) for order in bound}
    return [
        order
        for order in orders
        if order.is_unbound and STRICTNESS.get(order.text, 0) < strictness.get(order.run, 0)
    ]


def _fields(notice: Notice) -> tuple[str | int, ...]:
    return notice.peer, notice.topic, notice.run, notice.text, notice.proof.at
