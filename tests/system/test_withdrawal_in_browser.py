"""On the page, sites decline, withdraw and return, and a founder amends or deletes its study."""

from contextlib import contextmanager

from tests.system.browser import browser
from tests.system.changes_of_mind import amendments, home
from tests.system.owner import owner
from tests.system.test_study_in_browser import check, patients, table


def see_state(founder, site, state):
    founder.see(f".sites li:has(strong:text-is('{site}')) .badge:text-is('{state}')")


def use_data(partner, file):
    partner.choose(file)
    partner.reach("match")
    partner.click("#next")


def found(north, file, sites):
    north.choose(file)
    north.reach("outcome")
    north.page.select_option("#outcome", "disease")
    north.go_on("columns")
    north.go_on("study")
    north.plan("Hearts", "One model for all.", "", sites)
    north.create()
    north.invite()


def amend_purpose(north, purpose):
    amendments.reopen(north, "study")
    north.page.fill("#purpose", purpose)
    amendments.submit(north, purpose, "amends-purpose")


@contextmanager
def invited_partner(folder, *others):
    """Yield the founder, and a partner that has read its invitation."""
    with (
        browser() as chromium,
        owner(chromium, folder / "n", "--listen=127.0.0.1:0") as north,
        owner(chromium, folder / "s") as south,
    ):
        found(north, table(folder / "ward.csv", patients(1)), ("North", "South", *others))
        south.paste(north.copy_invitation("South"))
        south.go_on("data")
        yield north, south


@contextmanager
def asked_partner(folder):
    """The same, once the partner has chosen a.csv and reads the approval's dialog."""
    with invited_partner(folder) as (north, south):
        use_data(south, table(folder / "a.csv", patients(2)))
        south.see("dialog .terms")
        yield north, south


def test_sites_decline_withdraw_and_return(tmp_path):
    file = table(tmp_path / "ward.csv", patients(1))
    with browser() as chromium, owner(chromium, tmp_path / "n", "--listen=127.0.0.1:0") as north:
        found(north, file, ("North", "South", "Lake"))

        with owner(chromium, tmp_path / "s") as south:
            south.paste(north.copy_invitation("South"))
            south.go_on("data")
            south.click("#decline")
            south.see("dialog")
            check(south, "declines")
            south.confirm()
            south.reach("withdrawn")
            see_state(north, "South", "Has declined")
        north.see("#begin:text-is('Begin without South')")
        check(north, "founder-reads-declined")

        north.click("#invite-again")
        north.page.fill("#site", "West")
        north.click("#confirm")
        north.see("#dialog-value")
        invitation = north.page.input_value("#dialog-value")
        north.page.keyboard.press("Escape")
        assert north.call("job.show")["job"]["study"]["sites"] == ["North", "Lake", "West"]

        with owner(chromium, tmp_path / "w") as west:
            west.paste(invitation)
            west.go_on("data")
            use_data(west, file)
            west.see("dialog .terms")
            check(west, "approves")
            west.approve()
            west.click("#withdraw")
            west.page.check("#delete-copies")
            check(west, "withdraws")
            west.confirm()
            west.reach("withdrawn")
            see_state(north, "West", "Has withdrawn")
            check(west, "has-withdrawn")
            assert not list(west.folder.glob("uploads/*/*"))
            assert file.exists()

            use_data(west, file)
            west.reach("withdrawn")
            west.click("#approve")
            west.approve()
            see_state(north, "West", "Ready")


def test_an_approval_is_refused_after_a_second_tab_has_chosen_other_data(tmp_path):
    with asked_partner(tmp_path) as (_, south):
        assert not south.window.count(".changes")
        first_tab = south.page, south.window
        south.open()
        south.reach("approve")
        use_data(south, table(tmp_path / "b.csv", patients(3)))
        south.see("dialog:has-text('It uses b.csv')")
        south.page.context.close()

        south.page, south.window = first_tab
        south.see("main:has-text('It uses b.csv')")
        assert "It uses a.csv" in south.window.text("dialog")
        south.click("#confirm")
        south.see("dialog .error:has-text('your data or the terms changed meanwhile')")
        home.check(south, "approval-refused")
        assert south.call("job.show")["unapproved"]

        south.page.keyboard.press("Escape")
        south.click("#approve")
        south.see("dialog:has-text('It uses b.csv')")
        south.approve()
        assert not south.call("job.show")["unapproved"]


def test_a_site_that_has_not_approved_reads_of_an_amendment_and_of_the_deletion(tmp_path):
    with invited_partner(tmp_path, "Lake") as (north, south):
        amend_purpose(north, "Publish the model.")
        use_data(south, table(tmp_path / "a.csv", patients(2)))
        south.see("dialog .changes:has-text('Publish the model.')")
        south.page.keyboard.press("Escape")
        amend_purpose(north, "Sell the model.")
        south.see(".changes:has-text('What has changed'):has-text('Sell the model.')")
        check(south, "reads-changes-before-approval")

        north.go_home()
        home.ask_to_delete(north, "Hearts")
        north.confirm()
        south.see("h1:has-text('North, the founder, has withdrawn')")
        check(south, "founder-has-deleted")
        assert not south.window.count("#approve")
        assert "can begin" not in south.window.text("main")
        south.go_home()
        south.see(".study:has-text('North, the founder, has withdrawn')")
        assert "approv" not in south.window.text(".study")


def test_the_answer_stays_after_a_withdrawal_as_its_dialog_says(tmp_path):
    with asked_partner(tmp_path) as (_, south):
        south.approve()
        south.reach("answer")
        answer = south.window.text("#answer .first")
        south.click("#withdraw")
        south.see("dialog:has-text('stay on this page, under “Runs of this study”')")
        south.page.check("#delete-copies")
        check(south, "withdraws-after-answer")
        south.click("#confirm")
        south.see("dialog:has-text('You have withdrawn')")
        south.page.keyboard.press("Escape")
        south.reach("withdrawn")
        south.click(".card:has-text('Runs of this study') #run-1 summary")
        assert answer in south.window.text("#run-1")
        for button in ("#report-1", "#model-1"):
            assert south.download(button).stat().st_size > 1000
        check(south, "answer-after-withdrawal")
