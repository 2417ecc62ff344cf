"""What `gossipctl model export FOLDER` does to the files that are there."""

import pytest

from cli.control import model_folder
from cli.control.model_folder import export_folder, is_folder
from gossipd.client import REFUSED, ControlError

FILES = {"config.json": "{}", "model.safetensors": "new"}


@pytest.fixture(autouse=True)
def _daemon(monkeypatch):
    def fetch(target, folder, run=""):
        if run:
            raise ControlError(REFUSED, "no such run")
        for name, text in (FILES | {"result.json": '{"path": "at the daemon"}'}).items():
            (folder / name).write_text(text)

    monkeypatch.setattr(model_folder, "fetch_folder", fetch)


def contents(folder):
    return {path.name: path.read_text() for path in folder.iterdir()}


def test_a_new_name_without_a_slash_is_a_file(tmp_path):
    assert is_folder(str(tmp_path))
    assert is_folder(f"{tmp_path}/new/")
    assert not is_folder(f"{tmp_path}/new")


def test_other_contents_are_replaced_only_on_request_and_named(tmp_path):
    before = {"config.json": "{}", "model.safetensors": "old", "notes.txt": "mine"}
    for name, text in before.items():
        (tmp_path / name).write_text(text)
    with pytest.raises(ControlError, match=r"another model\.safetensors; .* --overwrite"):
        export_folder(None, tmp_path, overwrite=False)
    assert contents(tmp_path) == before
    answer = export_folder(None, tmp_path, overwrite=True)
    assert answer == {"path": str(tmp_path), "replaced": ["model.safetensors"]}
    assert contents(tmp_path) == before | FILES
    assert export_folder(None, tmp_path, overwrite=False) == {"path": str(tmp_path)}


def test_a_whole_model_is_not_put_beside_an_adapter(tmp_path):
    (tmp_path / "adapter_config.json").write_text("{}")
    with pytest.raises(ControlError, match="would load too"):
        export_folder(None, tmp_path, overwrite=True)


def test_a_failed_export_leaves_no_folder(tmp_path):
    with pytest.raises(ControlError, match="no such run"):
        export_folder(None, tmp_path / "new", overwrite=False, run="1")
    assert not [*tmp_path.iterdir()]
