"""Serves GET /metrics: the daemon's current metrics in Prometheus' text format (version 0.0.4).

Rules kept here:
- names follow https://prometheus.io/docs/practices/naming/: base units, ratios from 0 to 1, times
  as Unix time;
- no label takes more than a few dozen values over weeks. So metrics by peer are only in the control
  API;
- a job's metrics are served for the first job, and for each added job that this peer trains. Only
  the added jobs have the label `job_name`;
- the names that the first release served are still served, beside the names that replaced them.
"""

from __future__ import annotations

import math
import shutil
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Generic, TypeVar

from prometheus_client import ProcessCollector, generate_latest
from prometheus_client.core import Metric

from daemon.job.life import State
from daemon.job.local_job import LocalJob
from daemon.node import Node
from daemon.version import VERSION
from overlay.links.link import Link

PREFIX = "gossipd_"
# At most this many metrics of the evaluation and of a training script are served.
MAX_REPORTED = 42
JOB_LABEL = "job_name"  # not `job`, because Prometheus sets that label itself


Value = float | None
Subject = TypeVar("Subject", Node, LocalJob)


@dataclass(frozen=True, slots=True)
class Figure(Generic[Subject]):
    """A metric of the whole peer, or of each job.

    - `text`: its help text.
    - `read`: returns its value, or None if that is not known. If the metric has `labels`, it
      returns a mapping from the labels' values to the metric's value, such as {("data",): 5,
      ("control",): 2} for the labels ("link",).
    """

    name: str
    text: str
    read: Callable[[Subject], Value | Mapping[tuple[str, ...], Value]]
    labels: tuple[str, ...] = ()
    is_counter: bool = False

    def collect(self, subjects: Iterable[tuple[Subject, dict[str, str]]]) -> Metric:
        """Read the metric's current samples. Each of the `subjects` is a node or a job, with the
        extra labels for its samples.
        """
        family = Metric(PREFIX + self.name, self.text, "counter" if self.is_counter else "gauge")
        for subject, extra_labels in subjects:
            reading = self.read(subject)
            samples = reading if isinstance(reading, Mapping) else {(): reading}
            for values, value in samples.items():
                if value is not None:
                    labels = dict(zip(self.labels, values, strict=True))
                    family.add_sample(self.full_name, labels | extra_labels, value)
        return family

    @property
    def full_name(self) -> str:
        """The name that is served."""
        suffix = "_total" if self.is_counter else ""
        return PREFIX + self.name + suffix


def _of_round(key: str) -> Callable[[LocalJob], Value]:
    """Make a function that reads one metric of a job's last round."""
    return lambda job: job.local.progress.results.metrics.get(key)


def _accuracy(job: LocalJob) -> Mapping[tuple[str, ...], Value]:
    figures = job.local.progress.results.metrics
    return {(when,): figures.get(f"accuracy_{when}") for when in ("before", "after")}


def _refused(job: LocalJob) -> Mapping[tuple[str, ...], Value]:
    counts: dict[tuple[str, ...], Value] = {}
    for (_, cause), count in _refused_by_peer(job).items():
        counts[cause,] = (counts.get((cause,)) or 0) + (count or 0)
    return counts


def _refused_by_peer(job: LocalJob) -> Mapping[tuple[str, ...], Value]:
    refused = job.local.trust.to_json()["refused"]
    return {(peer, cause): n for peer, causes in refused.items() for cause, n in causes.items()}


def _reported(job: LocalJob) -> Mapping[tuple[str, ...], Value]:
    reported = job.local.progress.results.metrics.get("reported") or {}
    return {(name,): value for name, value in sorted(reported.items())[:MAX_REPORTED]}


def _worst(
    choose: Callable[[Iterable[float]], float], read: Callable[[Link], Value]
) -> Callable[[Node], Value]:
    """Make a function that `read`s each link's value, and lets `choose` pick the worst."""

    def of(node: Node) -> Value:
        known = [value for link in node.overlay.links.values() if (value := read(link)) is not None]
        return choose(known) if known else None

    return of


OF_PEER: tuple[Figure[Node], ...] = (
    Figure("build_info", "Always 1, with the version", lambda node: {(VERSION,): 1}, ("version",)),
    Figure("members", "Live members, this peer included",
           lambda node: len(node.overlay.members.live())),
    Figure("neighbours", "Members that this peer is linked to",
           lambda node: len(node.overlay.links)),
    Figure("sent_bytes", "Bytes sent: with data links, models; with control links, all else",
           lambda node: {("data",): node.overlay.traffic().data_sent,
                         ("control",): node.overlay.traffic().control_sent}, ("link",), True),
    Figure("received_bytes", "Bytes received, like gossipd_sent_bytes_total",
           lambda node: {("data",): node.overlay.traffic().data_received,
                         ("control",): node.overlay.traffic().control_received}, ("link",), True),
    Figure("slowest_round_trip_seconds", "Longest round-trip time to a neighbour",
           _worst(max, lambda link: link.round_trip_s())),
    Figure("slowest_sent_bytes_per_second", "Speed of the last model sent over the slowest link",
           _worst(min, lambda link: link.speeds.sent)),
    Figure("slowest_received_bytes_per_second",
           "Speed of the last model received over the slowest link",
           _worst(min, lambda link: link.speeds.received)),
    Figure("certificate_expiry_timestamp_seconds",
           "End of this peer's certificate, as Unix time",
           lambda node: node.signer.certified.expires_at if node.signer else None),
    Figure("free_disk_bytes", "Free space for the data directory",
           lambda node: shutil.disk_usage(node.config.data_dir).free),
    # The names of the first release.
    Figure("links", "The same as gossipd_neighbours", lambda node: len(node.overlay.links)),
    Figure("data_sent_bytes", 'The same as gossipd_sent_bytes_total{link="data"}',
           lambda node: node.overlay.traffic().data_sent, is_counter=True),
    Figure("data_received_bytes", 'The same as gossipd_received_bytes_total{link="data"}',
           lambda node: node.overlay.traffic().data_received, is_counter=True),
    Figure("control_sent_bytes", 'The same as gossipd_sent_bytes_total{link="control"}',
           lambda node: node.overlay.traffic().control_sent, is_counter=True),
    Figure("control_received_bytes", 'The same as gossipd_received_bytes_total{link="control"}',
           lambda node: node.overlay.traffic().control_received, is_counter=True),
)  # fmt: skip
LAST_ROUND: Figure[LocalJob] = Figure(
    "last_round_timestamp_seconds",
    "End of the last round, as Unix time; NaN while only rounds of other jobs are expected",
    lambda job: job.local.progress.round_at,
)
OF_JOB: tuple[Figure[LocalJob], ...] = (
    Figure("training_expected",
           "1 if rounds should follow each other: there is a job, and the owner lets it run",
           lambda job: int(job.local.progress.state.expects_rounds)),
    Figure("training", "1 while training",
           lambda job: int(job.local.progress.state is State.TRAINING)),
    Figure("round", "Completed rounds of the job", lambda job: job.local.progress.position.round),
    Figure("rounds", "All rounds of the job", lambda job: job.local.progress.position.rounds),
    LAST_ROUND,
    Figure("round_duration_seconds", "Duration of the last round", _of_round("round_s")),
    Figure("round_wait_seconds", "Time of the last round that passed with waiting for neighbours",
           _of_round("wait_s")),
    Figure("mixed_models", "Neighbours' models that the last round averaged", _of_round("mixed")),
    Figure("alone_rounds", "Latest rounds in a row that averaged no other model",
           lambda job: job.local.progress.health.alone_rounds),
    Figure("training_loss", "Mean training loss of the last round", _of_round("loss")),
    Figure("accuracy_ratio", "Accuracy on held-out data, before and after averaging", _accuracy,
           ("averaging",)),
    Figure("consensus_distance_ratio",
           "Estimated distance of the models from their mean, relative to it",
           _of_round("consensus_distance")),
    Figure("reported", "Newest held-out metrics, and a script's figures", _reported, ("name",)),
    Figure("refused_vectors", "Models of neighbours that were refused before averaging", _refused,
           ("cause",), True),
    Figure("warnings", "Warnings in `gossipctl status`",
           lambda job: len(job.local.progress.warnings)),
    # The names of the first release.
    Figure("train_loss", "The same as gossipd_training_loss", _of_round("loss")),
    Figure("accuracy_before_mixing", 'The same as gossipd_accuracy_ratio{averaging="before"}',
           _of_round("accuracy_before")),
    Figure("accuracy_after_mixing", 'The same as gossipd_accuracy_ratio{averaging="after"}',
           _of_round("accuracy_after")),
    Figure("consensus_distance", "The same as gossipd_consensus_distance_ratio",
           _of_round("consensus_distance")),
    Figure("vectors_refused", "The same as gossipd_refused_vectors_total, also by peer",
           _refused_by_peer, ("peer", "cause"), is_counter=True),
)  # fmt: skip
FIGURES: tuple[Figure[Node] | Figure[LocalJob], ...] = (*OF_PEER, *OF_JOB)

_PROCESS = ProcessCollector(registry=None)  # CPU time, memory and open files, under standard names


@dataclass(frozen=True, slots=True)
class _Collected:
    """Metrics in the form that `generate_latest` takes."""

    metrics: list[Metric]

    def collect(self) -> list[Metric]:
        return self.metrics


def _last_round_figure(jobs: Iterable[LocalJob]) -> Figure[LocalJob]:
    """Return the metric LAST_ROUND, changed so that it is NaN for the jobs that expect no rounds
    while another job does.

    This keeps a paused job from setting off GossipdNoRound, a Prometheus alert that an early
    release (0396abb) shipped. That alert cannot tell jobs apart: it fires if any job expects rounds
    and any job's last round is old. NaN never counts as old. A missing value could, because the
    alert then uses the start of the process.
    """
    if not any(job.local.progress.state.expects_rounds for job in jobs):
        return LAST_ROUND
    return replace(
        LAST_ROUND,
        read=lambda job: (
            LAST_ROUND.read(job) if job.local.progress.state.expects_rounds else math.nan
        ),
    )


def render(node: Node) -> str:
    """Return the text for GET /metrics. A metric that is not known is listed without a value."""
    added = [(job, {JOB_LABEL: job.name}) for job in node.catalogue.trained() if job.id]
    families = [figure.collect([(node, {})]) for figure in OF_PEER]
    jobs = [(node.catalogue.first, {}), *added]
    last_round = _last_round_figure(job for job, _ in jobs)
    families += [
        (last_round if figure is LAST_ROUND else figure).collect(jobs) for figure in OF_JOB
    ]
    return generate_latest(_Collected([*families, *_PROCESS.collect()])).decode()
