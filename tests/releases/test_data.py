"""Today's program reads data as each release did, and trains the same models on them."""

import functools
import json
import shutil

import pytest

from tests.releases import corpus
from tests.releases.programs import COMMITS, ROOT, TODAY, is_refused, observe, unexplained
from tests.releases.recordings import recording_of, without

UNNAMED = 0
# A daemon of these releases names the version in a new job.
NAMED_BY_RELEASE = {
    "f1725ee7": 3,
    "eed4b687": 5,
    "20fd53d9": 5,
    "e15a8e4d": 6,
    "623938d7": 6,
    "b7cd5bc0": 7,
    "4993cb2be": 7,
    "34447cd3e": 8,
}
PREPARATION = {"0410fba": 1, "10f101a": 1, "0396abb": UNNAMED, **NAMED_BY_RELEASE}


class Readings:
    """What the programs make of the corpus."""

    def __init__(self, folder, recording):
        self._folder = folder
        self._recording = recording
        self.cases = corpus.write(folder)
        self.today = functools.cache(lambda preparation: self.ask(TODAY, preparation, self.cases))
        self.of_release = functools.cache(self._recall_or_ask)

    def ask(self, commit, preparation, cases, before=()):
        file = self._folder / "cases.json"
        file.write_text(json.dumps(cases))
        return observe("data", commit, file, preparation, path=[*before, self._folder])

    def _recall_or_ask(self, commit):
        preparation = NAMED_BY_RELEASE.get(commit, UNNAMED)
        questions = {name: [name, preparation] for name in self.cases}
        answers = self._recording.recall(commit, questions, self.today(PREPARATION[commit]))
        if unknown := without(self.cases, answers):
            answers |= self.ask(commit, preparation, unknown)
        self._recording.note(commit, questions, answers)
        return answers


@pytest.fixture(scope="module")
def seen(tmp_path_factory, pytestconfig):
    recording = recording_of("data", pytestconfig, "probes/data.py", "corpus.py")
    return Readings(tmp_path_factory.mktemp("corpus"), recording)


@pytest.mark.gate
@pytest.mark.parametrize("commit", COMMITS)
def test_the_preparation_of_a_release_gives_its_tensors_and_its_models(seen, commit):
    then = seen.of_release(commit)
    assert sum(not is_refused(found) for found in then.values()) >= 40
    assert not unexplained("data", commit, then, seen.today(PREPARATION[commit]))


@pytest.mark.gate
@pytest.mark.parametrize("commit", COMMITS)
def test_a_new_run_takes_the_tables_of_every_release_as_they_were(seen, commit):
    preparation = NAMED_BY_RELEASE.get(commit, UNNAMED)
    tables = {k: found for k, found in seen.of_release(commit).items() if k.startswith("tables")}
    assert not unexplained("new tables", commit, tables, seen.today(preparation))


def test_one_changed_scale_is_found(seen, tmp_path):
    shutil.copytree(ROOT / "learner", tmp_path / "learner")
    arrays = tmp_path / "learner" / "data" / "disk" / "arrays.py"
    arrays.write_text(arrays.read_text().replace("x.float() / 255", "x.float() / 256"))
    then = {"arrays: int64": seen.of_release("0396abb")["arrays: int64"]}
    now = seen.ask(TODAY, UNNAMED, {name: seen.cases[name] for name in then}, before=[tmp_path])
    (line,) = unexplained("scale", "0396abb", then, now)
    assert line.startswith("arrays: int64['x_train']: was")
