"""Code that was written as the docs of a release advise computes the same today."""

import json

import pytest

from tests.releases import own_code_corpus
from tests.releases.programs import COMMITS, TODAY, is_refused, observe, unexplained
from tests.releases.recordings import recording_of, without

pytestmark = pytest.mark.long

# Since 10f101a the docs send authors of algorithms, rules and graphs to these modules.
FOR_AUTHORS = [
    "self",
    "learner.job.algorithms.*",
    "learner.aggregation.preaggregators.*",
    *(
        f"learner.algorithms.{module}.*"
        for module in ("base", "averaging", "momentum", "outer", "push_sum", "tracking")
    ),
]


def test_own_code_trains_the_same_and_finds_all_documented_names(tmp_path, pytestconfig):
    recording = recording_of("own_code", pytestconfig, "probes/jobs.py", "own_code/*.py")
    cases = own_code_corpus.cases()
    own_code_corpus.write_examples(tmp_path)
    file = tmp_path / "cases.json"
    file.write_text(json.dumps(cases))
    names = {commit: own_code_corpus.documented_names(commit) for commit in COMMITS}
    for commit in COMMITS[1:]:
        names[commit].update(FOR_AUTHORS)
    now = observe("own_code", TODAY, file, *set().union(*names.values()), path=[tmp_path])
    differences = []
    for commit in COMMITS:
        known = recording.recall(commit, cases, now["jobs"])
        file.write_text(json.dumps(without(cases, known)))
        then = observe("own_code", commit, file, *names[commit], path=[tmp_path])
        then["jobs"] |= known
        recording.note(commit, cases, then["jobs"])
        taken = [name for name, one in then["jobs"].items() if not is_refused(one)]
        assert len(taken) >= (12 if commit == "0410fba" else 60)  # it takes only models and data
        assert {name: now["jobs"][name] for name in taken if is_refused(now["jobs"][name])} == {}
        assert {name: one for name, one in then["names"].items() if is_refused(one)} == {}
        assert len(then["names"]) > 100
        lines = unexplained("own code", commit, then["jobs"], now["jobs"])
        lines += unexplained("names", commit, then["names"], now["names"])
        differences += [f"{commit}: {line}" for line in lines]
    assert not differences, "\n".join(differences)
