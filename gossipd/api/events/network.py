"""The data types of the events about members, links, certificates and the method `average`."""

from collections.abc import Mapping
from typing import Annotated, NotRequired, TypedDict

from gossipd.api.events.node import ReasonEvent


class MemberEvent(TypedDict):
    """What has happened to a member."""

    peer: Annotated[str, "the member's id"]
    name: Annotated[str, "its name"]


class MemberEnrolledEvent(TypedDict):
    """A new member has redeemed a ticket at this peer."""

    peer: Annotated[str, "the member's id"]
    role: Annotated[str, "member or issuer"]


class LinkUpEvent(TypedDict):
    """A link to a neighbour is open."""

    peer: NotRequired[Annotated[str, "the neighbour's id; missing if the member table lacks it"]]
    name: NotRequired[Annotated[str, "its name"]]


class LinkDownEvent(TypedDict):
    """A link to a neighbour has ended."""

    peer: NotRequired[Annotated[str, "the neighbour's id; missing if the member table lacks it"]]
    name: NotRequired[Annotated[str, "its name"]]
    lost: Annotated[bool, "true if it broke or fell silent, false if one side closed it"]


class RelayChangedEvent(TypedDict):
    """The state of a member that only relays has changed. It has no other events as a member."""

    peer: Annotated[str, "the relay's id"]
    name: Annotated[str, "its name"]
    change: Annotated[str, "joined, suspect, refuted, dead, expired, returned, left or revoked"]


class RelayChosenEvent(TypedDict):
    """This peer has announced other members through which it can be reached."""

    peer: Annotated[str, "this peer's id"]
    name: Annotated[str, "its name"]
    relays: Annotated[list[str], "their ids; none if it needs none, or has lost them"]


class DialFailedEvent(TypedDict):
    """An address to join through gave no link."""

    address: Annotated[str, "the address that was dialled"]
    reason: Annotated[str, "why, in words"]


class PeerMisbehavedEvent(TypedDict):
    """A neighbour broke the protocol, and its link was closed."""

    peer: Annotated[str, "the neighbour's id"]
    reason: Annotated[str, "why, in words"]


class PeerIncompatibleEvent(TypedDict):
    """A peer has no protocol version in common with this one."""

    peer: Annotated[str, "its id"]
    name: Annotated[str, "its name, or the beginning of its id"]
    reason: Annotated[str, "the versions, and who has to upgrade"]


class NetworkJoinedEvent(TypedDict):
    """This peer, which had no network, has adopted that of another."""

    network: Annotated[str, "the network's id"]


class NetworkRevokedEvent(TypedDict):
    """This peer was excluded from the network."""

    peer: Annotated[str, "this peer's id"]
    name: Annotated[str, "its name"]
    reason: Annotated[str, "the reason that the revocation gives, or ''"]


class NetworkTakenOverEvent(TypedDict):
    """This deputy has become a founder."""


_DeputyAppointedFrom = TypedDict(
    "_DeputyAppointedFrom", {"from": Annotated[str, "the id of the founder that sent it"]}
)


class DeputyAppointedEvent(_DeputyAppointedFrom):
    """This peer has got a copy of the authority's key."""


class SiteCertifiedEvent(TypedDict):
    """This peer now stands for a site of the study."""

    site: Annotated[str, "the site's name"]


class InvitationMadeEvent(TypedDict):
    """This peer has made a ticket."""

    role: Annotated[str, "what its users become: member or issuer"]
    uses: Annotated[int, "how many peers can use it"]
    expires_at: Annotated[float, "when it expires, Unix time in seconds"]
    site: Annotated[str, "the site that it is for, or ''"]


class InvitationPreviewedEvent(TypedDict):
    """The holder of a ticket has looked at the job before joining."""

    id: Annotated[str, "the beginning of the ticket's id"]
    name: Annotated[str, "the job's name"]
    run: Annotated[str, "the run's name"]


class InvitationCancelledEvent(TypedDict):
    """A ticket was cancelled."""

    id: Annotated[str, "the beginning of the ticket's id"]


class CertificateRenewedEvent(TypedDict):
    """This peer has a new certificate."""

    expires_at: Annotated[float, "when it expires, Unix time in seconds"]


class AverageProblemEvent(TypedDict):
    """Why an average was not completed."""

    key: Annotated[str, "the key of the average"]
    reason: Annotated[str, "why, in words"]
    peers: Annotated[list[str], "the ids of the members that the reason is about"]


INFORMATION: Mapping[str, object] = {
    "member.joined": Annotated[
        MemberEvent, "This peer has learned of a member for the first time."
    ],
    "member.suspect": Annotated[MemberEvent, "A member does not answer, and may have failed."],
    "member.refuted": Annotated[MemberEvent, "A suspected member has shown that it is alive."],
    "member.dead": Annotated[MemberEvent, "A member counts as failed."],
    "member.expired": Annotated[
        MemberEvent, "A member's certificate has expired. It may still run."
    ],
    "member.returned": Annotated[MemberEvent, "A member that had failed or left is back."],
    "member.left": Annotated[MemberEvent, "A member, or this peer, has left the network."],
    "member.revoked": Annotated[MemberEvent, "A member was excluded from the network."],
    "member.enrolled": MemberEnrolledEvent,
    "link.up": LinkUpEvent,
    "link.down": LinkDownEvent,
    "relay.changed": RelayChangedEvent,
    "relay.chosen": RelayChosenEvent,
    "network.joined": NetworkJoinedEvent,
    "network.revoked": NetworkRevokedEvent,
    "network.taken_over": NetworkTakenOverEvent,
    "deputy.appointed": DeputyAppointedEvent,
    "site.certified": SiteCertifiedEvent,
    "invitation.made": InvitationMadeEvent,
    "invitation.previewed": InvitationPreviewedEvent,
    "invitation.cancelled": InvitationCancelledEvent,
    "certificate.renewed": CertificateRenewedEvent,
    "average.retry": Annotated[AverageProblemEvent, "A sum was given up, and is tried again."],
    "average.failed": Annotated[AverageProblemEvent, "An average has ended with an error."],
}
WARNINGS: Mapping[str, object] = {
    "dial.failed": DialFailedEvent,
    "peer.misbehaved": PeerMisbehavedEvent,
    "peer.incompatible": PeerIncompatibleEvent,
    "certificate.not_renewed": Annotated[
        ReasonEvent, "This peer's certificate could not be renewed."
    ],
    "identity.duplicated": Annotated[ReasonEvent, "Another daemon uses this peer's identity."],
}
