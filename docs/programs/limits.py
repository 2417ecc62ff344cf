"""The contents of docs/reference/limits.md: the limits of inputs and networks, from constants."""

from __future__ import annotations

from cli.arguments import MAX_INPUT_BYTES
from cli.peer import relay
from daemon.api import average
from daemon.averaging import averages, layout
from daemon.averaging.partners import MAX_USERS
from daemon.config.settings import ControlSettings
from daemon.control import bodies, jsonrpc, listener, responses, transfers
from daemon.job.posting import notice_table, notice_transfer, notices
from daemon.job.provenance.statements import MAX_SIGNED_SITES
from daemon.job.state import local_peer, sites
from daemon.results import run_history
from daemon.storage import backup
from gossipd.inputs import limits, networks, pictures
from gossipd.inputs.limits import amount
from gossipd.inputs.picture_files import dicom
from gossipd.tasks import classification
from gossipd_study.page.steps import uploads
from gossipd_study.statistics import categories, kaplan_meier
from gossipd_study.statistics.evaluation import trainings
from learner import schema
from learner.data.disk import array_headers, zip_files
from learner.data.tables.files import json_lines, sizes, statistics, text_form, workbooks
from learner.job import brought_code, edges, reading, toml_files
from learner.job.analysis import MAX_TERMS
from learner.job.sections.study import MAX_SITE_NAME, MAX_SITES, MAX_TEXTS
from learner.job.secure_sums import MAX_MEMBERS, MIN_MEMBERS
from learner.lab import experiment, weights
from learner.metadata import checkpoint_metadata
from overlay.enrolment import preview, tickets
from overlay.links import forwarding, relays

ABOVE = """\
Beyond a limit, gossipd refuses the input and says what to do. *Memory* is that of the machine, or
the lower limit of gossipd's container or service. What is compared with it is the least that the
input needs: training takes several times as much."""
BELOW = f"""\
A wrong file gets at most {schema.MAX_PROBLEMS} problems at once. The ranges of single settings
are in [Job](job.md) and [Configuration](configuration.md).
What your own code and training scripts allocate is not
limited. On macOS, a workbook's memory is checked only after its sheet is read.

## Studies

`gossipd data check --job` and every way to submit a job refuse these, before any site approves.

| what | limit |
|---|---|
| sites on the roster | {MAX_SITES}; see also [secure aggregation](#the-size-of-a-network) |
| a site's name | {MAX_SITE_NAME} characters |
| title; purpose; contact | {MAX_TEXTS["title"]}; {MAX_TEXTS["purpose"]:,}; \
{MAX_TEXTS["contact"]} characters |

These depend on the other sites' records, so they show only in the study's answer:

| what | limit | beyond it |
|---|---|---|
| a category's values that the job does not list | {categories.MAX_PROPOSED} from each site; \
{categories.MAX_PROPOSED_EXACT:,} with the threshold 1 | \
the rarer ones are counted together |
| terms of a regression; a category has one for each value but its reference | {MAX_TERMS} | \
the answer has no regression, and says why. If the job itself lists more, gossipd warns beforehand |
| time steps × Kaplan-Meier curves | {kaplan_meier.MAX_CELLS:,} | the step is made longer |
| cross-validation: a site's records × inputs | {trainings.MAX_INPUTS:,}, and about two CPU \
minutes | fewer models are trained, or held-out records are used; the answer says so |

## Uploads

These hold for files chosen on the page, and for `gossipctl model import` (`PUT /model`). The daemon
refuses a size or a name before it reads the file. The page checks a folder's whole size first.

| what | limit |
|---|---|
| size | the free disk, less {transfers.RESERVE_BYTES / 1e6:g} MB |
| on the page, the name of a file or folder | {uploads.MAX_NAME_BYTES} bytes |
| on the page, the levels of a path | {uploads.MAX_DEPTH} |
| uploads and downloads at a time | {transfers.MAX_TRANSFERS}; further ones wait |
| a pause while sending | {bodies.PAUSE_LIMIT_S:g} s |

The refusal has the status {transfers.REFUSED}, and the connection closes within \
{responses.LINGER_S:g} s.
So a client of your own should watch for an answer while it sends, as curl does.

## Relays

A [relay](../operation/relays.md) refuses a call beyond these numbers and rates before it passes \
anything on.

| what | limit |
|---|---|
| connections between members | \
{relay.CONNECTIONS} at a time (`--connections`), and 1/{relays.MEMBERS_PART} of \
them for one member |
| callers without a certificate | {forwarding.MAX_CALLERS} at a time, and \
{forwarding.MAX_CALLERS_PER_ADDRESS} from one address |
| their rate | {forwarding.ALL_CALLS.rate:g} a second after the first \
{forwarding.ALL_CALLS.burst:g}; from one address, {forwarding.CALLS_PER_ADDRESS.rate:g} after the \
first {forwarding.CALLS_PER_ADDRESS.burst:g} |
| each of their connections | ends after {amount(forwarding.MAX_REQUEST_BYTES)} to the issuer, \
{amount(forwarding.MAX_ANSWER_BYTES)} from it, or {preview.TRANSFER_S:g} s |

## Averaging tensors

The daemon refuses such a call of [`average`](../programming/average.md) before it reads the \
tensors' values.

| what | limit | the error's `why` |
|---|---|---|
| size | {ControlSettings().average_mb:,g} MB (`control.average_mb`) | `too_large` |
| the tensors' names and shapes | {amount(layout.MAX_HEADER_BYTES)} | `too_large` |
| `key` | {average.MAX_KEY_LENGTH} characters | `invalid` |
| `timeout`, `grace` | {average.WEEK_S:,} s | `invalid` |
| `min_peers` | {MAX_MEMBERS} | `invalid` |
| members of a masked mean | {MIN_MEMBERS} to {MAX_MEMBERS} | `invalid` |
| open calls at a daemon | {averages.MAX_CALLS}, and one for each key | `busy` |
| open fetches of a last mean | {averages.MAX_CALLS} | `busy` |
| members that use `average` within an hour | {MAX_USERS} | `busy` |

One mean has at most {MAX_MEMBERS} members. If more call, the further calls fail; use several keys.

## The size of a network

Membership, gossip training and the final merge have no fixed limit.
[Measurements](../measurements/daemon.md#large-networks) says which sizes were tried, and what \
they cost.
A *notice* is a member's signed message to all others, such as its number of records.

| feature | largest size | beyond it |
|---|---|---|
| secure aggregation | {MAX_MEMBERS} members | a job for more is refused. If more join later, \
only {MAX_MEMBERS} add updates; a job that needs all members in each sum waits |
| signed statements in a model's provenance | {MAX_SIGNED_SITES} sites | it notes the omission |
| `training.min_peers` counts only ready members | {notices.MAX_PROGRAMS} members | \
a member that is no neighbour counts unless it reports a reason not to train |
| the members' versions | {notices.MAX_PROGRAMS} members | a peer learns only its neighbours' |
| comparing the final models | {notices.MAX_PROGRAMS} members | \
a peer compares with its neighbours, and `status` may name others as not confirmed |
| members named in a run's results | {run_history.MAX_MEMBERS:,} | further ones are not named |
| sites remembered while they are away | {sites.MAX_KNOWN:,} | the first ones are forgotten |
| notices passed on at once | {notices.MAX_FLOODED} members; {notices.MAX_PROGRAMS} for orders \
and for the steps of rounds by the clock | neighbours first ask for what they lack, \
which usually adds a round trip and up to {notice_transfer.PAUSE_S:g} s at each hop |
| acting on changes at once | {local_peer.MAX_PROMPT_MEMBERS} members | rosters, readiness and \
some commands lag by {local_peer.GATHER_PER_MEMBER_S * 1000:g} ms for each member, \
at most {local_peer.MAX_GATHER_S:g} s for each step |
| the notices of one job | {amount(notice_table.MAX_BYTES)} of text; \
{notice_table.MAX_TOPICS} topics of a member | further ones are ignored, and the log says so |
| sites behind one [relay](../operation/relays.md#add-a-relay) | \
about 200; 36 if all link with each other \
(computed from its connections) | calls go to the next relay or fail, and `doctor` reports missing \
links; raise `--connections` |

## The control API

- The API speaks HTTP/1.1. Each listener accepts 64 connections and 16 websockets, with 8
  subscriptions per websocket.
- Headers may have 16 KiB and must arrive within 5 seconds. A JSON body may have 4 MiB and must
  arrive within 10 seconds.
- A client is disconnected if it is idle between requests for 5 seconds, or does not read a
  response for 30 seconds."""


def rows() -> list[tuple[str, ...]]:
    """(input, what, limit); only the first row of an input names it."""
    groups = {**_settings(), **_data(), **_others()}
    return [
        (name if place == 0 else "", what, limit)
        for name, group in groups.items()
        for place, (what, limit) in enumerate(group.items())
    ]


def _unpacked(least_bytes: int = limits.UNPACKED_BYTES, factor: int = limits.EXPANSION) -> str:
    return f"{amount(least_bytes)}, or {factor} times the file's size if that is more"


def _settings() -> dict[str, dict[str, str]]:
    return {
        "TOML: `gossipd.toml`, jobs, experiments": {
            "size": amount(toml_files.MAX_FILE_BYTES),
            "levels of tables, lists and dotted keys": f"{toml_files.MAX_LEVELS}",
            "tables and lists": f"{toml_files.MAX_TABLES:,}",
            "values": f"{toml_files.MAX_VALUES:,}",
            "a number, or a key without quotes": f"{toml_files.MAX_WORD} characters",
        },
        "job": {
            "size as JSON, without columns and code": amount(reading.MAX_JOB_BYTES),
            "`data.columns` as JSON": amount(reading.MAX_WHOLE_JOB_BYTES // 2),
            "code that it brings": f"{brought_code.MAX_CODE:,} characters",
            "its network file": amount(edges.MAX_NETWORK_BYTES),
            "weights of built-in and torchvision networks": (
                f"memory, at {networks.WEIGHT_BYTES} bytes each"
            ),
            "values in a batch; rows × inputs of a table": "memory, at 4 bytes each",
            "classes": f"{classification.MAX_CLASSES:,}",
            "`two-moons`": (
                f"{limits.MAX_MOON_PEERS:,} peers, {limits.MAX_MOON_SAMPLES:,} samples in all"
            ),
        },
        "experiment": {
            "runs: grid × seeds × kinds": f"{experiment.MAX_RUNS:,}",
            "weights of all peers": f"memory, at {networks.WEIGHT_BYTES} bytes each",
            "edges of `complete` and `erdos-renyi`": f"memory, at {weights.EDGE_BYTES} bytes each",
        },
    }


def _data() -> dict[str, dict[str, str]]:
    return {
        "any table": {
            "columns": f"{sizes.MAX_COLUMNS:,}",
            "cells: rows × columns": f"memory, at {sizes.CELL_BYTES} bytes each",
            "unpacked, if it is `.zip`, `.gz`, `.bz2`, `.xz`, `.zst` or `.lz4`": _unpacked(),
        },
        "text table": {
            "one of the first lines": amount(text_form.MAX_LINE_BYTES),
            "a later row": (
                f"{amount(text_form.BLOCK_BYTES)}, or {text_form.LINES_IN_BLOCK} times the longest"
                f" first line, up to {amount(text_form.MAX_BLOCK_BYTES)}"
            ),
        },
        "JSON": {
            "a line of JSON Lines; a whole list": amount(text_form.MAX_LINE_BYTES),
            f"records × keys, at {json_lines.CELL_BYTES} bytes each": f"memory; and {_unpacked()}",
        },
        "SPSS, Stata, SAS": {
            f"memory to read it: {statistics.CELL_BYTES} bytes for each cell, and its texts": (
                _unpacked()
            ),
        },
        "workbook": {
            "unpacked": _unpacked(),
            f"memory to read it: {workbooks.CELL_BYTES} bytes for each cell up to the last row and"
            " column, and its texts": _unpacked(),
        },
        "Parquet": {
            "cells": (
                f"{sizes.PARQUET_CELLS:,}, or {sizes.PARQUET_CELLS_PER_BYTE} for each byte of the"
                " file if that is more"
            ),
            "unpacked": _unpacked(),
            "footer": amount(sizes.MAX_FOOTER_BYTES),
        },
        "`.npz`": {
            f"arrays, at {array_headers.FLOAT_BYTES} or more bytes a number": "memory; and "
            + _unpacked(array_headers.ARRAY_BYTES, array_headers.ARRAY_EXPANSION),
            "`x` and `x_test` written by `numpy.savez`": "the disk",
        },
        "`.npz`, `.zip` and workbook": {
            "list of parts": f"{amount(zip_files.MAX_LIST_BYTES)}, about 15,000 parts",
        },
        "picture": {
            "pixels": f"{pictures.MAX_PIXELS:,}",
            "width and height": f"{pictures.MAX_SIDE:,}",
            "bytes of a DICOM file, also unpacked": f"{dicom.MAX_BYTES:,}",
        },
    }


def _others() -> dict[str, dict[str, str]]:
    return {
        "model file": {
            "header, for `predict` and `gossipd.load`": amount(limits.MAX_MODEL_HEADER_BYTES),
            "header, for `model import`": amount(checkpoint_metadata.MAX_HEADER_BYTES),
            "size, for `model import`": "see [Uploads](#uploads)",
            "weights, for `model import`": "those of the job's model",
        },
        "backup": {
            "files": "the free space on the disk",
            f"unpacked, at {amount(backup.FILE_BYTES)} or more a file": _unpacked(),
            "name and attributes of a file": amount(backup.MAX_HEADER_BYTES),
        },
        "ticket": {"size": amount(tickets.MAX_TICKET)},
        "`gossipctl join -`, `gossipctl raw`": {"standard input": amount(MAX_INPUT_BYTES)},
        "JSON of the control API": {
            "size": amount(listener.MAX_BODY_BYTES),
            "levels": f"{jsonrpc.MAX_DEPTH}",
            "calls in a batch": f"{jsonrpc.MAX_BATCH}",
        },
    }
