"""The manual explains what the report lists as sent."""

from pathlib import Path

from gossipd_study.report.privacy import KINDS

PAGE = Path(__file__).parents[3] / "docs" / "protection" / "privacy.md"


def test_the_page_lists_every_kind_of_what_is_sent():
    text = PAGE.read_text("utf-8")
    assert [kind for kind in KINDS if f"`{kind}`" not in text] == []
