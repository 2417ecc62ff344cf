"""The types of the field `data` in the control API's JSON-RPC errors.

An error's message is for people, and its `data` is for programs. `ErrorData` has the keys that all
errors share. The other types add the details of one kind of error each.
"""

from typing import Annotated, NotRequired, TypedDict

from gossipd.api.average import Why


class ErrorData(TypedDict):
    """What every error has for programs."""

    kind: Annotated[str, "the code's name in lower case; for store_failed also disk_full"]
    page: NotRequired[Annotated[str, "the message in the page's words, if they differ"]]
    field: NotRequired[
        Annotated[str, "of `steps.*`: the page's input that the error is about, or ''"]
    ]
    details: NotRequired[Annotated[str, "of the page's methods: the cause, for an IT department"]]
    is_temporary: NotRequired[Annotated[bool, "of joining on the page: whether to keep trying"]]


class JoinErrorData(ErrorData):
    """The details of join_failed."""

    outcome: Annotated[str, "refused, unreachable or declined"]
    why: NotRequired[
        Annotated[
            str,
            "of a ticket: unknown, used, expired, revoked, role, authority, malformed, away"
            " (its issuer is not online), or ''",
        ]
    ]


class JobErrorData(ErrorData):
    """The details of job_invalid."""

    problems: Annotated[list[str], "the mistakes, each as a sentence"]


class LearnerErrorData(ErrorData):
    """The details of learner_failed."""

    cause: Annotated[str, "data, model, disk, layout (the tensors do not match), or another cause"]


class PeerErrorData(ErrorData):
    """The details of unknown_peer."""

    candidates: NotRequired[Annotated[list[str], "of an ambiguous name: the ids that it fits"]]


class AverageErrorData(ErrorData):
    """The details of average_failed."""

    why: Annotated[Why, "the cause (gossipd manual average)"]
    peers: Annotated[list[str], "the names of the members that it is about"]
