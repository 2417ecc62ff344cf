"""The section [study] of a job: what is asked, and of which sites (docs/studies/studies.md)."""

from __future__ import annotations

import unicodedata
from collections.abc import Sequence
from dataclasses import dataclass

from learner.schema import Problem, setting, suggestion

MAX_SITES = 64
MAX_SITE_NAME = 64  # characters of an organization's name in a certificate (RFC 5280)
MAX_TEXTS = {"title": 200, "purpose": 2000, "contact": 200}  # characters


@dataclass(frozen=True, slots=True)
class Study:
    """What owners read before they approve, and the sites that train (gossipd manual studies)."""

    title: str = setting("", "what the study asks, in a line", since=19, continues=True)
    purpose: str = setting(
        "", "why the records are used; owners read it before they approve",
        since=19, continues=True,
    )  # fmt: skip
    contact: str = setting("", "whom owners can ask", since=19, continues=True)
    sites: tuple[str, ...] = setting(
        (),
        "the roster: the first round waits for all these institutions. The first is the founder's;"
        " the others join with gossipctl invite --site NAME",
        since=19,
        continues=True,
    )
    without: tuple[str, ...] = setting(
        (),
        "sites of the roster for which this version does not wait; gossipctl job begin sets it",
        since=19,
        continues=True,
    )
    evaluation: str = setting(
        "none",
        "after training, evaluate on all sites' records together: held-out, or cross-validation"
        " (five folds, and each site left out once; for tables and frozen bases)",
        choices=("none", "held-out", "cross-validation"),
        since=19,
    )
    closed: bool = setting(
        False,
        "only the sites train, and get models, totals and notices about them."
        " Otherwise any member of the network can train and get the weights",
        since=20,
        continues=True,
    )

    @property
    def expected(self) -> tuple[str, ...]:
        """The sites for which the first round waits."""
        return tuple(site for site in self.sites if site not in self.without)

    @property
    def recipients(self) -> tuple[str, ...]:
        """The only sites that get anything; empty if any member can get the weights."""
        return self.sites if self.closed else ()

    def recipients_beyond(self, before: Sequence[str]) -> str:
        """Return a text that names who gets this job's results, but was not among an earlier job's
        `recipients` (`before`). It is '' if there is no new recipient."""
        if not before:  # the earlier job was open to all members
            return ""
        if not self.closed:
            return "any member of the network"
        return ", ".join(site for site in self.sites if site not in before)


def site_name(text: str) -> str:
    """Normalize the spaces and accents of a typed site name, so that names can be compared."""
    return unicodedata.normalize("NFC", " ".join(text.split()))


def why_no_sites(names: Sequence[str]) -> str:
    """Return why these names are not a valid roster; '' if they are."""
    if len(names) > MAX_SITES:
        return f"a roster has at most {MAX_SITES} sites, not {len(names)}"
    seen: set[str] = set()
    for name in names:
        # Commas separate the names in lists of sites.
        if not 0 < len(name) <= MAX_SITE_NAME or not name.isprintable() or "," in name:
            return (
                f"{name!r:.80} is no name of a site: take 1 to {MAX_SITE_NAME} printable characters"
                " without a comma"
            )
        if name.startswith("-"):
            return f"{name!r} would be read as an option of a command: begin it with a letter"
        if name != site_name(name):
            return f"{name!r} has spare spaces or separate accents: write {site_name(name)!r}"
        if name.casefold() in seen:
            return f"{name!r} is named twice"
        seen.add(name.casefold())
    return ""


def check_study(study: Study, source: str) -> list[Problem]:
    """List every mistake in the section."""
    problems = []
    for key, most in MAX_TEXTS.items():
        text: str = getattr(study, key)
        if len(text) > most:
            problems.append(Problem(source, f"study.{key}", f"has more than {most} characters"))
        # A terminal that shows these texts would execute control characters.
        if not (text.replace("\n", "") if key == "purpose" else text).isprintable():
            message = "must be printable: no control characters"
            problems.append(Problem(source, f"study.{key}", message))
    if wrong := why_no_sites(study.sites):
        return [*problems, Problem(source, "study.sites", wrong)]
    for site in study.without:
        if site not in study.sites:
            message = f"{site!r:.80} is not in study.sites"
            hint = suggestion(site, study.sites) if study.sites else "leave it out"
            problems.append(Problem(source, "study.without", message, hint))
    if study.closed and not study.sites:
        problems.append(Problem(source, "study.closed", "needs sites", "name them in study.sites"))
    if study.sites and not study.expected:
        problems.append(Problem(source, "study.without", "names all sites", "keep at least one"))
    return problems
