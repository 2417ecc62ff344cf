"""A site knows each release's version of the totals from its notice."""

import pytest

from gossipd_study.totals.group import SITE_STATES
from learner.protocol.totals import CHECKED_PARTS, FIRST_TOTALS, MINIMAL_WITHHOLDING


@pytest.mark.parametrize(
    ("notice", "version"),
    [
        ('{"key":""}', FIRST_TOTALS),
        ('{"key":"","checks_parts":true}', CHECKED_PARTS),
        ('{"key":"","checks_parts":true,"version":3}', MINIMAL_WITHHOLDING),
    ],
)
def test_a_notice_of_any_release_gives_its_version(notice, version):
    assert SITE_STATES.codec.decode(notice).known_version == version
