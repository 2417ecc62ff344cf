"""`RpcError`, which the methods of the control API raise, and its error codes.

Clients rely on the codes, so a code's meaning never changes.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Any

from daemon.storage.store import StoreFailed
from gossipd.api.errors import (
    AverageErrorData,
    JobErrorData,
    JoinErrorData,
    LearnerErrorData,
    PeerErrorData,
)
from gossipd.messages import Message


class Code(IntEnum):
    """What went wrong. In lower case, the name is the error's `kind`."""

    # JSON-RPC 2.0, section 5.1.
    PARSE_ERROR = -32700
    INVALID_REQUEST = -32600
    METHOD_NOT_FOUND = -32601
    INVALID_PARAMS = -32602
    INTERNAL_ERROR = -32603
    # Application errors: JSON-RPC leaves -32000 to -32099 to servers.
    NOT_TRAINING = -32001
    JOIN_FAILED = -32002
    JOB_INVALID = -32003
    LEARNER_FAILED = -32004
    NEEDS_WEBSOCKET = -32005
    BAD_ADDRESS = -32006
    BAD_PATH = -32007
    STORE_FAILED = -32008
    BAD_GRAPH = -32009
    UNKNOWN_PEER = -32010
    NETWORK_REFUSED = -32011
    UNKNOWN_RUN = -32012
    RUN_IN_FORCE = -32013
    BAD_NAME = -32015
    AVERAGE_FAILED = -32017
    NOT_ALLOWED = -32020
    TOO_MANY_SUBSCRIPTIONS = -32021


# The meaning of each code, for `rpc.discover` and the reference documentation.
MEANINGS = {
    Code.PARSE_ERROR: "the request is not valid JSON",
    Code.INVALID_REQUEST: "it is not a JSON-RPC 2.0 request, or exceeds a limit",
    Code.METHOD_NOT_FOUND: "there is no such method",
    Code.INVALID_PARAMS: "a parameter is missing, unknown or wrong",
    Code.INTERNAL_ERROR: "a bug; the daemon's log has the details",
    Code.NOT_TRAINING: "no training process is running",
    Code.JOIN_FAILED: "this peer could not join",
    Code.JOB_INVALID: "the job has mistakes, or does not fit the call",
    Code.LEARNER_FAILED: "the training process could not do it",
    Code.NEEDS_WEBSOCKET: "subscribing needs a websocket",
    Code.BAD_ADDRESS: "invalid address",
    Code.BAD_PATH: "unusable path",
    Code.STORE_FAILED: "the change was not stored and has no effect; the kind can also be "
    "`disk_full`",
    Code.BAD_GRAPH: "invalid graph or round, or a timeout",
    Code.UNKNOWN_PEER: "unknown or ambiguous name",
    Code.NETWORK_REFUSED: "this peer lacks the right, or must wait",
    Code.UNKNOWN_RUN: "the run has no readable checkpoint",
    Code.RUN_IN_FORCE: "the current run cannot be deleted",
    Code.BAD_NAME: "a token's name is invalid, taken or unknown",
    Code.AVERAGE_FAILED: "`POST /average` has no mean; see `data.why` and `data.peers`",
    Code.NOT_ALLOWED: "the method needs the admin token",
    Code.TOO_MANY_SUBSCRIPTIONS: "more than 8 on this websocket",
}
# The errors whose `data` has more keys than ErrorData.
DATA_TYPES: dict[Code, object] = {
    Code.JOIN_FAILED: JoinErrorData,
    Code.JOB_INVALID: JobErrorData,
    Code.LEARNER_FAILED: LearnerErrorData,
    Code.UNKNOWN_PEER: PeerErrorData,
    Code.AVERAGE_FAILED: AverageErrorData,
}


class RpcError(Exception):
    """An error for the client, with a message for the user, and `data` for programs.

    If the message has another wording for the page, `data.page` has it.
    """

    def __init__(self, code: Code, message: Message | str, **data: Any) -> None:
        super().__init__(message)
        self.code = code
        self.data = {"kind": code.name.lower(), **data}
        page = str(Message.of(message).for_page())
        if page != str(message):
            self.data["page"] = page


def refused(message: Message | str) -> RpcError:
    """Return the error for an action that the network's rules do not permit."""
    return RpcError(Code.NETWORK_REFUSED, message)


def job_invalid(message: Message | str, *problems: str) -> RpcError:
    """Return the error for a job that cannot be submitted, or that does not fit the call."""
    return RpcError(Code.JOB_INVALID, message, problems=[*problems] or [str(message)])


def store_failed(error: StoreFailed) -> RpcError:
    """Return the error for a failed write. Its kind is `disk_full` or `store_failed`."""
    return RpcError(Code.STORE_FAILED, str(error), kind=error.kind.replace(".", "_"))
