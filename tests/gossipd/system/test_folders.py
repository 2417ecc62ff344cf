"""The default folders are local, and network drives are recognised."""

import sys
from pathlib import Path

import pytest

from gossipd.client import locate
from gossipd.system import folders


def test_an_xdg_variable_counts_on_every_system(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    assert folders.data_folder() == tmp_path / "gossipd"


def test_the_data_directory_is_local_and_holds_no_other_folder(monkeypatch):
    for name in ("XDG_DATA_HOME", "XDG_CONFIG_HOME", "XDG_CACHE_HOME", "LOCALAPPDATA"):
        monkeypatch.delenv(name, raising=False)
    data_dir = folders.data_folder()
    assert data_dir.match(
        "Local/gossipd/data" if sys.platform == "win32" else ".local/share/gossipd"
    )
    assert not folders.config_folder().is_relative_to(data_dir)
    assert not folders.cache_folder().is_relative_to(data_dir)


def test_the_temporary_folder_is_on_no_network_drive(tmp_path):
    assert not folders.is_on_network_drive(tmp_path)


@pytest.mark.posix("Windows has drives instead of mount points")
def test_the_innermost_mount_decides(monkeypatch):
    mounts = {Path("/"): "ext4", Path("/ward"): "nfs4", Path("/ward/local"): "xfs"}
    monkeypatch.setattr(folders, "_file_systems", lambda: mounts)
    assert folders.is_on_network_drive(Path("/ward/data"))
    assert not folders.is_on_network_drive(Path("/ward/local/data"))
    assert not folders.is_on_network_drive(Path("/wards"))


def test_a_user_without_a_home_can_name_a_daemon(monkeypatch):
    def no_home():
        raise RuntimeError("Could not determine home directory.")

    monkeypatch.setattr(Path, "home", no_home)
    for name in ("XDG_DATA_HOME", "GOSSIPD_DATA_DIR"):
        monkeypatch.delenv(name, raising=False)
    assert locate(socket_path="ward.sock").socket_path.absolute() == Path("ward.sock").absolute()
