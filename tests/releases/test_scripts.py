"""Training scripts that ran with a release train the same models with today's program."""

import json

import pytest
import torch

import gossipd
from tests.releases import script_corpus
from tests.releases.programs import TODAY, is_refused, observe, unexplained
from tests.releases.script_corpus import RELEASES, WITH_PLAIN_MANUAL

pytestmark = [pytest.mark.gate, pytest.mark.timeout(1800)]  # `seen` may run all releases

MIN_ACCEPTED = dict.fromkeys(RELEASES, 43) | {"10f101a": 26, "0396abb": 38, "f1725ee7": 42}


@pytest.fixture(scope="module")
def exports(tmp_path_factory):
    return tmp_path_factory.mktemp("exports")


@pytest.fixture(scope="module")
def seen(request, tmp_path_factory, exports):
    """What the releases of the selected tests make of the scripts, and then today's program, which
    imports their files."""
    folder = tmp_path_factory.mktemp("scripts")
    cases = script_corpus.write(folder)
    (folder / "cases.json").write_text(json.dumps(cases))
    selected = [item.name for item in request.session.items if item.path == request.path]
    commits = [commit for commit in RELEASES if any(commit in name for name in selected)]
    return cases, {
        commit: observe("scripts", commit, folder / "cases.json", exports)
        for commit in (*commits, TODAY)
    }


@pytest.mark.parametrize("commit", RELEASES)
def test_the_scripts_of_a_release_have_the_same_tensors_rounds_and_exports(seen, commit):
    cases, found = seen
    assert sum(not is_refused(found[commit][name]) for name in cases) >= MIN_ACCEPTED[commit]
    assert not unexplained("scripts", commit, found[commit], found[TODAY])


def test_today_all_of_them_train(seen):
    cases, found = seen
    assert not {name: found[TODAY][name] for name in cases if is_refused(found[TODAY][name])}


@pytest.mark.parametrize("commit", WITH_PLAIN_MANUAL)
def test_the_export_of_a_script_fills_its_module(seen, exports, commit):
    name = f"manual of {commit}"
    module = gossipd.load(exports / name / commit).network(torch.nn.Linear(4, 1))
    weights = torch.nn.utils.parameters_to_vector(module.parameters())
    assert weights.tolist() == seen[1][commit][name]["model"][1:]
