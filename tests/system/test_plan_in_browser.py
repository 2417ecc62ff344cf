"""A founder orders a category's values by keyboard, and chooses a threshold by its estimate."""

import pytest

from tests.study.api.test_planning import with_stages
from tests.system.browser import browser
from tests.system.owner import owner
from tests.system.test_study_in_browser import check

pytestmark = pytest.mark.gate

VALUES = ".values li .apart > span"


def test_a_founder_lists_values_and_chooses_a_threshold(tmp_path_factory):
    folder = tmp_path_factory.mktemp("p")
    (folder / "ward.csv").write_text(with_stages())
    with browser() as chromium, owner(chromium, folder / "a", "--listen=127.0.0.1:0") as founder:
        page = founder.page
        founder.choose(folder / "ward.csv")
        founder.reach("outcome")
        page.select_option("#outcome", "disease")
        founder.go_on("columns")

        page.press("summary:has-text('Values and their order: stage')", "Enter")
        page.get_by_role("button", name="Down: high").press("Enter")
        founder.see("[id='Down.stage.high']:focus")
        page.get_by_role("button", name="Add “middle”").press("Enter")
        page.keyboard.type("extreme\n")  # the focus has moved to the field
        page.get_by_role("button", name="Up: middle").press("Enter")
        page.get_by_role("button", name="Remove: low").press("Enter")
        founder.see("p:has-text('your table lacks 1 of them')")
        assert page.locator(VALUES).all_inner_texts() == ["middle", "high", "extreme"]
        check(founder, "values")
        founder.go_on("study")

        page.check("#statistics")
        founder.see("#estimate-basis:has-text('Name your site')")
        founder.plan("Hearts", "", "", ["North", "South"])
        founder.see("#least-records-0-hint:has-text('Table 1')")
        page.press("#least-records-0", "ArrowDown")
        check(founder, "threshold")
        founder.click("#next")
        founder.see("dialog:has-text('for the threshold 5')")
        founder.confirm()
        founder.reach("wait")
        job = founder.call("job.show")["job"]
        assert job["statistics"]["least_records"] == 5
        assert job["data"]["columns"]["stage"]["values"] == ["middle", "high", "extreme"]
