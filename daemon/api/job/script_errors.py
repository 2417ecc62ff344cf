"""The control API's methods by which an owner shows the leader why its script has failed."""

from __future__ import annotations

from typing import Annotated

from daemon.control.declaring import Audit, method
from daemon.control.errors import Code, refused
from daemon.job.local_job import LocalJob
from daemon.node import Node
from gossipd.api.scripts import OwnError, ScriptErrors
from gossipd.fingerprints import changed_meanwhile, fingerprint

NO_ERROR = (
    "there is no error to send: no script that this daemon has started has failed in another"
    " member's job since the daemon's start"
)


# It is not `read_only`, because an error may quote a record.
@method("script.errors", audit=Audit(is_repeated=True))
async def errors(node: Node, job: LocalJob, /) -> ScriptErrors:
    """Why this peer's script has failed last, and the errors that other owners have sent it."""
    return {
        "own": _own_error(job),
        "sends_later_ones": job.script_errors.sends_later_ones,
        "received": [
            {
                "peer": peer,
                "name": job.local.name_of(peer),
                "run": error.run,
                "lines": error.text.splitlines(),
            }
            for peer, error in job.script_errors.received(node.credentials.key)
        ],
    }


def _own_error(job: LocalJob) -> OwnError | None:
    leader = job.script_errors.leader
    if (error := job.script.error) is None or not leader:
        return None
    return {
        "run": error.run,
        "lines": error.text.splitlines(),
        "leader": job.local.name_of(leader),
        "is_sent": job.script_errors.sent == error,
        "shown": fingerprint(leader, error.text),
    }


@method("script.send_error", errors=[Code.NETWORK_REFUSED], audit=Audit(shows=("shown", "later")))
async def send_error(
    node: Node,
    job: LocalJob,
    /,
    shown: Annotated[str, "the `shown` of the error that the owner has read in script.errors"],
    later: Annotated[bool, "also send this leader the first error of each later run"] = False,
) -> ScriptErrors:
    """Send the leader the last error of this peer's script."""
    own = _own_error(job)
    if own is None or job.script.error is None:
        raise refused(NO_ERROR)
    if shown != own["shown"]:
        raise refused(changed_meanwhile("the error or the leader", "gossipctl job errors"))
    if later:
        job.script_errors.allow_later_ones(is_allowed=True)
    job.script_errors.send(job.script.error)
    return await errors(node, job)


@method("script.keep_errors", audit=Audit(is_always_possible=True))
async def keep_errors(node: Node, job: LocalJob, /) -> ScriptErrors:
    """Send no later error unasked."""
    job.script_errors.allow_later_ones(is_allowed=False)
    return await errors(node, job)
