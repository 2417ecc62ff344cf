"""A data directory remembers how its daemon was started."""

import json
import os
import shutil

import pytest

from daemon.config.remembered import (
    FILE,
    forget_machine,
    recall,
    remember,
    without_remembered_script,
)
from daemon.storage.backup import back_up, restore
from daemon.storage.store import Store
from learner.schema import SchemaError, toml_value

OWN = """
[node]
name = "north"
notify = "curl https://example.org/secret"
[learner]
threads = 3
approve = "never"
code = "refuse"
[data]
source = "ward.csv"
names = {age = "Alter"}
[privacy]
require = true
[share]
metrics = true
"""


@pytest.fixture
def site(tmp_path_factory, monkeypatch):
    """The working directory, with two tables, a folder of pictures and a configuration file."""
    folder = tmp_path_factory.mktemp("s")
    for name in ("d", "scans", "elsewhere"):
        (folder / name).mkdir()
    for name in ("ward.csv", "next.csv", "elsewhere/ward.csv"):
        (folder / name).write_text("age,ill\n")
    (folder / "own.toml").write_text(OWN)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(folder / "config"))
    monkeypatch.chdir(folder)
    return folder


@pytest.fixture
def start(site):
    """start(file, data_source=…) is a start that succeeds."""

    def run(file=None, *, environ=None, forget=False, data_dir="d", **flags):
        dotted = {key.replace("_", ".", 1): value for key, value in flags.items()}
        dotted["node.data_dir"] = str(site / data_dir)
        found = recall(file and site / file, flags=dotted, environ=environ or {}, forget=forget)
        remember(found)
        return found

    return run


@pytest.mark.parametrize(
    ("typed", "kept"),
    [
        ("ward.csv", "csv:{}ward.csv"),
        ("csv:ward.csv", "csv:{}ward.csv"),
        ("ward.csv#March", "csv:{}ward.csv#March"),
        ("scans", "folder:{}scans"),
        ("digits", "digits"),
        ("mine.data:load", "mine.data:load"),
    ],
)
def test_the_data_are_found_from_another_folder(site, start, monkeypatch, typed, kept):
    assert not start(data_source=typed).recalled
    monkeypatch.chdir("elsewhere")
    for _ in range(2):
        again = start()
        assert again.config.data.source == kept.format(f"{site}{os.sep}")
        assert again.recalled == (f"data.source = {toml_value(kept.format(f'{site}{os.sep}'))}",)
        assert not again.warnings


@pytest.mark.parametrize(("typed", "kind"), [("ward.csv", "csv"), ("scans", "folder")])
def test_the_file_is_read_again_with_its_own_paths(site, start, monkeypatch, typed, kind):
    (site / "own.toml").write_text(OWN.replace("ward.csv", typed))
    start("own.toml")
    monkeypatch.chdir("elsewhere")
    for _ in range(2):
        again = start()
        assert again.config.data.source == f"{kind}:{site / typed}"
        assert (again.config.learner.threads, again.config.file) == (3, str(site / "own.toml"))
        assert again.recalled == (f"the settings in {site / 'own.toml'}",)


def test_what_is_said_later_wins(site, start):
    def table(*file, **given):
        return start(*file, **given).config.data.source.rpartition(os.sep)[2].removeprefix("csv:")

    assert [table("own.toml", data_source="next.csv"), table()] == ["next.csv"] * 2
    assert [table("own.toml"), table()] == ["ward.csv"] * 2
    assert [table(environ={"GOSSIPD_DATA_SOURCE": "next.csv"}), table()] == ["next.csv"] * 2
    (site / "own.toml").write_text(OWN.replace("ward.csv", "scans"))
    assert table() == "folder:scans"
    assert [table(data_source=""), table()] == [""] * 2


def test_a_line_that_is_deleted_from_the_file_does_not_count(site, start):
    start("own.toml")
    (site / "own.toml").write_text(OWN.replace('names = {age = "Alter"}', ""))
    assert start().config.data.names == {}


def test_a_new_default_file_adds_to_the_remembered_data(site, start):
    start(data_source="ward.csv")
    (site / "config/gossipd").mkdir(parents=True)
    (site / "config/gossipd/gossipd.toml").write_text('[data]\nnames = {age = "Alter"}')
    data = start().config.data
    assert (data.source, data.names) == (f"csv:{site / 'ward.csv'}", {"age": "Alter"})


def test_a_restored_peer_keeps_its_site_and_limits_but_no_permissions(site, start):
    start("own.toml")
    Store(site / "d/state.db").close()
    back_up(site / "d", site / "copy.tar")
    restore(site / "copy.tar", site / "new")
    shutil.move(site / "own.toml", site / "away.toml")
    for _ in range(2):
        again = start(data_dir="new")
        config = again.config
        assert (config.node.name, config.data.names) == ("north", {"age": "Alter"})
        assert config.data.source == f"csv:{site / 'ward.csv'}"
        assert (config.privacy.require, config.learner.code) == (True, "refuse")
        assert (config.learner.approve, config.share.metrics) == ("private-data", False)
        assert "own.toml is gone" in again.warnings[0]
    (site / "own.toml").write_text(OWN.replace("Alter", "Jahre"))
    back = start(data_dir="new")
    assert (back.config.data.names, back.warnings) == ({"age": "Jahre"}, ())


def test_a_remembered_file_does_not_lead_to_another_data_directory(site, start, monkeypatch):
    (site / "own.toml").write_text('[node]\ndata_dir = "gossipd"')
    (site / "gossipd").mkdir()
    remember(recall(site / "own.toml", flags={}, environ={}))
    monkeypatch.setenv("XDG_DATA_HOME", str(site))
    monkeypatch.chdir("elsewhere")
    assert recall(None, flags={}, environ={}).config.data_dir == site / "gossipd"


def test_secrets_and_flags_of_one_start_are_not_stored(site, start):
    variables = {"GOSSIPD_LEARNER_SCRIPT": "train --token secret"}
    once = {"overlay_join": ["ws://127.0.0.1:1"], "lie_attack": "SignFlipping"}
    start("own.toml", environ=variables, **once)
    text = (site / "d" / FILE).read_text()
    assert json.loads(text)["version"] == 1
    assert not [word for word in ("secret", "127.0.0.1", "SignFlipping") if word in text]
    config = start().config
    assert (config.overlay.join, config.learner.script, config.lie.attack) == ((), "", "")


def test_forgetting_lasts(site, start):
    start("own.toml", data_part="1/2")
    for config in (start(forget=True).config, start().config):
        assert (config.data.source, config.data.part, config.privacy.require) == ("", "", False)
    assert not (site / "d" / FILE).exists()


def test_data_that_are_gone_are_named_and_stay_remembered(site, start):
    start(data_source="ward.csv")
    (site / "ward.csv").unlink()
    for _ in range(2):
        (warning,) = start().warnings
        assert (
            f"{site / 'ward.csv'}; put it back, or restart with gossipd start --data FILE"
            in warning
        )


@pytest.mark.parametrize("text", ["", "[]", '{"version": 2}', '{"version": 1, "given": 3}'])
def test_a_memory_that_cannot_be_read_does_not_stop_a_start(site, start, text):
    (site / "d" / FILE).write_text(text)
    assert "give --data and --config again" in start().warnings[0]


def test_a_wrong_remembered_value_says_how_to_forget_it(site, start):
    (site / "d" / FILE).write_text('{"version": 1, "given": {"data.part": "x"}}')
    with pytest.raises(SchemaError, match="--forget"):
        start()
    assert start(forget=True).config.data.part == ""


MACHINE_FLAGS = {
    "overlay_listen": "10.8.0.2:7400",
    "overlay_advertise": ["wss://ward.example.org:7400"],
    "overlay_profile": "local",
    "learner_script": "python train.py --token abc",
    "learner_script_dir": "/projects/ward",
    "learner_device": "cuda:1",
}


def test_the_flags_of_the_machine_are_remembered_until_others_are_given(start):
    first = start(**MACHINE_FLAGS)
    again = start()
    assert (again.config.overlay, again.config.learner) == (
        first.config.overlay,
        first.config.learner,
    )
    assert "the command of --train, in /projects/ward" in again.recalled
    assert "abc" not in str(again.recalled)
    start(learner_script="", overlay_advertise=[])
    config = start().config
    assert (config.learner.script, config.learner.script_dir) == ("", "")
    assert (config.overlay.advertise, config.overlay.profile) == ((), "local")


def test_a_flag_outlasts_the_files_value_until_that_is_edited(start, site):
    file = site / "own.toml"
    start(file, learner_threads=5)
    assert [start().config.learner.threads for _ in range(2)] == [5, 5]
    file.write_text(OWN.replace("threads = 3", "threads = 4"))
    assert start().config.learner.threads == 4


def test_a_peer_that_stops_listening_forgets_its_addresses(start):
    start(**MACHINE_FLAGS)
    overlay = start(overlay_outbound_only=True).config.overlay
    assert (overlay.listen, overlay.advertise) == ("", ())


def test_a_start_for_gossipd_run_leaves_the_script_to_that_command(start):
    start(**MACHINE_FLAGS)
    launched = without_remembered_script(start())
    remember(launched)
    assert (launched.config.learner.script, "--train" in str(launched.recalled)) == ("", False)
    assert start().config.learner.script == MACHINE_FLAGS["learner_script"]


def test_another_machine_keeps_only_the_settings_of_the_site(start, site):
    start(node_name="north", **MACHINE_FLAGS)
    assert "overlay.advertise" in forget_machine(site / "d")
    assert start().recalled == ('node.name = "north"',)


def test_a_start_says_that_the_scripts_folder_is_gone(start):
    start(**MACHINE_FLAGS)
    assert "its folder /projects/ward is gone" in start().warnings[0]
