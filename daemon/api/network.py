"""The control API's methods that revoke members, appoint deputies, and change this peer's key."""

from __future__ import annotations

from typing import Annotated

from daemon.api.peer_names import peer_named
from daemon.api.tickets import PLAIN
from daemon.control.declaring import Audit, method
from daemon.control.errors import Code, refused
from daemon.deputies import appoint
from daemon.identity.renewal import NotRenewed, rotate
from daemon.job.posting.authors import MayNotSubmit
from daemon.job.posting.board import JobRejected
from daemon.node import Node
from daemon.storage.store import StoreFailed
from gossipd.api.network import JobsOfRevoked, NamedPeer, RevokedMember, RotatedKey, TakenOver
from gossipd.api.parameters import PeerName
from learner.metadata.totals import asked_threshold
from overlay.identity.certificates import read_chain, site_of
from overlay.identity.ids import read_id, spelled
from overlay.membership.revocations import MAX_REVOCATIONS
from overlay.membership.signatures import seal
from overlay.wire.revocation import MAX_REASON

JOBLESS = (
    "new members do not take the network's job, because its author was revoked, and this peer"
    " cannot submit it again: {error}; let somebody who may submit jobs do it"
)
NEW_BUDGET = (
    "this member has submitted the network's job, so new members do not get it. It is not submitted"
    " again, because that would spend another ε; if you want that: gossipctl job repeat"
)
KEPT = (
    "this member added {names}. Members that have such a job keep it and its models, and go on"
    " training it. New members get it only after: gossipctl --job NAME job submit FILE. To end it:"
    " gossipctl job remove NAME"
)


@method(
    "network.revoke", errors=[Code.NETWORK_REFUSED, Code.UNKNOWN_PEER], audit=Audit(shows=("peer",))
)
async def revoke(
    node: Node, /, peer: PeerName, reason: Annotated[str, "for the member and all others"] = ""
) -> RevokedMember:
    """Exclude a member from the network."""
    credentials = node.credentials
    signer = node.signer
    if signer is None:
        raise refused(PLAIN)
    if not credentials.may_enrol:
        raise refused("only the founder and issuers revoke: ask one of them")
    if len(reason) > MAX_REASON or not reason.isprintable():
        raise refused(f"the reason must be printable, {MAX_REASON} characters at most")
    # The founder may also name a peer by its full id if it is neither a member nor a former member
    # here. Such a *forgotten* peer still has a valid key until it is revoked.
    forgotten = _id_in(peer) if credentials.is_founder else ()
    revoked = peer_named(node.catalogue.member_names(with_relays=True, ids=forgotten), peer)
    former = node.overlay.table.former.get(revoked)
    # The entry is None for a forgotten peer.
    entry = former.member.entry if former is not None else node.overlay.table.get(revoked)
    if revoked == node.overlay.my_id:
        raise refused("a peer cannot exclude itself; to end it: gossipctl leave")
    revocation = signer.revocation(revoked, reason, entry)
    # The founder signs with the authority's key, and so can revoke anybody. Another issuer can
    # revoke only the members that it has certified.
    if credentials.authority_key is not None:  # `seal` replaces this peer's own signature
        revocation = seal(revocation, credentials.authority_key, signer.network, chain=())
    elif entry is None or node.overlay.my_id not in read_chain(entry.chain).issuers:
        raise refused("an issuer revokes only members that it certified: ask the founder")
    if not signer.may_revoke(revocation):
        raise refused("this peer's certificate is not valid now: compare clocks")
    # Store and spread the revocation. As it is valid, this fails only if there are too many.
    if not await node.exclude(revocation):
        raise refused(f"the network has {MAX_REVOCATIONS:,} revocations: ask the founder")
    answer: RevokedMember = {
        "revoked": revoked,
        "name": (site_of(entry.chain) or entry.name) if entry else "",
        "reason": reason,
        **await _submit_again(node, revoked),
    }
    if added_jobs := _text_on_added_jobs(node, revoked):
        answer["added_jobs"] = added_jobs
    return answer


def _text_on_added_jobs(node: Node, revoked: str) -> str:
    """Say what happens to the jobs that a revoked member has added; '' if there are none.

    These jobs are not submitted again, because that would begin a new training of each, in the name
    of this peer.
    """
    names = [
        repr(job.name)
        for job in node.catalogue.shown()
        if job.id and job.posted is not None and job.posted.brief()["author"] == revoked
    ]
    return KEPT.format(names=", ".join(names)) if names else ""


async def _submit_again(node: Node, revoked: str) -> JobsOfRevoked:
    """Submit the network's first job again if its leader was revoked, because new members do not
    accept a job from a revoked leader.
    """
    first = node.catalogue.first
    if first.posted is None or first.posted.brief()["author"] != revoked:
        return {"submitted": ""}
    if first.posted.job.privacy.active:  # a new run would spend another ε
        return {"submitted": "", "warning": NEW_BUDGET}
    # Submitting a job counts as approving it, together with any lower threshold for small cells
    # that it asks for. That must not happen without the owner's consent.
    if first.board.unapproved or asked_threshold(first.posted.job):
        return {"submitted": "", "warning": JOBLESS.format(error="that needs your approval")}
    try:
        return {"submitted": (await first.submit_again(first.posted)).run}
    except (MayNotSubmit, JobRejected, StoreFailed) as error:
        return {"submitted": "", "warning": JOBLESS.format(error=error)}


@method(
    "network.deputize",
    errors=[Code.NETWORK_REFUSED, Code.UNKNOWN_PEER],
    audit=Audit(shows=("peer",)),
)
async def deputize(node: Node, /, peer: PeerName) -> NamedPeer:
    """Give a member a copy of the authority's key, with which it can take over.

    Only the founder can. The copy is encrypted for the member, which may be away."""
    if node.signer is None:
        raise refused(PLAIN)
    if not node.credentials.is_founder:
        raise refused("only the network's founder has the key: ask the founder")
    chosen = peer_named(node.catalogue.member_names(), peer)
    if chosen == node.overlay.my_id or node.is_revoked(chosen):
        raise refused("name another member: gossipctl members lists them")
    if node.overlay.members.get(chosen) is None:
        raise refused("this member's certificate is not known here: try again when it is online")
    appoint(node, chosen)
    return {"peer": chosen, "name": node.catalogue.name_of(chosen)}


@method("network.take_over", errors=[Code.NETWORK_REFUSED])
async def take_over(node: Node, /) -> TakenOver:
    """This deputy becomes a founder of the network: it invites, renews and revokes members."""
    credentials = node.credentials
    if node.signer is None:
        raise refused(PLAIN)
    if credentials.is_founder:
        raise refused("this peer is a founder already")
    if credentials.deputy_key is None:
        raise refused("this peer is no deputy: the founder appoints one with: gossipctl deputy")
    async with node.certificate_lock:
        try:
            credentials.take_over()
        except OSError as error:
            raise refused(f"the key cannot be stored: {error}") from None
        node.use_certificate()
    node.report("network.taken_over", {})
    return {"role": credentials.certified.role}


@method("network.rotate", errors=[Code.NETWORK_REFUSED])
async def rotate_key(node: Node, /) -> RotatedKey:
    """Change this peer's key: the daemon starts over under a new id, in the same network."""
    if node.signer is None:
        raise refused(PLAIN)
    old = node.overlay.my_id
    had_links = bool(node.overlay.links)
    try:
        new = await rotate(node)
    except (NotRenewed, OSError) as error:
        raise refused(f"nobody certifies the new key: {error}") from None
    # The daemon restarts under the new id. Answer when the new node runs, and has had the time to
    # link again.
    successor = await node.successor()
    if had_links:
        await successor.first_neighbour()
    # The restart is over by now, but the manual shows the key `restarting`.
    return {"before": old, "peer": new, "spelled": spelled(new), "restarting": True}


def _id_in(word: str) -> tuple[str, ...]:
    """Return a tuple with the peer id that `word` spells, or an empty tuple if it is not an id."""
    try:
        return (read_id(word),)
    except ValueError:
        return ()
