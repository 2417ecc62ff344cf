"""Remembers the versions of a study that an owner may have read since the last approval.

An owner who has not approved yet, or has withdrawn, has no approved version with which a new one
could be compared. gossipd cannot know which version that owner has read, so it compares with all.
"""

from __future__ import annotations

import json

from daemon.job.state.local_peer import LocalPeer
from learner.job.reading import job_from_json
from learner.job.settings import Job

KEY = "study_versions"  # in the store: a JSON list of the versions' texts, the oldest first
MAX_VERSIONS = 8  # the first one, which the invitation described, and the latest ones


def remember_version(local: LocalPeer, text: str) -> None:
    """Add a version, given as its JSON."""
    texts = _texts(local)
    if text in texts:
        return
    texts.append(text)
    if len(texts) > MAX_VERSIONS:
        del texts[1]
    local.remember({KEY: json.dumps(texts)})


def forget_earlier_versions(local: LocalPeer, text: str) -> None:
    """Keep only the version that the owner has approved."""
    if _texts(local) != [text]:
        local.remember({KEY: json.dumps([text])})


def changes_since_versions(local: LocalPeer, job: Job) -> list[str]:
    """Say how a job differs from each of the remembered versions, without repeating a sentence."""
    from gossipd_study.changes import changes_in_words  # most jobs are no study

    sentences = []
    for text in _texts(local):
        earlier = job_from_json(text, source="an earlier version")
        sentences += changes_in_words(earlier, job)
    return list(dict.fromkeys(sentences))


def _texts(local: LocalPeer) -> list[str]:
    texts: list[str] = json.loads(local.store.get(KEY, "[]"))
    return texts
