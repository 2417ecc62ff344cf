"""One study in which the owners change their minds at every turn, without typing a command."""

from tests.system.changes_of_mind import amendments, home, models
from tests.system.test_home_in_browser import choose, found, sites, take_part  # noqa: F401


def plan_with_mistakes(founder):
    """Create a study with the wrong outcome, a missing column and a misspelt site."""
    choose(founder, "north")
    founder.reach("outcome")
    founder.page.select_option("#outcome", "sex")
    founder.go_on("columns")
    amendments.set_kind(founder, "age", "left out")
    founder.go_on("study")
    founder.plan("Hearts", "One model for all.", "", ("North", "Suoth", "West"))
    founder.page.check("#secure_aggregation")
    founder.create()


def test_owners_change_their_minds_and_use_the_model(sites):  # noqa: F811
    north = sites("North")
    south = sites("South")
    west = sites("West")
    plan_with_mistakes(north)
    amendments.mend_outcome(north, "disease")
    with home.invite_through_relay(north, north.folder.parent):
        south.paste(north.copy_invitation("Suoth"))
        south.go_on("data")
        take_part(south, "south")
        west.paste(north.copy_invitation("West"))
        west.go_on("data")
        take_part(west, "west")

        amendments.go_on_with_two_sites(north, lost=west)
        amendments.rename_partner_and_add_column(north, south, "South", "age")
        north.reach("answer")
        south.reach("answer")

        east = sites("East", "--listen=127.0.0.1:0")
        model = models.ask_for_one_record(south)
        models.validate_at_further_hospital(east, model, east.folder.parent)
        report = amendments.save_results_after_repeat(north, south)
        assert "South" in report
        assert "Suoth" not in report

        found(east, "Kidneys", ["South"])
        east.invite()
        home.join_second_study_and_delete_it(south, east.copy_invitation("South"))
    north.see("h1:has-text('The relay cannot be reached')")
    home.check(north, "relay-lost")
