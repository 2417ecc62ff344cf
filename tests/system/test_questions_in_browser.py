"""A founder answers the questions that concern several columns, on the page."""

import random

from tests.system.browser import assert_accessible, browser, picture
from tests.system.owner import owner


def test_a_shared_code_a_unit_and_a_form_are_answered(tmp_path_factory):
    folder = tmp_path_factory.mktemp("q")
    draw = random.Random(0)
    lines = ["age,walks,frost,weight,weight_unit,pain___1,pain_complete,died"]
    for row in range(200):
        coded = f"{draw.randint(40, 80)},{draw.randint(0, 7)}" if row % 9 else "-1,-1"
        weight = f"{draw.randint(50, 95)},kg" if row % 5 else f"{draw.randint(110, 200)},lb"
        form = f"{draw.randint(0, 1)},2" if row % 7 else "0,0"
        lines.append(f"{coded},{draw.randint(-9, 9)},{weight},{form},{draw.choice(['yes', 'no'])}")
    (folder / "ward.csv").write_text("\n".join(lines))

    with browser() as chromium, owner(chromium, folder / "a", "--listen=127.0.0.1:0") as founder:
        founder.choose(folder / "ward.csv")
        founder.reach("outcome")
        founder.page.select_option("#outcome", "died")
        founder.go_on("columns")
        founder.click("text=Exceptions for -1")
        picture(founder.window, "questions")
        assert_accessible(founder.window)
        for answer in (
            "[aria-label^='frost:'] >> text=No, a real value",
            "[aria-label^='age, walks:'] >> text=Yes, missing",
            "text=Yes, unknown",
        ):
            founder.click(answer)
            founder.reach("columns")
        founder.page.get_by_label("The factor from lb to kg").fill("0,45")
        founder.click("text=No, multiply by:")
        founder.see(".answers:has-text('“lb” is read as “0.45 x kg”')")
        founder.reach("columns")
        founder.go_on("study")
        assert founder.window.complaints == []
