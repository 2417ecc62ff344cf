"""Relative paths to a daemon survive a change of the working directory."""

import subprocess
import sys
from pathlib import Path

import pytest

from gossipd.client import locate


@pytest.fixture
def first_folder(tmp_path_factory, monkeypatch):
    folder = tmp_path_factory.mktemp("l").resolve()
    (folder / "outputs").mkdir()
    add_daemon(folder / "peer")
    monkeypatch.chdir(folder)
    monkeypatch.setattr("gossipd.client.FIRST_FOLDER", str(folder))
    monkeypatch.delenv("GOSSIPD_SOCKET", raising=False)
    return folder


def add_daemon(data_dir):
    data_dir.mkdir(parents=True)
    for name in ("control.sock", "control.token", "ca.pem"):
        (data_dir / name).touch()


@pytest.mark.parametrize("folder", [".", "outputs"], ids=["before chdir", "after chdir"])
@pytest.mark.parametrize(
    ("variable", "path", "field"),
    [
        ("GOSSIPD_DATA_DIR", "peer", "socket_path"),
        ("GOSSIPD_DATA_DIR", "peer", "token_file"),
        ("GOSSIPD_SOCKET", "peer/control.sock", "socket_path"),
        ("GOSSIPD_TOKEN_FILE", "peer/control.token", "token_file"),
        ("GOSSIPD_CA_FILE", "peer/ca.pem", "ca_file"),
    ],
)
def test_a_variable_keeps_its_meaning(first_folder, monkeypatch, folder, variable, path, field):
    monkeypatch.setenv(variable, path)
    monkeypatch.chdir(folder)
    assert getattr(locate(), field).parent == first_folder / "peer"


@pytest.mark.parametrize("is_running", [True, False])
def test_a_data_directory_in_the_working_directory_comes_first(
    first_folder, monkeypatch, is_running
):
    monkeypatch.chdir("outputs")
    assert locate(data_dir="peer").socket_path.parent == first_folder / "peer"
    add_daemon(Path("peer"))
    if not is_running:
        Path("peer/control.sock").unlink()
    assert locate(data_dir="peer").socket_path.parent == first_folder / "outputs" / "peer"


@pytest.mark.posix("only Unix sockets have this limit")
def test_a_socket_stays_relative_where_only_that_fits(first_folder, monkeypatch):
    add_daemon(first_folder / ("d" * 100) / "peer")
    monkeypatch.chdir("d" * 100)
    assert locate(data_dir="peer").socket_path == Path("peer/control.sock")


def test_the_import_of_the_package_notes_the_working_directory(first_folder):
    script = """
import os, gossipd
os.chdir("outputs")
from gossipd.client import locate
assert locate(data_dir="peer").socket_path.exists()
"""
    subprocess.run([sys.executable, "-c", script], check=True)
