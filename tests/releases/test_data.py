"""Today's program reads data as each release did, and trains the same models on them."""

import functools
import json
import shutil

import pytest

from tests.releases import corpus
from tests.releases.programs import COMMITS, ROOT, TODAY, is_refused, observe, unexplained

pytestmark = pytest.mark.long

UNNAMED = 0
# A daemon of these releases names the version in a new job.
NAMED_BY_RELEASE = {"f1725ee7": 3, "eed4b687": 5, "20fd53d9": 5, "e15a8e4d": 6}
PREPARATION = {"0410fba": 1, "10f101a": 1, "0396abb": UNNAMED, **NAMED_BY_RELEASE}


@pytest.fixture(scope="module")
def seen(tmp_path_factory):
    """seen(commit, preparation): what a program makes of the corpus."""
    folder = tmp_path_factory.mktemp("corpus")
    cases = corpus.write(folder)
    (folder / "all.json").write_text(json.dumps(cases))
    (folder / "one.json").write_text(json.dumps({"arrays: int64": cases["arrays: int64"]}))

    @functools.cache
    def observed(commit, preparation=UNNAMED, *, cases="all", before=()):
        return observe(
            "data", commit, folder / f"{cases}.json", preparation, path=[*before, folder]
        )

    return observed


@pytest.mark.parametrize("commit", COMMITS)
def test_the_preparation_of_a_release_gives_its_tensors_and_its_models(seen, commit):
    then = seen(commit, NAMED_BY_RELEASE.get(commit, UNNAMED))
    assert sum(not is_refused(found) for found in then.values()) >= 40
    assert not unexplained("data", commit, then, seen(TODAY, PREPARATION[commit]))


@pytest.mark.parametrize("commit", COMMITS)
def test_a_new_run_takes_the_tables_of_every_release_as_they_were(seen, commit):
    preparation = NAMED_BY_RELEASE.get(commit, UNNAMED)
    tables = {k: found for k, found in seen(commit, preparation).items() if k.startswith("tables")}
    assert not unexplained("new tables", commit, tables, seen(TODAY, preparation))


def test_one_changed_scale_is_found(seen, tmp_path):
    shutil.copytree(ROOT / "learner", tmp_path / "learner")
    arrays = tmp_path / "learner" / "data" / "disk" / "arrays.py"
    arrays.write_text(arrays.read_text().replace("x.float() / 255", "x.float() / 256"))
    then = {"arrays: int64": seen("0396abb", UNNAMED)["arrays: int64"]}
    (line,) = unexplained("scale", "0396abb", then, seen(TODAY, cases="one", before=(tmp_path,)))
    assert line.startswith("arrays: int64['x_train']: was")
