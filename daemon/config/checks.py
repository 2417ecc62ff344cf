"""Finds mistakes in a peer's configuration beyond wrong types.

Rules kept here:
- all problems are reported at once, with hints for the right value;
- plain (unencrypted) links, simulated attacks (`lie`) and the control port without TLS are only
  allowed on loopback.
"""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Any

from daemon.config.settings import Config, ControlSettings, DataSettings
from gossipd.system.names import fits_socket
from learner.job.byzantine.attacks import parse_attack
from learner.job.columns import check_own
from learner.job.data_sources import DOWNLOADS, check_source, source_of
from learner.job.proposal import (
    ALL_KEYS,
    SEEN,
)
from learner.job.references import is_code_reference
from learner.schema import Problem
from overlay.addresses import MAX_ADDRESSES, is_loopback, split_address
from overlay.enrolment.tickets import is_ticket, read_ticket


def check_source_alone(config: Config, source: str) -> list[Problem]:
    """Return the problems that show in the settings of a single source. `source` names that source
    in the messages.
    """
    problems = []
    addresses = [("overlay.advertise", a) for a in config.overlay.advertise]
    addresses += [("overlay.join", a) for a in config.overlay.join if not is_ticket(a)]
    if config.overlay.listen:
        addresses.append(("overlay.listen", config.overlay.listen))
    if config.control.tcp:
        addresses.append(("control.tcp", config.control.tcp))
    for key, address in addresses:
        try:
            split_address(address)
        except ValueError as error:
            problems.append(Problem(source, key, str(error)))
    for ticket in filter(is_ticket, config.overlay.join):
        try:
            read_ticket(ticket)
        except ValueError as error:
            problems.append(Problem(source, "overlay.join", str(error)))
    if not 0 < config.overlay.certificate_days <= 3650:
        message = "must be more than 0 and at most 3650"
        problems.append(Problem(source, "overlay.certificate_days", message))
    if len(config.overlay.advertise) > MAX_ADDRESSES:
        message = f"can have at most {MAX_ADDRESSES} addresses"
        problems.append(Problem(source, "overlay.advertise", message))
    for place, name in enumerate(config.learner.code_variables, 1):
        # The entry is not quoted, because it may be NAME=SECRET.
        if not (name.isascii() and name.isidentifier()):
            message = f"entry {place} is not the name of a variable"
            hint = 'write each whole name, without a value or a wildcard, as in ["WANDB_MODE"]'
            problems.append(Problem(source, "learner.code_variables", message, hint))
    if config.data.source and (wrong := check_source(source_of(config.data.source))):
        problems.append(Problem(source, "data.source", wrong))
    problems += check_own(config.data.own, source)  # the owner's settings for reading its table
    problems += _check_matchings(config.data, source)
    if config.data.part and not _is_part(config.data.part):
        hint = "write k or k/n with 1 ≤ k ≤ n, such as 3/20"
        problems.append(Problem(source, "data.part", f"{config.data.part!r} is not a part", hint))
    problems += [
        Problem(source, "learner.allow", wrong)
        for reference in config.learner.allow if (wrong := check_allowed(reference))
    ]  # fmt: skip
    if config.lie.attack:
        try:
            parse_attack(config.lie.attack)
        except ValueError as error:
            problems.append(Problem(source, "lie.attack", str(error)))
    if len(config.display_name) > 64 or not config.display_name.isprintable():
        problems.append(Problem(source, "node.name", "must be printable, 64 characters at most"))
    return problems


def _check_matchings(data: DataSettings, source: str) -> list[Problem]:
    """Check `data.matchings`, which has a dict of tables for each job."""
    problems = []
    for job, matching in data.matchings.items():
        key = f"data.matchings.{job}"
        if isinstance(matching, dict) and all(
            part in ALL_KEYS and isinstance(table, dict) for part, table in matching.items()
        ):
            # Check it like the same tables of [data]. A problem's key such as data.names then
            # becomes data.matchings.JOB.names.
            for problem in check_own(DataSettings().own | matching, source):
                problems.append(replace(problem, key=key + problem.key.removeprefix("data")))
            problems += _check_texts(matching, key, source)
        else:
            problems.append(Problem(source, key, f"can only have the tables {', '.join(ALL_KEYS)}"))
    return problems


def _check_texts(matching: dict[str, Any], key: str, source: str) -> list[Problem]:
    """Check a matching's tables "headings", "units" and "notation", which the section [data] itself
    does not have.
    """
    problems = []
    for part in SEEN:  # "headings" and "units"
        if not all(isinstance(text, str) for text in matching.get(part, {}).values()):
            problems.append(Problem(source, f"{key}.{part}", "can only have texts, in quotes"))
    choices = {"decimal": (".", ","), "dates": ("day first", "month first")}
    for name, value in matching.get("notation", {}).items():
        if value not in choices.get(name, ()):
            message = "can only have decimal and dates, as under [data]"
            problems.append(Problem(source, f"{key}.notation", message))
    return problems


def check_merged(config: Config, source: str) -> list[Problem]:
    """Return the problems that show only when all sources are merged."""
    problems = _check_control(config.control, source)
    for key in ("listen", "advertise", "insecure"):
        if config.overlay.outbound_only and getattr(config.overlay, key):
            hint = "leave it out, or start with --no-outbound-only"
            problems.append(Problem(source, f"overlay.{key}", "contradicts outbound_only", hint))
    if config.lie.accomplices and not config.lie.attack:
        problems.append(Problem(source, "lie.accomplices", "have no use without lie.attack"))
    addresses = (a for a in config.overlay.join if not is_ticket(a))
    remote_addresses = [a for a in (*config.overlay.advertise, *addresses) if not _is_loopback(a)]
    if config.overlay.insecure:
        problems += _check_plain(config, remote_addresses, source)
    if config.lie.attack and remote_addresses:
        message = f"lies are for loopback only, not for {', '.join(remote_addresses)}"
        hint = "leave lie.attack out, or advertise and join addresses of this machine"
        problems.append(Problem(source, "lie.attack", message, hint))
    if config.lie.attack and not config.learner.enabled:
        problems.append(Problem(source, "lie.attack", "has no use without a learner"))
    listen = config.overlay.listen
    if listen and config.lie.attack and not _is_loopback(listen):
        hint = "listen on 127.0.0.1, or leave lie.attack out"
        problems.append(Problem(source, "lie.attack", "lies are for loopback only", hint))
    if not fits_socket(config.control_socket):
        message = f"{config.control_socket} is too long for a Unix socket"
        hint = "choose a shorter --data-dir, or set control.socket"
        problems.append(Problem(source, "control.socket", message, hint))
    return problems


def _check_plain(config: Config, remote_addresses: list[str], source: str) -> list[Problem]:
    """Return the problems of plain links. `remote_addresses` are those of `overlay.advertise` and
    `overlay.join` that are not loopback.
    """
    hint = "leave overlay.insecure (--insecure) out: links are then encrypted"
    listen = config.overlay.listen
    if listen and not _is_loopback(listen):
        remote_addresses = [listen, *remote_addresses]
    problems = []
    if remote_addresses:
        listed = ", ".join(remote_addresses)
        message = f"plain links are only for this machine, but {listed} is not loopback"
        problems.append(Problem(source, "overlay.insecure", message, hint))
    if any(map(is_ticket, config.overlay.join)):
        message = "tickets are only for networks with encrypted links"
        problems.append(Problem(source, "overlay.insecure", message, hint))
    return problems


def _check_control(control: ControlSettings, source: str) -> list[Problem]:
    problems = []
    if bool(control.tls_certificate) != bool(control.tls_key):
        missing = "tls_certificate" if control.tls_key else "tls_key"
        hint = f"set control.{missing} to the PEM file, or leave both out"
        problems.append(
            Problem(source, f"control.{missing}", "certificate and key go together", hint)
        )
    if not control.tcp or _is_loopback(control.tcp):
        return problems
    if not control.tls_certificate and not control.tls_key:
        hint = (
            "write 127.0.0.1:PORT and reach it from elsewhere through an SSH tunnel, or set"
            " control.tls_certificate and control.tls_key"
        )
        problems.append(
            Problem(source, "control.tcp", "must be a loopback address unless it has TLS", hint)
        )
    elif split_address(control.tcp)[0] in ("0.0.0.0", "::") and not control.hosts:
        hint = 'list the names clients use, such as hosts = ["gossip.example.org"]'
        message = "listening on all addresses needs the host names that clients use"
        problems.append(Problem(source, "control.hosts", message, hint))
    return problems


def _is_loopback(address: str) -> bool:
    """Whether the host of 'host:port' is this machine. False for an invalid address."""
    try:
        return is_loopback(split_address(address)[0])
    except ValueError:
        return False


def check_allowed(reference: str) -> str:
    """Check an entry of `learner.allow`, which names code or data that jobs may use on this
    machine. Return what is wrong with it, or ''.
    """
    downloads = DOWNLOADS.values()
    # `check_source` returns what is wrong with the name of a data source, or ''.
    if is_code_reference(reference) or reference in downloads or not check_source(reference):
        return ""
    forms = f"package.module:name, folder:PATH, npz:PATH, csv:PATH or one of {', '.join(downloads)}"
    return f"{reference!r} is not valid: write {forms}"


def _is_part(text: str) -> bool:
    match = re.fullmatch(r"(\d+)(?:/(\d+))?", text)
    return bool(match) and 1 <= int(match[1]) <= int(match[2] or match[1])  # type: ignore[index]
