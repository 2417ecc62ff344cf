"""A job that a release took is taken today, means the same, and trains the same."""

import json

import pytest

from tests.releases import job_corpus, own_code_corpus
from tests.releases.programs import COMMITS, TODAY, is_refused, observe, unexplained
from tests.releases.recordings import recording_of, without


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
                for key in new.keys() - old.keys():
                    del new[key]


def runs_of(files, answers):
    """Return the questions for the runs of these files. A release's files never change, so a
    run's name is enough."""
    prefixes = tuple(f"{name}: " for name in files)
    return {name: name for name in answers if name.startswith(prefixes)}


@pytest.mark.long
def test_the_jobs_of_each_release_mean_the_same_today(tmp_path, pytestconfig):
    own_code_corpus.write_examples(tmp_path)  # jobs on the pages name them
    recording = recording_of("jobs", pytestconfig, "probes/jobs.py")
    trained = job_corpus.trained_combinations()
    common = job_corpus.checked_combinations() | trained
    files = {commit: job_corpus.files_of(commit, tmp_path) for commit in COMMITS}
    all_files = {name: case for cases in files.values() for name, case in cases.items()}
    now = observed(TODAY, common | all_files, tmp_path)
    refused = {name for name, one in now.items() if is_refused(one)}
    differences = []
    for commit in COMMITS:
        then = recording.recall(commit, trained | runs_of(files[commit], now), now)
        known = list(runs_of(files[commit], then))
        file_cases = {name: case | {"known": known} for name, case in files[commit].items()}
        then |= observed(commit, without(common, then) | file_cases, tmp_path)
        recording.note(commit, trained | runs_of(files[commit], then), then)
        taken = {name: one for name, one in then.items() if not is_refused(one)}
        examples = {name for name in files[commit] if name.endswith(".toml")}
        assert {name: then[name] for name in examples - taken.keys()} == {}
        assert sum("models" in one for one in taken.values()) >= 150
        assert sum(one == "accepted" for one in taken.values()) >= 50
        assert {name: now[name] for name in taken.keys() & refused} == {}
        leave_out_new_settings(commit, then, now)
        differences += [f"{commit}: {line}" for line in unexplained("jobs", commit, then, now)]
    assert not differences, "\n".join(differences)
