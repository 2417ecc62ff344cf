"""The control API's methods behind the home page: all studies of this daemon's user.

Rules kept here:
- they reach other data directories, so only the local socket and the home page's token may call
  them;
- a study is entered through a one-time link, whose token holds for that directory alone.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated, TypeVar

import trio

from daemon.control.access import HAS_HOME, Right
from daemon.control.auditing import WHO
from daemon.control.declaring import Audit, method
from daemon.control.errors import Code, RpcError, refused
from daemon.node import Node
from gossipd.api.home import DeletedDirectory, DeletionPlan, ExportedText, HomeDirectory
from gossipd.api.parameters import ShownFingerprint
from gossipd.api.tokens import DashboardLink
from gossipd.client import ControlError
from gossipd.fingerprints import changed_meanwhile, differs
from gossipd.messages import ASK_OPERATOR, Message, Remedy
from gossipd_study.api.dashboard import PagePort, PageUser
from gossipd_study.application import study_of
from gossipd_study.home import deletion, studies
from gossipd_study.home.daemons import Directory
from gossipd_study.home.studies import Home
from gossipd_study.page.sessions import LINK_S, Opening
from learner.schema import SchemaError

Result = TypeVar("Result")
DirectoryId = Annotated[str, "an id from home.list"]
JobId = Annotated[str, "the id of one of its jobs; '' for the first"]

ERRORS = [Code.NETWORK_REFUSED]
NO_HOME = Message(
    "a token holds for one data directory",
    Remedy("on that machine: gossipctl studies", page="Open gossipd again to see all studies."),
    page="This page's link is for one study.",
)
HAS_TCP = Message(
    "this study can be controlled remotely, so its own daemon cannot delete it",
    Remedy("use gossipctl studies delete", page=ASK_OPERATOR),
)


@method("home.open", errors=[Code.BAD_ADDRESS])
async def open_home(
    node: Node,
    /,
    port: PagePort = 0,
    user: PageUser = None,
    command: Annotated[str, "what the page tells its owner to type after a reboot"] = "",
    is_remote: Annotated[bool, "whether the browser may be on another machine"] = False,
) -> DashboardLink:
    """As dashboard.open, with access to the home page. Only on the local socket."""
    _check_access()
    page = study_of(node).page
    address = await page.address(port)
    opening = Opening(command, is_remote)
    code = page.sessions.invite(Right.ADMIN, user, WHO.get(), opening)
    return {"url": f"{address}/#{code}", "valid_s": LINK_S}


@method(
    "home.list", on_page=True, errors=ERRORS, audit=Audit(is_always_possible=True, is_repeated=True)
)
async def listed(node: Node, /) -> list[HomeDirectory]:
    """This user's data directories with their studies, running or stopped."""
    return await _at_home(Home(node.config).listed)


@method("home.enter", on_page=True, errors=ERRORS, audit=Audit(shows=("directory",)))
async def enter(node: Node, /, directory: DirectoryId, job: JobId = "") -> DashboardLink:
    """Make a one-time link to a study's page. Starts its daemon, so an approved study goes on."""
    return await _link(node, await _find(node, directory), job)


@method("home.join", on_page=True, errors=ERRORS)
async def join(
    node: Node, /, text: Annotated[str, "a ticket, or a mail with one"]
) -> DashboardLink:
    """As home.new, with an invitation filled in. The ticket stays valid."""
    return await _link(node, await _at_home(lambda: Home(node.config).begin(text)), "")


@method("home.new", on_page=True, errors=ERRORS, audit=Audit(shows=("directory",)))
async def new(
    node: Node,
    /,
    directory: Annotated[str, "the id of the directory with the same sites; '' for others"] = "",
) -> DashboardLink:
    """Make a link to a new study: in an unused data directory, or as an added job."""
    if not directory:
        return await _link(node, await _at_home(Home(node.config).begin), "")
    chosen = await _find(node, directory)
    return await _link(node, chosen, await _at_home(lambda: studies.add_study(chosen)))


@method(
    "home.deletion",
    on_page=True,
    errors=ERRORS,
    audit=Audit(shows=("directory",), is_always_possible=True),
)
async def plan_deletion(node: Node, /, directory: DirectoryId) -> DeletionPlan:
    """What home.delete would delete, and the reports to save first."""
    chosen = await _find(node, directory)
    return await _at_home(lambda: deletion.plan(chosen))


@method(
    "home.export",
    on_page=True,
    errors=ERRORS,
    audit=Audit(shows=("directory", "run"), is_always_possible=True),
)
async def export(
    node: Node,
    /,
    directory: DirectoryId,
    job: JobId = "",
    run: Annotated[str, "the run whose report is wanted; '' for the audit log"] = "",
) -> ExportedText:
    """A report or the audit log of a data directory, without starting its daemon."""
    chosen = await _find(node, directory)
    if run:
        return await _at_home(lambda: deletion.report(chosen, job, run))
    return await _at_home(lambda: deletion.audit_log(chosen))


@method(
    "home.delete",
    on_page=True,
    errors=ERRORS,
    audit=Audit(shows=("directory", "untold"), is_always_possible=True),
)
async def delete(
    node: Node,
    /,
    directory: DirectoryId,
    untold: Annotated[bool, "also if no other site can be told"] = False,
    shown: ShownFingerprint = "",
) -> DeletedDirectory:
    """Withdraw from all studies of a data directory, and delete it.

    If it is this daemon's own, the daemon goes on with a new key and no study."""
    chosen = await _find(node, directory)
    is_own = chosen.path == node.config.data_dir
    if is_own and node.config.control.tcp:  # its tokens would hold for the next study
        raise refused(HAS_TCP)
    if shown and differs(shown, (await plan_deletion(node, directory))["fingerprint"]):
        raise refused(changed_meanwhile("the list of what goes"))
    notes = await _at_home(lambda: deletion.withdraw(chosen, untold=untold))
    if not is_own:
        await _at_home(lambda: deletion.remove(chosen))
    elif failure := await node.erase():
        raise refused(f"Not everything is deleted ({failure}). Try again.")
    return {"notes": notes}


@method(
    "home.discard",
    on_page=True,
    errors=ERRORS,
    audit=Audit(shows=("directory",), is_always_possible=True),
)
async def discard(
    node: Node, /, directory: DirectoryId, shown: ShownFingerprint = ""
) -> list[HomeDirectory]:
    """Delete the draft of an added study, with its copy of the data. Answers as home.list."""
    chosen = await _find(node, directory)
    await _at_home(lambda: deletion.discard(chosen, shown))
    return await listed(node)


def _check_access() -> None:
    if not HAS_HOME.get():
        raise RpcError(Code.NOT_ALLOWED, NO_HOME)


async def _at_home(work: Callable[[], Result]) -> Result:
    """Do blocking work for a caller that has access. Raises RpcError."""
    _check_access()
    try:
        # The work may wait for this daemon's own socket, so a stop must not wait for the work.
        return await trio.to_thread.run_sync(work, abandon_on_cancel=True)
    except ControlError as error:
        message = Message.of(error)
        data = {"field": (error.data or {}).get("field", "")}
        if message.page != message.text:
            data["details"] = message.text
        raise RpcError(Code.NETWORK_REFUSED, message, **data) from None
    except (OSError, SchemaError) as error:
        page = "A file of this study cannot be used. Send the details below to your IT department."
        message = Message(str(error), page=page)
        raise RpcError(Code.NETWORK_REFUSED, message, details=str(error)) from None


async def _find(node: Node, directory: str) -> Directory:
    return await _at_home(lambda: Home(node.config).find(directory))


async def _link(node: Node, directory: Directory, job: str) -> DashboardLink:
    sessions = study_of(node).page.sessions
    return await _at_home(lambda: studies.enter(directory, job, sessions.home_user))
