"""A founder and two partners go from `gossipd open` to report, model and predictions.

With SCREENSHOTS=FOLDER, each state is saved there: on a laptop, and on a phone in dark mode.
"""

import csv
import itertools
import random
import re
from contextlib import ExitStack
from urllib.parse import urlsplit

import pytest
from safetensors.numpy import load_file

from tests.system.browser import PHONE, assert_accessible, browser, picture
from tests.system.owner import LAPTOP, owner
from tests.table_variants import workbook

SITES = ("Cleveland", "Budapest", "Zürich", "Long Beach")  # the last one never comes
TITLE = "Coronary disease from the first visit"
PURPOSE = "Find out whether <b>one</b> model serves all our hospitals."
HEADINGS = ["patient id", "age", "sex", "cholesterol (mg/dl)", "room", "disease"]
GERMAN = ["Fallnummer", "Alter", "Geschlecht", "Cholesterin (mmol/l)", "Befund"]
WORDS = {"male": "männlich", "female": "weiblich", "yes": "krank", "no": "gesund"}
MG_PER_MMOL = 38.67
ROWS = 150
COMMAND = re.compile(r"gossipctl|gossipd (start|init|data)|\s--[a-z]")
FIELDS = """[...document.querySelectorAll("main :is(input, select, textarea)")]
    .map((one) => `${one.id} ${one.type === "checkbox" ? one.checked : one.value}`).sort()"""
SAVED = "import('./study.js').then(({ study }) => !Object.keys(study.unsaved).length)"
# The page must not change under the checks. A hidden one does not poll, but a poll may be open.
HOLD_STILL = """import('./study.js').then(({ study }) => {
    Object.defineProperty(document, 'hidden', { value: true, configurable: true });
    const redraw = study.onChange;
    study.onChange = () => {};
    window.goOn = () => { delete document.hidden; study.onChange = redraw; redraw(); };
})"""
NUMBERS = itertools.count(1)


def patients(seed, count=ROWS):
    draw = random.Random(seed)
    for number in range(count):
        age, chol = round(draw.gauss(55, 9)), round(draw.gauss(240, 40))
        sex = "male" if draw.random() < 0.65 else "female"
        risk = age + 6 * (sex == "male") + chol / 8 + draw.gauss(0, 8)
        yield [f"P{seed}{number:04}", age, sex, chol, draw.choice("ABC"), ("no", "yes")[risk > 90]]


def table(path, rows):
    with path.open("w", newline="") as file:
        csv.writer(file).writerows([HEADINGS, *rows])
    return path


def german_workbook(path, rows, columns=None):
    cells = [
        [name, age, WORDS[sex], f"{chol / MG_PER_MMOL:.3f}".replace(".", ","), WORDS[disease]]
        for name, age, sex, chol, _, disease in rows
    ]
    path.write_bytes(workbook([row[:columns] for row in (GERMAN, *cells)]))
    return path


def check(site, name):
    """What holds in every state. The accessibility check takes turns between the two looks."""
    window, page, number = site.window, site.page, next(NUMBERS)
    page.evaluate(HOLD_STILL)
    assert not COMMAND.search(window.text("body"))
    assert window.count("main button.main:visible") <= 1
    assert not window.count("b")  # of PURPOSE
    for turn, (size, scheme) in enumerate([(PHONE, "dark"), (LAPTOP, "light")]):
        page.set_viewport_size(size)
        page.emulate_media(color_scheme=scheme)
        picture(window, f"{scheme}/{number:02}-{name}")
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")
        if number % 2 == turn:
            assert_accessible(window)
    page.evaluate("goOn()")
    assert window.complaints == []
    assert {urlsplit(request).netloc for request in window.requests} == {urlsplit(page.url).netloc}
    assert not any("bokeh" in request for request in window.requests)


def check_and_return(site, name, *, restart=False):
    """The same; then a reload or a restart must lead back to this step, with all its input."""
    check(site, name)
    site.window.wait(SAVED)
    step, fields = site.page.get_attribute("#step", "data-step"), site.page.evaluate(FIELDS)
    if restart:
        site.stop()
        site.open()
    else:
        site.page.reload()
    site.reach(step)
    assert site.page.evaluate(FIELDS) == fields


def draft(founder, folder):
    check(founder, "start")
    without_outcome = [[*row[:-1], ""] for row in patients(9, 4)]
    rows = [*patients(1), *without_outcome]
    for row in rows[10:16]:
        row[1:3] = 999, "F"
    founder.choose(table(folder / "cleveland.csv", rows))
    founder.reach("outcome")
    founder.page.press("#next", "Enter")
    founder.see("#outcome[aria-invalid]:focus")
    check(founder, "founder-outcome-missing")
    founder.page.keyboard.type("disease")
    check_and_return(founder, "founder-outcome")
    founder.go_on("columns")
    founder.click("#next")
    founder.see("#doubts-error:not(:empty)")
    check(founder, "founder-questions")
    founder.page.get_by_label("The number for which 999 stands").fill("92,5")
    founder.click("text=No, it stands for:")
    founder.see(".answers:has-text('“999” is read as “92.5”')")
    founder.click(".answers button")
    founder.see(".doubts:has-text('999')")
    for answer in ("Yes, missing", "Yes, the same"):
        founder.click(f"text={answer}")
        founder.reach("columns")

    assert "4 " in founder.window.text(".card:has(h2:text('What is left out'))")
    founder.page.get_by_label("Kind: room").select_option("left out")
    # The new draft arrives while the founder types.
    founder.page.get_by_label("Description: age").press_sequentially("years at the")
    founder.see(".column:has(h3:text('room')) .badge")
    founder.page.keyboard.type(" first visit")
    check_and_return(founder, "founder-columns")
    founder.go_on("study")

    founder.plan(TITLE, PURPOSE, "Dr. Lee, lee@example.org", SITES[:1])
    founder.click("#next")
    founder.see("#sites[aria-invalid]")
    check(founder, "founder-plan-without-sites")
    founder.page.fill("#sites", "\n".join(SITES[1:]))
    founder.page.check("#statistics")
    founder.see(".estimate")
    check_and_return(founder, "founder-plan", restart=True)
    founder.click("#next")
    founder.see("dialog .terms")
    check(founder, "founder-approval")
    founder.confirm()
    founder.reach("wait")


def invite(founder):
    founder.see("#check-reach")
    check_and_return(founder, "founder-invites")
    founder.invite()
    first = founder.copy_invitation("Budapest")
    check_and_return(founder, "founder-has-invited")
    founder.click("[id='invitation.Budapest']")
    check(founder, "founder-invitation")
    assert founder.page.input_value("#dialog-value") == first
    founder.page.keyboard.press("Escape")
    return first, founder.copy_invitation("Zürich")


def join_with_the_same_columns(partner, invitation, folder):
    partner.paste(invitation)
    check_and_return(partner, "partner-pastes")
    partner.go_on("data")
    for text in ("Cleveland", TITLE, PURPOSE, "years at the first visit"):
        assert text in partner.window.text("main")
    assert "room" not in partner.window.text(".needed")
    check_and_return(partner, "partner-reads")
    partner.choose(table(folder / "budapest.csv", patients(2)))
    partner.reach("match")
    check_and_return(partner, "partner-data-fit")
    partner.go_on("approve")
    partner.see("dialog .terms")
    check(partner, "partner-approval")
    approval = partner.window.text("dialog .terms")
    for text in ("Cleveland", PURPOSE, "disease", "cholesterol"):
        assert text in approval
    partner.approve()
    partner.reach("wait")
    assert partner.clicks <= 5  # secure aggregation may ask once more
    check_and_return(partner, "partner-waits")


def join_with_a_german_workbook(partner, invitation, folder):
    partner.paste("Dear colleague,")
    partner.click("#next")
    partner.see("#ticket[aria-invalid]")
    check(partner, "partner-without-ticket")
    partner.paste(invitation)
    partner.go_on("data")
    partner.choose(german_workbook(folder / "zürich.xlsx", patients(3)))
    partner.reach("match")
    partner.see("#decimal[aria-invalid]")  # 6,207 could be thousands
    check(partner, "partner-decimal-mark")
    partner.page.select_option("#decimal", ",")
    partner.see(".column")
    check(partner, "partner-proposals")
    assert partner.page.input_value("[id='columns.cholesterol']") == "Cholesterin (mmol/l)"
    for control, choice in {
        "columns.age": "Alter",
        "columns.sex": "Geschlecht",
        "columns.disease": "Befund",
        "values.sex.male": "männlich",
        "values.sex.female": "weiblich",
        "values.disease.yes": "krank",
        "values.disease.no": "gesund",
    }.items():
        if partner.page.input_value(f"[id='{control}']") != choice:
            partner.page.select_option(f"[id='{control}']", choice)
            partner.reach("match")
    check_and_return(partner, "partner-has-matched", restart=True)
    head, row = (partner.page.locator(cells).all_inner_texts() for cells in ("th", "td"))
    read, (_, age, sex, chol, _, disease) = dict(zip(head, row, strict=False)), next(patients(3))
    assert (float(read["age"]), read["sex"], read["disease"]) == (age, sex, disease)
    assert float(read["cholesterol"]) == pytest.approx(chol, abs=0.5)
    partner.go_on("approve")
    partner.see("dialog .terms")
    partner.page.keyboard.press("Escape")
    partner.see("body:not(:has(dialog))")
    check_and_return(partner, "partner-thinks-it-over")
    partner.click("#approve")
    partner.approve()


def train(founder, partner):
    founder.see("#begin:text-is('Begin without Long Beach')")
    assert founder.window.count("[id^='invitation.']") == 1
    check(founder, "founder-waits")
    founder.click("#begin")
    check(founder, "founder-begins")
    founder.confirm()
    founder.see("[data-step=train] progress[value], [data-step=answer]")
    partner.stop()
    check(founder, "training")
    partner.open()
    founder.page.reload()


def take_results(founder, budapest, zurich, folder):
    for site in (founder, budapest, zurich):
        site.reach("answer")
        assert str(3 * ROWS) in site.window.text(".figures")
        assert site.window.text(".figures") == founder.window.text(".figures")
    founder.see("#needed:has-text('switch this computer off')")
    check_and_return(founder, "founder-answer")
    check_and_return(zurich, "partner-answer", restart=True)
    assert TITLE in budapest.download("#report").read_text()
    assert load_file(founder.download("#model"))

    # These differ only in the column that has another unit.
    new = [["low", 55, "male", 140, "", "no"], ["high", 55, "male", 340, "", "yes"]]
    zurich.page.fill("#keep", "Fallnummer")
    file = zurich.download("#predictions", german_workbook(folder / "neu.xlsx", new, columns=-1))
    _, low, high = csv.reader(file.read_text().splitlines())
    assert {"low", "no"} <= set(low)
    assert {"high", "yes"} <= set(high)
    check(zurich, "partner-has-predictions")

    # A remedy stands beside the input with which the owner can follow it.
    unclear = folder / "new.tsv"
    unclear.write_text("\t".join(HEADINGS[:-1]) + "\nhigh\t55\tmale\t340,500\tA\n")
    budapest.choose(unclear, "#predictions")
    budapest.see("#decimal-error:not(:empty)")
    assert "choose the decimal mark" in budapest.window.text("#decimal-error")
    assert "422" in budapest.window.complaints.pop()  # the browser logs each refused request
    budapest.page.select_option("#decimal", ",")
    _, again = csv.reader(budapest.download("#predictions", unclear).read_text().splitlines())
    assert "yes" in again


def test_three_sites_do_a_whole_study_on_their_pages(tmp_path_factory, monkeypatch):
    monkeypatch.setenv("TESTS_DRAFTED_ROUNDS", "40")  # time enough to stop a site during the run
    folder = tmp_path_factory.mktemp("s")
    with browser() as chromium, ExitStack() as stack:
        founder = stack.enter_context(owner(chromium, folder / "a", "--listen=127.0.0.1:0"))
        budapest, zurich = (stack.enter_context(owner(chromium, folder / name)) for name in "bc")
        assert not budapest.open_ports()
        draft(founder, folder)
        first, second = invite(founder)
        (folder / "invitation.txt").write_text(first)
        join_with_the_same_columns(budapest, first, folder)
        join_with_a_german_workbook(zurich, second, folder)
        assert not budapest.open_ports()
        train(founder, budapest)
        take_results(founder, budapest, zurich, folder)
        assert founder.open_ports()
        assert not budapest.open_ports() | zurich.open_ports()

        guest = chromium.open(founder.call("dashboard.open", read_only=True)["url"])
        guest.page.wait_for_selector(".figures")
        assert not guest.count("button:visible, input:visible")

        founder.click("#repeat")
        founder.page.get_by_label("Long Beach", exact=True).uncheck()
        check(founder, "founder-repeats")
        founder.confirm()
        budapest.reach("approve")
        assert "The study is run again" in budapest.window.text(".terms")
        check(budapest, "partner-is-asked-again")
