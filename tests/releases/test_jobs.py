"""A job that a release took is taken today, means the same, and trains the same."""

import copy
import json

import pytest

from tests.releases import job_corpus, own_code_corpus
from tests.releases.programs import COMMITS, TODAY, is_refused, observe, unexplained
from tests.releases.recordings import recording_of, without

pytestmark = pytest.mark.gate


def observed(commit, cases, folder):
    file = folder / f"{commit}.json"
    file.write_text(json.dumps(cases))
    return observe("jobs", commit, file, path=[folder])


def leave_out_new_settings(commit, then, now):
    """A setting that came later is judged by the training, and by the job's text."""
    for name, before in then.items():
        if isinstance(before, dict) and "settings" in before:
            for old, new in zip(before["settings"], now[name]["settings"], strict=False):
                if commit == "0410fba":  # its peers cannot train with today's: no digests meet
                    del old["text"]
                old.pop("job.declines_plan", None)  # no setting: 0.9.0 derived it from the file
                for key in new.keys() - old.keys():
                    del new[key]


def runs_of(files, answers):
    """Return the questions for the runs of these files. A release's files never change, so a
    run's name is enough."""
    prefixes = tuple(f"{name}: " for name in files)
    return {name: name for name in answers if name.startswith(prefixes)}


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("jobs")
    own_code_corpus.write_examples(folder)  # jobs on the pages name them
    return folder


@pytest.fixture(scope="module")
def recording(pytestconfig):
    return recording_of("jobs", pytestconfig, "probes/jobs.py")


@pytest.fixture(scope="module")
def common():
    """The cases that all programs get."""
    return job_corpus.checked_combinations() | job_corpus.trained_combinations()


@pytest.fixture(scope="module")
def today(common, folder):
    return observed(TODAY, common, folder)


@pytest.mark.parametrize("commit", COMMITS)
def test_the_jobs_of_a_release_mean_the_same_today(folder, recording, common, today, commit):
    trained = job_corpus.trained_combinations()
    files = job_corpus.files_of(commit, folder)
    now = copy.deepcopy(today) | observed(TODAY, files, folder)
    then = recording.recall(commit, trained | runs_of(files, now), now)
    known = list(runs_of(files, then))
    file_cases = {name: case | {"known": known} for name, case in files.items()}
    then |= observed(commit, without(common, then) | file_cases, folder)
    recording.note(commit, trained | runs_of(files, then), then)

    taken = {name: answer for name, answer in then.items() if not is_refused(answer)}
    examples = {name for name in files if name.endswith(".toml")}
    assert {name: then[name] for name in examples - taken.keys()} == {}
    assert sum("models" in answer for answer in taken.values()) >= 150
    assert sum(answer == "accepted" for answer in taken.values()) >= 50
    assert {name: now[name] for name in taken if is_refused(now.get(name))} == {}
    leave_out_new_settings(commit, then, now)
    assert not unexplained("jobs", commit, then, now)
