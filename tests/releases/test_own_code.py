"""Jobs with own code compute as in each release, and the names of the last manual remain."""

import copy
import json

import pytest

from tests.releases import own_code_corpus
from tests.releases.programs import COMMITS, LAST, TODAY, is_refused, observe, unexplained
from tests.releases.recordings import recording_of, without

pytestmark = pytest.mark.gate

# The docs send authors of algorithms, rules and graphs to these modules.
FOR_AUTHORS = [
    "self",
    "learner.job.algorithms.*",
    "learner.aggregation.preaggregators.*",
    *(
        f"learner.algorithms.{module}.*"
        for module in ("base", "averaging", "momentum", "outer", "push_sum", "tracking")
    ),
]


def observed(commit, cases, names, folder):
    file = folder / "cases.json"
    file.write_text(json.dumps(cases))
    return observe("own_code", commit, file, *names, path=[folder])


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("own_code")
    own_code_corpus.write_examples(folder)
    return folder


@pytest.fixture(scope="module")
def recording(pytestconfig):
    return recording_of("own_code", pytestconfig, "probes/jobs.py", "own_code/*.py")


@pytest.fixture(scope="module")
def today(folder):
    """BatchNorm keeps its own statistics, as when a daemon goes on with a release's run."""
    cases = copy.deepcopy(own_code_corpus.cases())
    for case in cases.values():
        case["experiment"]["job"].setdefault("training", {})["batch_norm"] = "local"
    return observed(TODAY, cases, (), folder)["jobs"]


@pytest.mark.parametrize("commit", COMMITS)
def test_own_code_trains_the_same(folder, recording, today, commit):
    cases = own_code_corpus.cases()
    known = recording.recall(commit, cases, today)
    then = observed(commit, without(cases, known), (), folder)
    then["jobs"] |= known
    recording.note(commit, cases, then["jobs"])

    taken = [name for name, answer in then["jobs"].items() if not is_refused(answer)]
    assert len(taken) >= (12 if commit == "0410fba" else 60)  # it takes only models and data
    assert {name: today[name] for name in taken if is_refused(today[name])} == {}
    assert not unexplained("own code", commit, then["jobs"], today)


@pytest.mark.parametrize("commit", [LAST.commit])
def test_all_documented_names_are_found(folder, commit):
    names = own_code_corpus.documented_names(commit).union(FOR_AUTHORS)
    then = observed(commit, {}, names, folder)
    assert {name: answer for name, answer in then["names"].items() if is_refused(answer)} == {}
    assert len(then["names"]) > 100
    now = observed(TODAY, {}, names, folder)
    assert not unexplained("names", commit, then["names"], now["names"])
