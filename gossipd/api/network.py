"""The result types of `overlay.*` and `network.*`: members, graphs, tickets and keys."""

from typing import Annotated, NotRequired, TypedDict


class MemberCertificate(TypedDict):
    """A member's certificate. All is null in a network of plain links."""

    role: Annotated[str | None, "founder, issuer, member or relay"]
    expires_at: Annotated[float | None, "the certificate's end, Unix time in seconds"]


class ListedMember(MemberCertificate):
    """A member, as this peer knows it."""

    peer: Annotated[str, "its id"]
    name: Annotated[str, "its site, or else its name"]
    site: Annotated[str | None, "the institution for which it is certified"]
    state: Annotated[str, "alive, suspect, dead, left or revoked"]
    expired: Annotated[bool, "whether the last certificate that this peer knows of it has ended"]
    version: Annotated[str | None, "of its gossipd; null if it has not told this peer"]
    addresses: Annotated[list[str], "where it can be reached"]
    incarnation: Annotated[int, "a number that rises with each new member entry of it"]
    learner: Annotated[bool, "whether it has a learner for this job"]
    part: Annotated[int | None, "its part of a partitioned data set, from 1"]
    self: Annotated[bool, "whether it is this peer"]
    neighbour: Annotated[bool, "whether this peer has a link to it"]
    links: Annotated[
        list[str] | None, "the ids of its neighbours; only of this peer and its neighbours"
    ]
    deputy: Annotated[bool, "whether it can take over from the founder"]
    train: Annotated[str | None, "of a neighbour: the state of its training"]
    trains: Annotated[str, "yes, no, or the state of its training"]
    left_out: Annotated[str, "why it does not train, or ''"]
    accuracy: Annotated[float | None, "0 to 1; of this peer, and of neighbours that share it"]


class Tolerance(TypedDict):
    """How many Byzantine neighbours this peer withstands."""

    rule: Annotated[str, "the job's robust rule, or mean"]
    liars: Annotated[int, "how many the job expects"]
    tolerated: Annotated[int, "how many the rule tolerates at this peer's degree"]
    advice: Annotated[str, "what to change if these are too few, or ''"]


class GraphFigures(TypedDict):
    """The properties and weights of a graph."""

    peers: Annotated[int, "how many peers it has"]
    edges: Annotated[int, "how many edges it has"]
    degree_min: Annotated[int, "the smallest number of neighbours"]
    degree_max: Annotated[int, "the largest number of neighbours"]
    connected: Annotated[bool, "whether each peer reaches all others"]
    diameter: Annotated[int | None, "in edges; null if it is not connected, or too large"]
    spectral_gap: Annotated[float | None, "of its mixing matrix, 0 to 1; null if not computed"]
    weights_by: Annotated[str, "the rule that gives the weights"]
    directed: Annotated[bool, "whether edges have a direction"]
    period: Annotated[int, "after how many rounds the graphs repeat"]
    period_gap: Annotated[float | None, "the spectral gap of a whole period; null if not computed"]
    weights: Annotated[dict[str, float], "the weights that this peer gives to others, by id"]
    self_weight: Annotated[float | None, "that of its own model; null if it is not in the graph"]
    edges_list: Annotated[list[tuple[str, str, float]], "each edge: two ids and its weight"]


class Topology(GraphFigures):
    """A graph as this peer computes it."""

    peer: Annotated[str, "this peer's id"]
    graph: Annotated[str, "mixing or overlay"]
    topology: Annotated[str, "the name of the kind of graph"]
    degree: Annotated[int, "the degree that the settings ask for"]
    round: Annotated[int, "the round whose graph it is"]
    robust: Annotated[Tolerance | None, "null without a job"]
    neighbours: Annotated[list[str], "the ids of those whose models this peer mixes"]
    links: Annotated[list[str], "the ids of all to which it wants a link"]
    names: Annotated[dict[str, str], "the members' names, by id"]


class JoinedNetwork(TypedDict):
    """This peer has joined."""

    peer: Annotated[str | None, "the id of a neighbour; null if it has none yet"]
    network: Annotated[str, "the network's id"]
    site: NotRequired[Annotated[str, "this peer's site, if a job has a roster"]]
    warning: NotRequired[Annotated[str, "why it has no site of the roster"]]


class Leaving(TypedDict):
    """The daemon is about to leave the network and end."""

    leaving: Annotated[bool, "always true"]


class NewTicket(TypedDict):
    """A ticket with which peers can join."""

    ticket: Annotated[str, "its text, which is a secret"]
    network: Annotated[str, "the network's id"]
    addresses: Annotated[list[str], "where it can be used"]
    expires_at: Annotated[float, "Unix time in seconds"]
    uses: Annotated[int, "how many peers can use it"]
    role: Annotated[str, "what they become: member or issuer"]
    site: Annotated[str | None, "the institution for which its user is certified"]


class IssuedTicket(NewTicket):
    """A new ticket, with what its issuer should know."""

    warning: Annotated[str, "such as who cannot use it, a line for each; or ''"]


class NamedPeer(TypedDict):
    """A member."""

    peer: Annotated[str, "its id"]
    name: Annotated[str, "its name"]


class ListedTicket(TypedDict):
    """A ticket that can still be used, without its secret."""

    id: Annotated[str, "for network.cancel"]
    role: Annotated[str, "what its users become: member or issuer"]
    site: Annotated[str | None, "the institution for which its user is certified"]
    uses: Annotated[int, "how many peers can use it in all"]
    used: Annotated[list[NamedPeer], "those that have"]
    expires_at: Annotated[float, "Unix time in seconds"]


class CancelledTicket(TypedDict):
    """A ticket that can no longer be used."""

    cancelled: Annotated[str, "its id"]


class JobsOfRevoked(TypedDict):
    """What happens to the jobs of a revoked member."""

    submitted: Annotated[str, "the new run, if the first job was submitted again; or ''"]
    warning: NotRequired[Annotated[str, "why the first job was not submitted again"]]
    added_jobs: NotRequired[Annotated[str, "what happens to the jobs that it has added"]]


class RevokedMember(JobsOfRevoked):
    """A member that is excluded from the network."""

    revoked: Annotated[str, "its id"]
    name: Annotated[str, "its name; '' if it is forgotten"]
    reason: Annotated[str, "as it was given"]


class TakenOver(TypedDict):
    """This deputy has taken over."""

    role: Annotated[str, "its role now: founder"]


class RotatedKey(TypedDict):
    """This peer has a new key."""

    before: Annotated[str, "its old id"]
    peer: Annotated[str, "its new id"]
    spelled: Annotated[str, "the new id in words, for reading aloud"]
    restarting: Annotated[bool, "always true"]
