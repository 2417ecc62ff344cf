import json
import subprocess

import msgspec
import pytest

from cli.job_files import job_in
from gossipd.bases import libraries, storage
from gossipd.messages import Message
from gossipd.system.private import is_private
from learner.job.bases import pinning
from learner.job.reading import job_from_file, job_from_json, job_from_table
from learner.job.settings import Job
from learner.lab import experiment
from learner.schema import SchemaError
from tests.tiny_bases import files_only, model_table, own_caches  # noqa: F401


@pytest.fixture
def base(tmp_path):
    return files_only(tmp_path / "net")


@pytest.fixture
def pinned(monkeypatch, tmp_path):
    """The folders that are pinned; no process runs them."""
    asked = []

    def apart(written, to):
        asked.append(written)
        found = files_only(folder := tmp_path / written, seed=len(asked))
        storage.take(to or storage.user_bases_dir(), found, [folder])
        return found

    monkeypatch.setattr(pinning, "_pinned_apart", apart)
    return asked


@pytest.mark.parametrize("written", ["net", "./net", "{folder}/net/"])
def test_a_folder_beside_the_job_is_pinned_and_its_path_stays_private(
    base, pinned, tmp_path, written
):
    (tmp_path / "job.toml").write_text(f"[model]\nbase = '{written.format(folder=tmp_path)}'")
    job = job_from_file(tmp_path / "job.toml", bases_dir=tmp_path / "peer" / "bases")
    assert pinned == [str(tmp_path / "net")]
    assert (job.model.base, job.model.name, job.model.trained) == ("net", "linear", "head")
    assert str(tmp_path) not in job.to_json()
    assert storage.is_whole(tmp_path / "peer" / "bases", job.base)
    assert is_private(tmp_path / "peer")
    assert job_from_json(job.to_json(), source="a peer") == job


def test_gossipctl_pins_and_a_daemon_of_another_user_copies_the_folder(
    base, pinned, tmp_path, monkeypatch
):
    (tmp_path / "job.toml").write_text('[model]\nbase = "./net"')
    sent = job_in(tmp_path / "job.toml")["job"]
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "another user"))
    job = job_from_table(sent, source="job", bases_dir=tmp_path / "bases")
    assert len(pinned) == 1
    assert storage.is_whole(tmp_path / "bases", job.base)
    (tmp_path / "net").rename(tmp_path / "hidden")
    with pytest.raises(SchemaError, match="the daemon cannot read the folder"):
        job_from_table(sent, source="job", bases_dir=tmp_path / "others")


def test_a_pinned_job_is_never_pinned_anew(base, pinned, tmp_path):
    files_only(tmp_path / "net", seed=1)
    with pytest.raises(SchemaError, match=r"not the file that the job pins.*delete model\.pinned"):
        job_from_table({"model": model_table(base, base=str(tmp_path / "net"))}, source="job")
    with pytest.raises(SchemaError, match=r"is the pin of net, but model\.base is a/b"):
        job_from_table({"model": model_table(base, base="a/b")}, source="job")
    assert pinned == []


def test_nothing_is_downloaded_for_a_job_with_other_mistakes(pinned):
    with pytest.raises(SchemaError, match="unknown key"):
        job_from_table({"model": {"base": "a/b", "traind": "all"}}, source="job")
    assert pinned == []


@pytest.mark.parametrize("change", [{"pinned": {}}, {"base": "/data/net"}, {"pinned": {"a": 1}}])
def test_a_job_from_the_network_has_a_pin_and_no_path(base, pinned, change):
    with pytest.raises(SchemaError, match=r"model\.(base|pinned)"):
        job_from_json(json.dumps({"model": model_table(base) | change}), source="a peer")
    assert pinned == []


NUMBERS = {"columns": {"age": {"kind": "number"}, "ill": {"kind": "yes/no", "predict": True}}}


@pytest.mark.parametrize(
    ("kind", "model", "data", "reason"),
    [
        ("pictures", {"name": "cnn"}, {}, "cnn cannot be the head"),
        ("pictures", {"name": "script"}, {"source": "none"}, "a script loads its own"),
        ("pictures", {}, {"augment": ["flip"]}, "computed only once"),
        ("pictures", {}, NUMBERS, "reads pictures, but the job is for a table"),
        ("texts", {}, NUMBERS, "has no column of text"),
    ],
)
def test_settings_that_do_not_go_with_the_base(tmp_path, kind, model, data, reason):
    model = model_table(files_only(tmp_path, kind=kind), **model)
    with pytest.raises(SchemaError, match=reason):
        job_from_table({"model": model, "data": data}, source="job")


def test_the_text_of_a_job_keeps_what_is_trained(base):
    job = job_from_table({"model": model_table(base, trained="all")}, source="job")
    assert job_from_table(json.loads(job.to_json()), source="job") == job
    assert not {"base", "pinned", "trained"} & json.loads(Job().to_json())["model"].keys()


def test_the_laboratory_pins_each_base_of_a_grid_once(base, pinned, tmp_path):
    grid = {"model.base": ["net", "a", "b"], "optimizer.lr": [0.1, 0.2]}
    runs = experiment.specs(experiment.Experiment(job={"model": model_table(base)}, grid=grid))
    assert pinned == ["a", "b"]
    assert len({run.job.base.digest for run in runs}) == 3


@pytest.mark.posix("Windows has no SIGKILL")
def test_the_refusal_of_the_process_that_pins_is_the_jobs(monkeypatch):
    refusal = msgspec.json.encode({"kind": "model", "message": Message("is gated")})
    for printed, reason in ((refusal, "base: is gated"), (b"", "memory ran out.*smaller base")):
        done = subprocess.CompletedProcess([], -9, printed)
        monkeypatch.setattr(subprocess, "run", lambda *_, done=done, **__: done)
        with pytest.raises(SchemaError, match=reason):
            job_from_table({"model": {"base": "a/b"}}, source="job")


def test_a_missing_library_is_named_with_its_command(base, monkeypatch):
    monkeypatch.setattr(libraries, "is_installed", lambda library: False)
    assert libraries.lacking(base).endswith(
        f"needs timm, which is not installed: {libraries.how_to_install()}"
    )
