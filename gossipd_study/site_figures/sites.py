"""The table of all sites whose owners show their figures, and the mean of these.

Rules kept here:
- the mean is of what all members see, so it is the same at each of them;
- it is of one metric, and all its figures are of the same sites. It leaves out sites of earlier
  releases, whose models were chosen on the records on which they are evaluated.
"""

from __future__ import annotations

from collections import Counter
from typing import cast

import msgspec

from daemon.job.local_job import LocalJob
from daemon.job.state.notice_values import json_codec
from daemon.job.state.topics import RESULTS
from gossipd.api.metrics import Interval
from gossipd.api.sites import SiteFigures, SiteResult, SitesTotal
from gossipd_study.site_figures import comparisons
from gossipd_study.site_figures.shown_figures import Main, Result
from gossipd_study.site_figures.site_mean import Estimate, SiteEstimate, weighted_mean


def table(job: LocalJob) -> list[SiteFigures]:
    """The sites of the current run whose figures this peer's owner can see, by name."""
    local = job.local
    me = job.local.overlay.my_id
    shown = _shown(job)
    results = dict(shown)
    if (own := comparisons.newest(job)) is not None and not own.is_outdated:
        results[me] = own.result
    sites: list[SiteFigures] = [
        {
            "peer": peer,
            "name": local.name_of(peer),
            "self": peer == me,
            "shown": peer in shown,
            "too_good": result.is_too_good,
            **cast("SiteResult", msgspec.to_builtins(result)),
        }
        for peer, result in results.items()
    ]
    return sorted(sites, key=lambda site: (site["name"], site["peer"]))


def all_together(job: LocalJob) -> SitesTotal | None:
    """The mean of the sites that show their figures; None if fewer than two of them count."""
    counted = {
        peer: (result, result.main)
        for peer, result in sorted(_shown(job).items())
        if result.main is not None and result.records and _is_complete(result.main)
    }
    metrics = Counter(main.metric for _, main in counted.values())
    if max(metrics.values(), default=0) < 2:
        return None
    metric = metrics.most_common(1)[0][0]
    counted = {peer: pair for peer, pair in counted.items() if pair[1].metric == metric}
    sites = list(counted.values())

    def of_all(name: str) -> Interval | None:
        estimates = [
            SiteEstimate(getattr(main, name), site.records, main.is_common) for site, main in sites
        ]
        if not all(_has_interval(site.estimate) for site in estimates):
            return None
        mean = weighted_mean(estimates)
        return {"value": mean.value, "low": mean.low, "high": mean.high}

    common = [site.records for site, main in sites if main.is_common]
    return {
        "metric": metric,
        "peers": list(counted),
        "records": sum(site.records for site, _ in sites) - sum(common) + max(common, default=0),
        "is_common": len(common) > 1,
        "rounds": sorted({site.round for site, _ in sites}),
        "constant": of_all("constant"),
        "alone": of_all("alone"),
        "last": of_all("last"),
        "at_home": of_all("at_home"),
        "gain": of_all("gain"),
    }


def _is_complete(main: Main) -> bool:
    return all(map(_has_interval, (main.alone, main.last, main.gain)))


def _has_interval(estimate: Estimate | None) -> bool:
    return estimate is not None and estimate.low is not None and estimate.high is not None


def _shown(job: LocalJob) -> dict[str, Result]:
    """What members show of the current run, by their ids."""
    return job.notices.read(RESULTS.with_codec(json_codec(Result)), job.local.progress.run)
