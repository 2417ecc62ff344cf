"""Fingerprints of what the releases have answered, so that they need not train in every run.

A recording only saves time. A release is asked again unless it has refused the same question, or
today's answer has the recorded fingerprint. So a new question, a corrected result and a machine
that rounds otherwise all lead to a comparison with the release itself.

`pytest --record-releases` asks every question, and renews the entries of the selected releases.
"""

import hashlib
import json
import math
from collections import defaultdict
from pathlib import Path

from tests.releases.programs import is_refused

HERE = Path(__file__).parent
REFUSED = "refused"
TOLERANCE = 7e-6  # asinh shrinks a difference of 1e-5, which `unexplained` allows, to no less


def _digest(value):
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:12]


def fingerprint(answer):
    """A digest of all but the finite floats, and two weighted sums of those.

    Each weight is at least 1 in size, so one changed number changes both sums as much. asinh makes
    that change absolute for small numbers and relative for large ones."""
    if is_refused(answer):
        return REFUSED
    numbers = []
    shape = json.loads(json.dumps(answer, sort_keys=True), parse_float=numbers.append)
    sums = [0.0, 0.0]
    for place, number in enumerate(numbers, start=1):
        for index, wave in enumerate((math.sin(place), math.cos(place * place))):
            sums[index] += (math.copysign(1, wave) + wave / 4) * math.asinh(float(number))
    return [_digest([shape, len(numbers)]), *(round(total, 7) for total in sums)]


def _fits(recorded, answer):
    if recorded is None or is_refused(answer):
        return False
    digest, *sums = fingerprint(answer)
    return digest == recorded[0] and all(
        abs(now - then) <= TOLERANCE for now, then in zip(sums, recorded[1:], strict=True)
    )


class Recording:
    """The answers to one corpus. `sources` are the files on which all of its questions depend."""

    def __init__(self, file, sources, *, renews=False):
        self._file = file
        self._renews = renews
        self._sources = _digest([source.read_text("utf-8") for source in sources])
        self._fingerprints = defaultdict(dict)  # by question and commit
        if file.exists():
            for line in file.read_text("utf-8").splitlines():
                question, commits, recorded = json.loads(line)
                self._fingerprints[question] |= dict.fromkeys(commits.split(), recorded)

    def recall(self, commit, questions, today):
        """The release's answers that are known without asking it, by the names of `questions`."""
        answers = {}
        if self._renews:
            return answers
        for name, question in questions.items():
            recorded = self._of(question).get(commit)
            if recorded == REFUSED:
                answers[name] = {"refused": "as recorded"}
            elif _fits(recorded, today[name]):
                answers[name] = today[name]
        return answers

    def note(self, commit, questions, answers):
        """Store the release's answers, if the recording is being renewed."""
        if not self._renews:
            return
        for by_commit in self._fingerprints.values():
            by_commit.pop(commit, None)
        for name, question in questions.items():
            self._of(question)[commit] = fingerprint(answers[name])
        commits = defaultdict(list)
        for question, by_commit in sorted(self._fingerprints.items()):
            for release, recorded in by_commit.items():
                commits[question, json.dumps(recorded)].append(release)
        lines = [
            f'["{question}", "{" ".join(releases)}", {recorded}]\n'
            for (question, recorded), releases in commits.items()
        ]
        self._file.write_text("".join(lines), "utf-8")

    def _of(self, question):
        return self._fingerprints[_digest([self._sources, question])]


def recording_of(name, config, *patterns):
    """The recording of a corpus, whose sources in this folder match the `patterns`."""
    sources = [file for pattern in patterns for file in sorted(HERE.glob(pattern))]
    file = HERE / "recorded" / f"{name}.jsonl"
    return Recording(file, sources, renews=config.option.record_releases)


def without(cases, known):
    return {name: case for name, case in cases.items() if name not in known}
