"""The result types of `node.*` and `events.*`, which describe the daemon itself."""

from typing import Annotated, Any, TypedDict

from gossipd.api.approval import SecureSums
from gossipd.api.jobs import JobBrief
from gossipd.api.training import TrainProgress


class OwnCertificate(TypedDict):
    """This peer's certificate. All is null in a network of plain links."""

    role: Annotated[str | None, "founder, issuer or member"]
    certificate_expires_at: Annotated[float | None, "Unix time in seconds"]
    revoked: Annotated[str | None, "the reason, if this peer was revoked"]


class NodeInfo(OwnCertificate):
    """The daemon's version, ids, addresses and files."""

    version: Annotated[str, "of gossipd"]
    pid: Annotated[int, "the id of its process"]
    peer: Annotated[str, "this peer's id"]
    name: Annotated[str, "its site, or else its name"]
    site: Annotated[str | None, "the institution for which it is certified"]
    network: Annotated[str, "the network's id; '' until it has joined one"]
    listen: Annotated[str, "the address at which it listens for peers; port 0 if at none"]
    addresses: Annotated[list[str], "the addresses that it tells other members"]
    encrypted: Annotated[bool, "whether its links are encrypted and authenticated"]
    deputy: Annotated[bool, "whether it can take over from the founder"]
    control: Annotated[list[str], "the addresses of the control API"]
    data_dir: Annotated[str, "the path of its data directory"]
    config: Annotated[str, "the path of its gossipd.toml, or ''"]
    learner: Annotated[bool, "whether it may train"]
    stopping: Annotated[bool, "whether it has begun to end"]
    saving_s: Annotated[float, "how much longer its stop may take, because its models are large"]


class StatusHeadline(TypedDict):
    """How training goes, for people."""

    tone: Annotated[str, "good, quiet (nothing happens, as wanted) or attention"]
    sentence: Annotated[str, "what happens"]
    advice: Annotated[str, "what to do, or ''"]


class DoctorFinding(TypedDict):
    """The result of one check."""

    subject: Annotated[str, "what was checked; 'other jobs' for those that this peer also trains"]
    state: Annotated[str, "ok, note or problem"]
    found: Annotated[str, "what was found"]
    remedy: Annotated[str, "what to do, or ''"]


class ClockOffset(TypedDict):
    """This machine's clock beside the neighbours' clocks."""

    ahead_s: Annotated[float | None, "by how many seconds it is ahead; null if unknown"]
    problem: Annotated[str, "what is wrong with it, or ''"]


class Connection(TypedDict):
    """The link to a neighbour. Null: not measured yet."""

    way: Annotated[str, "direct, punched (through routers) or relayed (through a member)"]
    round_trip_s: Annotated[float | None, "the round-trip time in seconds"]
    received_bytes_s: Annotated[float | None, "bytes a second in the last large transfer from it"]
    sent_bytes_s: Annotated[float | None, "bytes a second in the last large transfer to it"]


class BaseArrival(TypedDict):
    """How far a job's pretrained model has arrived."""

    name: Annotated[str, "its name"]
    size_bytes: Annotated[int, "its size"]
    is_here: Annotated[bool, "whether all of it is here"]
    received_bytes: Annotated[int, "how much has arrived"]
    source: Annotated[str, "where it comes from, or ''"]
    left_s: Annotated[float | None, "the estimated seconds until it is here"]
    problem: Annotated[str, "why it does not arrive, or ''"]
    refused: Annotated[list[str], "the names of neighbours that sent other bytes"]


class TrafficBytes(TypedDict):
    """What this peer's links have carried."""

    control_sent: Annotated[int, "bytes to others on control links"]
    control_received: Annotated[int, "bytes from others on control links"]
    data_sent: Annotated[int, "bytes to others on data links"]
    data_received: Annotated[int, "bytes from others on data links"]


class RelayedTraffic(TypedDict):
    """What leads through this peer between other members."""

    connections: Annotated[int, "how many connections do now"]
    bytes: Annotated[int, "the bytes so far"]


class NodeStatus(NodeInfo):
    """How training goes, and the state of the daemon."""

    headline: Annotated[StatusHeadline, "how training goes"]
    uptime_s: Annotated[float, "seconds since its start"]
    clock: Annotated[ClockOffset, "whether its clock is right"]
    duplicate: Annotated[str, "a warning if another daemon uses this peer's identity, or ''"]
    members: Annotated[int, "how many members are alive, with this one"]
    join_error: Annotated[str, "why it could not join others, or ''"]
    reach: Annotated[DoctorFinding | None, "how others reach it; null with plain links"]
    neighbours: Annotated[list[str], "the ids of the members to which it has a link"]
    wanted: Annotated[list[str], "the ids of those to which the graph requires one"]
    connections: Annotated[dict[str, Connection], "by the neighbour's id"]
    train: Annotated[TrainProgress, "as train.status, without the neighbours"]
    paused: Annotated[bool, "whether this peer's owner has paused the training"]
    job: Annotated[JobBrief | None, "what is trained; null without a job"]
    base: Annotated[BaseArrival | None, "null unless the job has a pretrained model"]
    sums: Annotated[SecureSums | None, "null without secure aggregation"]
    unapproved: Annotated[str, "why the job waits for this peer's owner, or ''"]
    withdrawal: Annotated[str, "declined, withdrawn or ''"]
    other_jobs: Annotated[list[str], "the names of the added jobs"]
    checkpoint_bytes: Annotated[int, "the size of the job's checkpoints on disk"]
    traffic: Annotated[TrafficBytes, "what its links have carried"]
    passed_on: Annotated[RelayedTraffic, "what it relays for others"]
    cpu_s: Annotated[float, "the daemon's CPU time in seconds"]
    rss_bytes: Annotated[int | None, "the daemon's resident memory; null without /proc"]


class Diagnosis(TypedDict):
    """What may keep this peer from training."""

    findings: Annotated[list[DoctorFinding], "the results of all checks"]


class Stopping(TypedDict):
    """The daemon is about to end."""

    stopping: Annotated[bool, "always true"]


class Event(TypedDict):
    """Something that has happened in the daemon."""

    seq: Annotated[int, "its number, which rises also over restarts, and is below 2**53"]
    at: Annotated[float, "when it happened, Unix time in seconds"]
    kind: Annotated[str, "what has happened"]
    data: Annotated[dict[str, Any], "the details; their type depends on `kind`"]


class EventList(TypedDict):
    """Events that the daemon has kept."""

    events: Annotated[list[Event], "oldest first"]
    cursor: Annotated[int, "the `since` of the next call"]
    left_out: Annotated[int, "how many older events a higher `limit` would add"]


class Subscribed(TypedDict):
    """Events will arrive as notifications."""

    subscribed: Annotated[str, "the prefix of their kinds"]
    cursor: Annotated[int, "the `since` of the next subscription, until an event has arrived"]


OpenRpcDocument = TypedDict(
    "OpenRpcDocument",
    {
        "openrpc": Annotated[str, "the version of the specification"],
        "info": Annotated[dict[str, str], "the API's `title` and `version`"],
        "methods": Annotated[list[dict[str, Any]], "its Method Objects, by name"],
        "components": Annotated[dict[str, Any], "its `schemas` and `errors`"],
        "x-events": Annotated[dict[str, Any], "the schema of an event's `data`, by kind"],
    },
)
OpenRpcDocument.__doc__ = "This API as the OpenRPC specification describes it (spec.open-rpc.org)."
