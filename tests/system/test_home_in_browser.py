"""The home page with real daemons: further studies, stopped ones, and their deletion."""

import json
import subprocess
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.parse import urlsplit

import pytest

from gossipd.launch import module_command
from gossipd_study.home.directories import directory_id
from tests.system.browser import Window, browser, picture
from tests.system.changes_of_mind import home
from tests.system.owner import owner
from tests.system.test_study_in_browser import patients, table

CALL = """method => import('./daemon.js').then(({ daemon }) => daemon.call(method))
    .then(() => 'allowed', (error) => error.message)"""


@pytest.fixture
def sites(short_drafts):
    """Opens owners in a folder whose path is short enough for their further sockets."""
    with TemporaryDirectory() as folder, browser() as chromium, ExitStack() as stack:
        yield lambda name, *flags: stack.enter_context(owner(chromium, Path(folder, name), *flags))


def choose(site, name):
    site.choose(table(site.folder.with_name(f"{name}.csv"), patients(name)))


def found(site, title, partners=()):
    choose(site, title)
    site.reach("outcome")
    site.page.select_option("#outcome", "disease")
    site.go_on("columns")
    site.go_on("study")
    site.page.fill("#title", title)
    if partners:
        site.plan(title, "", "", [site.folder.name, *partners])
    site.create()


def take_part(site, file):
    choose(site, file)
    site.reach("match")
    site.go_on("approve")
    site.approve()


def begin_draft(site):
    site.go_home()
    site.click("[id^=add-]")
    site.reach("start")
    choose(site, "draft")
    site.reach("outcome")
    site.go_home()


def studies(site, *words):
    command = [*module_command("cli.gossipctl"), "studies", *words]
    return subprocess.run(
        command, env=site.environment, capture_output=True, text=True, timeout=120
    )


def test_the_same_sites_do_a_second_study_with_other_files_and_delete_both(sites):
    north = sites("North")
    south = sites("South")
    found(north, "Hearts", ["South"])
    with home.invite_through_relay(north, north.folder.parent):
        south.paste(north.copy_invitation("South"))
        south.go_on("data")
        take_part(south, "first")
        north.reach("answer")
        begin_draft(north)
        home.check(north, "home-draft")
        north.click("[id^=discard-]")
        home.check(north, "discard")
        north.confirm()
        assert north.window.count(".study") == 1
        assert not list(north.folder.glob("uploads/*/draft.csv"))
        north.click("[id^=add-]")
        north.reach("start")
        home.check(north, "same-sites")
        found(north, "Lungs")
        south.go_home()
        south.see(".study:has-text('Lungs'):has-text('Invited')")
        home.check(south, "home-same-sites")
        south.enter("Lungs")
        take_part(south, "second")
        south.reach("answer")
        south.stop()
        south.open()
        assert south.call("steps.status")["data"] == "first.csv"
        south.go_home()
        south.see(".study:has-text('Lungs'):has-text('Finished')")

        key = south.call("node.info")["peer"]
        home.ask_to_delete(south, "Lungs")
        assert "first.csv, second.csv" in south.window.text("dialog")
        assert "Lungs" in home.saved_text(south, "text=Report: Lungs")
        home.check(south, "delete-finished")
        south.confirm()
        home.check(south, "home-empty")
        assert south.call("node.info")["peer"] != key
        assert north.call("steps.status")["sites"][1]["state"] == "has withdrawn"
        for file in filter(Path.is_file, south.folder.rglob("*")):
            assert b"lungs" not in file.read_bytes().lower(), file
        south.click("#new")
        south.reach("start")

    begin_draft(north)
    north.stop()
    (entry,) = json.loads(studies(north, "discard", directory_id(north.folder), "--json").stdout)
    assert not entry["is_running"]
    assert not list(north.folder.glob("uploads/*/draft.csv"))
    assert "no draft" in studies(north, "discard", entry["directory"]).stderr
    assert [study["state"] for study in entry["studies"]] == ["Finished", "Finished"]
    assert "Hearts.csv, Lungs.csv" in studies(north, "delete", entry["directory"]).stderr
    assert studies(north, "delete", entry["directory"], "--yes", "--untold").returncode == 0
    assert not north.folder.exists()


def test_a_second_invitation_waits_for_its_founder_and_is_stopped_and_deleted(sites):
    north = sites("North", "--listen=127.0.0.1:0")
    south = sites("South")
    found(north, "Hearts", ["South", "West"])
    north.invite()
    invitation = north.copy_invitation("South")
    north.click("#change-reach")
    north.see("dialog #findings:has-text('leads to this study')")
    home.check(north, "reach-later")
    north.page.keyboard.press("Escape")
    north.stop()

    south.paste(invitation)
    south.click("#next")
    south.see(".note:has-text('North cannot be reached'):has-text('keeps trying')")
    home.check(south, "keeps-trying")
    north.open()
    south.reach("data")
    south.click("#back")
    south.reach("start")
    found(south, "Kidneys", ["East"])
    home.join_second_study_and_delete_it(south, invitation)
    assert "for one study" in south.page.evaluate(CALL, "home.list")

    home.join_second_study(south, invitation)
    assert "for one study" in south.page.evaluate(CALL, "home.list")
    assert "may not" in south.page.evaluate(CALL, "home.open")
    take_part(south, "ward")
    south.click("#stop")
    south.click("#confirm")
    south.see("#connection:has-text('has stopped')")
    south.go_home()
    south.see(".study:has-text('Stopped')")
    south.click("#resuming summary")
    home.check(south, "home-stopped")
    south.enter("Hearts")
    north.stop()
    south.go_home()
    home.ask_to_delete(south, "Hearts")
    south.click("#confirm")
    south.see("#untold-error:not(:empty)")
    home.check(south, "delete-untold")
    north.open()
    south.confirm()
    north.see(".badge:text('Has withdrawn')")
    assert not list(Path(f"{south.folder}-data").glob("gossipd-studies/*/"))


def test_behind_ssh_a_further_study_names_its_tunnel_and_a_damaged_one_is_listed(
    sites, monkeypatch
):
    monkeypatch.setenv("SSH_CONNECTION", "127.0.0.1 50000 127.0.0.1 22")
    site = sites("North")
    assert "stays on this computer" not in site.window.text("main")
    assert "no ticket" in studies(site, "join", "Dear colleague").stderr
    port = urlsplit(studies(site, "new").stdout.split()[-1]).port
    further = json.loads(studies(site, "--json").stdout)[-1]["directory"]
    assert f":{port}/#" in studies(site, "open", further).stdout
    damaged = Path(f"{site.folder}-data", "gossipd")
    (damaged / "checkpoints" / "1-0123456789abcdef").mkdir(parents=True)
    (damaged / "state.db").write_text("no database")
    site.go_home()
    site.see("h2:has-text('cannot be read')")
    home.check(site, "home-damaged")
    home.ask_to_delete(site, "cannot be read")
    site.click("#confirm")
    site.see("#untold-error:not(:empty)")
    home.check(site, "delete-damaged")
    site.click("#untold")
    site.confirm()
    assert not damaged.exists()
    site.click(".study button")
    site.see(f"dialog:has-text('ssh -L {port}:')")
    home.check(site, "home-tunnel")
    site.click("#confirm")
    site.reach("start")
    assert urlsplit(site.page.url).port == port


def test_a_second_tab_promises_nothing_about_a_deleted_study(sites):
    north = sites("North")
    found(north, "Hearts", ["South"])
    with north.page.context.expect_page() as opened:
        north.page.evaluate("open(location.href)")
    second_tab = opened.value
    second_tab.wait_for_selector("[data-step=wait]")
    north.go_home()
    home.ask_to_delete(north, "Hearts")
    north.confirm()
    second_tab.wait_for_selector("#connection:has-text('link has ended')")
    text = second_tab.inner_text("body")
    assert "If you have deleted this study, you can close the page" in text
    assert "is lost" not in text
    picture(Window(second_tab), "second-tab")
