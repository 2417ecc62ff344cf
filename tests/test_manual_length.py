from pathlib import Path


def test_the_manual_stays_short_enough_to_be_read():
    pages = (Path(__file__).parents[1] / "docs").glob("*.md")
    assert sum(len(page.read_text().split()) for page in pages) <= 26_000


def test_the_page_for_it_departments_stays_one_page():
    assert len((Path(__file__).parents[1] / "docs" / "it.md").read_text().split()) <= 900
