"""The installer's whole life under Wine. Build it first: `make installer test-wine`."""

import json
import re
import shutil
from contextlib import ExitStack

import pytest

from daemon.version import VERSION
from tests.system.browser import browser
from tests.system.owner import LAPTOP, Owner, owner
from tests.system.test_study_in_browser import HEADINGS, patients, table
from tests.system.waiting import wait_until
from tests.table_variants import workbook
from tests.windows.wine import DRIVE, LIMIT_S, ROOT, WINE, needs_wine, run, start

INSTALLER = ROOT / "dist" / f"gossipd-{VERSION}-setup.exe"
EXTRAS = "opacus, pydicom, pyreadstat, timm, transformers"

pytestmark = [
    needs_wine,
    pytest.mark.skipif(not INSTALLER.exists(), reason="see: make installer"),
]


def wine(*words, **options):
    """Run a program on a machine where another product has set PYTHONHOME."""
    return run("env", r"PYTHONHOME=C:\another product", WINE / "wine", *words, **options)


def ctl(*words):
    """Wine finds the command in the PATH that the installer has set."""
    return json.loads(wine("gossipctl.exe", "--json", *words))


def refusal(*words):
    wine(*words, code=2)
    return next(DRIVE.glob("users/*/Temp/gossipd-setup.log")).read_text("utf-16")


def open_from_menu(chromium, folder, program):
    (shortcut,) = DRIVE.glob("users/*/AppData/Roaming/Microsoft/Windows/*/Programs/gossipd.lnk")
    assert 'lifecycle.py" open'.encode("utf-16-le") in shortcut.read_bytes()
    printed = wine(program / "app/python.exe", "-E", "app/lifecycle.py", "open", folder=program)
    site = Owner(chromium, folder, [])
    site.window = chromium.open(re.search(r"http://\S+", printed)[0], viewport=LAPTOP)
    site.page = site.window.page
    site.page.set_default_timeout(1000 * LIMIT_S)
    return site


def do_study(founder, site, folder):
    founder.choose(table(folder / "north.csv", patients(1)))
    founder.reach("outcome")
    founder.page.select_option("#outcome", "disease")
    founder.go_on("columns")
    founder.go_on("study")
    founder.plan("Größe und Maße", "", "", ["North", "Zürich"])
    founder.create()
    founder.invite()
    site.paste(founder.copy_invitation("Zürich"))
    site.go_on("data")
    (folder / "Zürich.xlsx").write_bytes(workbook([HEADINGS, *patients(2)]))
    site.choose(folder / "Zürich.xlsx")
    site.reach("match")
    site.go_on("approve")
    site.approve()
    site.reach("answer")


def test_an_owner_installs_joins_reports_upgrades_and_uninstalls(tmp_path_factory, monkeypatch):
    monkeypatch.setenv("BROWSER", "cmd /c rem %s")
    folder = tmp_path_factory.mktemp("i")
    (local,) = DRIVE.glob("users/*/AppData/Local")
    program = local / "Programs" / "gossipd"
    for earlier in (program, *local.glob("gossipd*")):
        shutil.rmtree(earlier, ignore_errors=True)
    assert "has other files" in refusal(INSTALLER, "/S", r"/D=C:\for-wine")
    wine(INSTALLER, "/S")
    assert "\ntorch," in (program / "app/components.csv").read_text("utf-8")
    wine(program / "app/python.exe", "-E", "-c", f"import {EXTRAS}")

    with browser() as chromium, ExitStack() as stack:
        founder = stack.enter_context(owner(chromium, folder / "north"))
        with ExitStack() as after_failure:
            after_failure.callback(wine, "gossipctl.exe", "stop")
            site = open_from_menu(chromium, folder / "zurich", program)
            do_study(founder, site, folder)
            assert "Größe und Maße" in site.download("#report").read_text("utf-8")
            upgrade(program)
            after_failure.pop_all()

        wine(program / "uninstall-gossipd.exe", "/S")
        wait_until(lambda: not program.exists(), LIMIT_S, "the program is removed")
        assert founder.call("events.list", prefix="member.")["events"][-1]["kind"] == "member.left"
    assert list(local.glob("gossipd/**/Zürich.xlsx"))
    assert "gossipd" not in wine("reg", "query", r"HKCU\Environment")


def upgrade(program):
    """It is refused while another program uses the installation, and else resumes the daemon."""
    before = ctl("status")
    outdated = program / "app/outdated.py"
    outdated.touch()
    sleeping = [
        WINE / "wine",
        program / "app/python.exe",
        "-E",
        "-c",
        "import time; time.sleep(999)",
    ]
    with start(sleeping, DRIVE):
        assert "still in use" in refusal(INSTALLER, "/S")
    assert outdated.exists()
    assert ctl("status")["pid"] == before["pid"]

    wine(INSTALLER, "/S")
    assert not outdated.exists()
    assert ctl("status")["peer"] == before["peer"]
    assert ctl("results")["records"] == 300
