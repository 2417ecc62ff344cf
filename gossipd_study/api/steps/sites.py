"""The control API's methods with which a founder invites sites, begins without some, or repeats.

An invitation is kept until it is used, because a new one would cancel the one that was mailed.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Annotated

from daemon.address_watch import NAMED, own_addresses
from daemon.advice.invitation import mail
from daemon.api import tickets
from daemon.api.job import repeating as study
from daemon.api.job.posting import post
from daemon.config.settings import DEFAULT_PORT
from daemon.control.declaring import Audit, method
from daemon.control.errors import Code, refused
from daemon.identity.invitations import InvitationRefused
from daemon.identity.relays import relay_addresses
from daemon.job.local_job import LocalJob
from daemon.job.state.roster import Standing
from daemon.node import Node
from gossipd.api.network import NewTicket
from gossipd.api.parameters import AbsentSites, AddedSites, ShownFingerprint
from gossipd.api.steps import PageInvitation, StepState
from gossipd.messages import Message
from gossipd_study.api.steps.status import state_of, unused_invitations
from gossipd_study.api.steps.working import check_shown, errors_at, working, wrong
from gossipd_study.application import first_steps
from gossipd_study.home.directories import directory_id, studies_folder
from gossipd_study.page.steps.state import View
from gossipd_study.page.steps.uploads import page_text
from learner.job.sections.study import site_name
from learner.job.settings import Job
from learner.schema import as_table
from overlay.addresses import is_address, is_loopback, joined_address, split_address

FURTHER_PORTS = 99  # up to 7499: the manual uses 7500 for the page
NO_PORT = (
    "gossipd was set to open no port here, so it has no address. Ask who runs it to change that."
)
FIXED = "gossipd was started with the address {}. Enter that, or ask who runs it to change it."


@method(
    "steps.invite",
    on_page=True,
    errors=[Code.JOB_INVALID, Code.NETWORK_REFUSED],
    audit=Audit(shows=("address", "site")),
)
async def invite(
    node: Node,
    job: LocalJob,
    /,
    address: Annotated[
        str | None,
        "the host or host:port at which others reach this peer; '' for this machine's own, null"
        " as before. A change replaces the unused invitations",
    ] = None,
    site: Annotated[str, "a site's name; '' for all that are not invited yet"] = "",
) -> StepState:
    """Make an invitation for each site that is not invited yet, or a new one for a `site`.

    A closed study that has not begun gets a new version with a `site` that its roster lacks.
    Later that needs steps.repeat, so that an invitation ends no run."""
    async with working(node, "Writing the invitations", "site"):
        if job.posted is None or node.registrar is None or not node.credentials.may_enrol:
            raise wrong("site", "Only the founder of a study can invite its sites.")
        steps = first_steps(node)
        settings = job.posted.job
        unused = await unused_invitations(node)
        address = steps.state.address if address is None else address.strip()
        wanted = [site] if site else [name for name in _uninvited(job) if name not in unused]
        if address != steps.state.address:
            wanted += unused
        is_new_site = bool(site) and _lacks_site(job, site_name(site))
        amended = study.with_site(job, site_name(site)) if is_new_site else None
        if address or not relay_addresses(node.overlay.table):  # else a ticket names these
            node = await listening_at(node, address)
        if amended is not None:
            await _amend(node, job.id, amended)
        await write_invitations(node, settings, list(dict.fromkeys(wanted)))
        steps.change(address=address)
    return await state_of(node)


async def write_invitations(node: Node, settings: Job, sites: list[str]) -> None:
    """Make and store an invitation for each site, in place of its last one. Raises RpcError."""
    unused = await unused_invitations(node)
    table = as_table(settings)
    for site in sites:
        answer, warnings = await tickets.make_ticket(node, site=site)
        invitation = _invitation(answer, warnings, table)
        unused[invitation["site"]] = invitation
        first_steps(node).change(invitations=dict(unused))


def _lacks_site(job: LocalJob, site: str) -> bool:
    """Whether the job is a closed study without this site, and has not begun."""
    assert job.posted is not None
    settings = job.posted.job.study
    return settings.closed and site not in settings.sites and not job.local.progress.start.has_begun


async def _amend(node: Node, job_id: str, amended: Job) -> None:
    """Post a version whose last site is new, unless that is a misspelling. Raises RpcError."""
    try:
        node.site_tickets.check(amended.study.sites[-1])
    except InvitationRefused as error:
        raise refused(Message.of(error)) from None
    # Opening a port has replaced the node and its jobs.
    await post(next(job for job in node.catalogue.jobs() if job.id == job_id), amended)


def _uninvited(job: LocalJob) -> list[str]:
    """Return the sites without a member and without a ticket.

    The roster's first site is the founder's, which may not have its certificate yet."""
    assert job.posted is not None
    states = {site.name: site.state for site in job.local.progress.start.roster}
    sites = job.posted.job.study.sites[
        job.is_trained and not job.local.sites.of(job.local.overlay.my_id) :
    ]
    return [
        site
        for site in sites
        if states.get(site, Standing.NOT_INVITED) is Standing.NOT_INVITED
        and not job.local.sites.members_of(site)
    ]


def intended_port(node: Node) -> int:
    """Return the port at which this node listens, or will try to.

    A further study keeps off the usual port, which a stopped study may need again."""
    if port := split_address(node.overlay.address)[1]:
        return port
    data_dir = node.config.data_dir
    if data_dir.parent != studies_folder():
        return DEFAULT_PORT
    return DEFAULT_PORT + 1 + int(directory_id(data_dir), 16) % FURTHER_PORTS


async def listening_at(node: Node, typed: str) -> Node:
    """Return a node that can be dialled at this address, and announces it. Raises RpcError."""
    settings = node.config.overlay
    (host, port) = split_address(node.overlay.address)
    if settings.outbound_only:
        if typed or not node.overlay.links:  # with links, a ticket names other members
            raise wrong("address", NO_PORT)
        return node
    named = typed and _address(typed, port or DEFAULT_PORT)
    if settings.advertise:
        if named and split_address(named) not in map(split_address, settings.advertise):
            raise wrong("address", FIXED.format(settings.advertise[0]))
        return node
    is_remote = not is_loopback(split_address(named)[0]) if named else not settings.listen
    if not port or (is_remote and is_loopback(host)):
        if settings.listen:
            raise wrong("address", FIXED.format(host))
        await node.store.in_thread(node.store.put, {"port": str(intended_port(node))})
        await node.listen_for_others("*" if is_remote else "127.0.0.1")
        node = await node.successor()
        named = typed and _address(typed, split_address(node.overlay.address)[1])
    await node.store.in_thread(node.store.put, {NAMED: named})
    node.overlay.describe_me(addresses=own_addresses(node))
    return node


def _address(typed: str, port: int) -> str:
    """wss://host:port, with this `port` unless another was typed. Raises RpcError."""
    bare = typed.removeprefix("wss://")
    for text in (bare, f"{bare}:{port}", f"[{bare}]:{port}"):
        with suppress(ValueError):
            host, at = split_address(text)
            if at and re.fullmatch(r"[\w.:\[\]-]{1,200}", text, re.ASCII) and is_address(text):
                return f"wss://{joined_address(host, at)}"
    raise wrong("address", f"Write a name or an IP address, as in study.example.org:{port}.")


def _invitation(answer: NewTicket, warnings: list[Message], job: View) -> PageInvitation:
    assert answer["site"] is not None
    return {
        "site": answer["site"],
        "ticket": answer["ticket"],
        "expires_at": answer["expires_at"],
        "text": mail(answer, job),
        "warning": "\n".join(map(page_text, warnings)),
    }


@method(
    "steps.begin",
    on_page=True,
    errors=[Code.JOB_INVALID, Code.NETWORK_REFUSED],
    audit=Audit(shows=("without",)),
)
async def begin(
    node: Node, job: LocalJob, /, without: AbsentSites = None, shown: ShownFingerprint = ""
) -> StepState:
    """As job.begin, with errors in the page's words."""
    check_shown(shown, study.sites_fingerprint(job), "the study or its sites")
    with errors_at("without"):
        await study.begin(job, without)
    return await state_of(node)


@method(
    "steps.repeat",
    on_page=True,
    errors=[Code.JOB_INVALID, Code.NETWORK_REFUSED],
    audit=Audit(shows=("without", "add")),
)
async def repeat(
    node: Node,
    job: LocalJob,
    /,
    without: Annotated[list[str] | None, "further sites to drop from the roster"] = None,
    add: AddedSites = None,
    shown: ShownFingerprint = "",
) -> StepState:
    """As job.repeat from fresh weights, with errors in the page's words."""
    check_shown(shown, study.sites_fingerprint(job), "the study or its sites")
    with errors_at("without"):
        await study.repeat(job, without=without, add=add)
    return await state_of(node)
