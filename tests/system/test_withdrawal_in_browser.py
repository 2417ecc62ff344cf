"""On the page, a site declines without data, another is added, withdraws and returns."""

from tests.system.browser import browser
from tests.system.owner import owner
from tests.system.test_study_in_browser import check, patients, table


def see_state(founder, site, state):
    founder.see(f".sites li:has(strong:text-is('{site}')) .badge:text-is('{state}')")


def use_data(partner, file):
    partner.choose(file)
    partner.reach("match")
    partner.click("#next")


def test_sites_decline_withdraw_and_return(tmp_path):
    file = table(tmp_path / "ward.csv", patients(1))
    with browser() as chromium, owner(chromium, tmp_path / "n", "--listen=127.0.0.1:0") as north:
        north.choose(file)
        north.reach("outcome")
        north.page.select_option("#outcome", "disease")
        north.go_on("columns")
        north.go_on("study")
        north.plan("Hearts", "One model for all.", "", ("North", "South", "Lake"))
        north.create()
        north.invite()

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
