"""What the owners of an offered script read on their pages, with real daemons and a browser."""

import re
import subprocess
from contextlib import contextmanager

import pytest

from gossipd.client import REFUSED
from gossipd.launch import module_command
from learner.sandbox.confinement import not_prevented
from tests.system.browser import PHONE, assert_accessible, browser, picture
from tests.system.desk import LIMIT_S, by_owner
from tests.system.waiting import wait_until

pytestmark = pytest.mark.skipif(
    bool(not_prevented()), reason="this system cannot confine processes"
)

LONG_LINE = f"notes = {['<b>a remark</b>'] * 12}"
STYLE = "(line) => [getComputedStyle(line).backgroundColor, line.offsetHeight]"


@contextmanager
def offering(desk):
    """Type `gossipd run --offer` at the leader, and yield its process once its script waits."""
    words = ["run", "--data-dir", "d", "--offer", "train.py", "--data", "data.txt"]
    process = subprocess.Popen(
        [*module_command("cli.gossipd"), *words],
        cwd=desk.folder / "alice",
        stdin=subprocess.DEVNULL,
    )
    try:
        alice = desk.peers["alice"]
        wait_until(lambda: alice.call("script.config")["is_occupied"], LIMIT_S, "the script")
        yield process
    finally:
        process.terminate()
        process.wait()


def page_of(chromium, peer):
    window = chromium.open(peer.call("dashboard.open")["url"])
    window.page.set_default_timeout(1000 * LIMIT_S)
    return window


def see(window, text):
    window.page.get_by_text(text).first.wait_for()


def assert_no_study(window):
    """The link "All studies" leads to other jobs too."""
    assert not re.findall(r".*\b[Ss]tudy\b.*", window.text("body"))


def review(window):
    window.page.click("#approve")
    window.page.wait_for_selector("dialog .code-listing")
    assert_no_study(window)


def test_a_second_command_is_refused_and_the_first_run_begins(desk):
    alice = desk.peers["alice"]
    bob = desk.start("bob", "{offer}")
    desk.submit()
    (desk.folder / "alice" / "other.toml").write_text("seed = 2")
    first_job = alice.call("job.show")["run"]
    assert "no run" in desk.run("--job", "other.toml", "--from", "7", code=REFUSED)
    assert alice.call("job.show")["run"] == first_job

    with browser() as chromium, offering(desk) as first:
        run = alice.call("job.show")["run"]
        for flags in (["--offer"], [], ["--job", "other.toml", "--fresh"]):
            (line,) = desk.run(*flags, code=REFUSED).splitlines()
            assert "nothing was changed" in line
        assert alice.call("job.show")["run"] == run

        leader = page_of(chromium, alice)
        partner = page_of(chromium, bob)
        see(leader, "waits for its owner's approval")
        see(partner, "The job waits for your approval")
        see(partner, "Your validation scores")
        picture(partner, "offer-waits")
        review(partner)
        assert partner.count("#whole-code") == 0
        assert "def target_in" in partner.text("dialog")
        picture(partner, "offer-first")
        approval = partner.text("dialog").lower()
        partner.page.click("#confirm")
        assert first.wait(LIMIT_S) == 0
        assert by_owner(desk.until_finished(1, "alice", "bob"), "rounds") == {"alice": 4, "bob": 4}
        for window in (leader, partner):
            see(window, "This score is optimistic: the model was chosen for scoring best")
            assert_no_study(window)
            assert window.complaints == []
        picture(partner, "offer-trained")

    announced = {
        kind
        for row in bob.call("job.show")["sends"]
        if row["text"].lower() in approval
        for kind in row["kinds"]
    }
    assert {"ballot", "round"} <= {row["what"] for row in bob.call("privacy.sent")["sent"]}
    assert {row["what"] for row in bob.call("privacy.sent")["sent"]} <= announced


def test_an_owner_reads_the_changes_declines_and_is_asked_about_a_new_text(desk):
    alice = desk.peers["alice"]
    bob = desk.start("bob", "{offer}")
    desk.submit()
    with offering(desk) as first:
        desk.approve("bob")
        assert first.wait(LIMIT_S) == 0

    desk.edit("alice", "train.py", "    peer.step(loss=1.0)", f"    peer.step()\n{LONG_LINE}")
    with browser() as chromium:
        leader = page_of(chromium, alice)
        partner = page_of(chromium, bob)
        page = partner.page
        with offering(desk):
            review(partner)
            assert page.locator("del code").all_inner_texts() == ["    peer.step(loss=1.0)"]
            assert page.locator("ins code").all_inner_texts() == ["    peer.step()", LONG_LINE]
            styles = [
                page.locator(line).last.evaluate(STYLE) for line in ("div.line", "del", "ins")
            ]
            assert len({colour for colour, _ in styles}) == 3
            assert styles[2][1] > 1.5 * styles[1][1]  # the wrapped line is one coloured block
            assert "def target_in" not in partner.text("dialog")
            picture(partner, "offer-changes")
            assert_accessible(partner)
            page.click("#whole-code")
            assert "def target_in" in partner.text("dialog")
            assert partner.count("ins") == 2
            page.set_viewport_size(PHONE)
            page.emulate_media(color_scheme="dark")
            assert page.evaluate("dialog.scrollWidth <= dialog.clientWidth")
            picture(partner, "offer-whole-phone")
            assert_accessible(partner)
            page.keyboard.press("Escape")

            page.click("#decline")
            see(partner, "Decline this job?")
            assert_no_study(partner)
            page.click("#confirm")
            see(partner, "This site has declined the job")
            assert_no_study(partner)
            see(leader, "bob does not train: its owner has declined.")

        desk.edit("alice", "train.py", LONG_LINE, "")
        with offering(desk) as third:
            see(partner, "the leader now offers a new script")
            see(leader, "its owner has not answered this script yet")
            assert "offers a new script" in desk.ctl("bob", "status").splitlines()[0]
            picture(partner, "offer-after-decline")
            picture(leader, "offer-after-decline-leader")
            review(partner)
            page.click("#confirm")
            assert third.wait(LIMIT_S) == 0
        assert leader.complaints == partner.complaints == []
