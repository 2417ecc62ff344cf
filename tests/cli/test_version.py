import pytest
from packaging.version import Version

from cli import gossipctl, gossipd
from daemon.migration import DATA_VERSIONS
from daemon.version import VERSION
from overlay.wire.messages import OLDEST_RELEASE, OLDEST_VERSION, PROTOCOL_VERSION
from tests.releases.programs import LAST, RELEASES


@pytest.mark.parametrize("program", [gossipd, gossipctl])
def test_version_is_printed(program, capsys):
    with pytest.raises(SystemExit) as ended:
        program.parser().parse_args(["--version"])
    assert ended.value.code in (None, 0)
    assert capsys.readouterr().out == f"{program.__name__.removeprefix('cli.')} {VERSION}\n"


@pytest.mark.parametrize("release", RELEASES, ids=lambda release: release.commit)
def test_the_version_is_higher_than_that_of_each_release(release):
    """`pip install -U` keeps an installation of the same version, whatever its code is."""
    assert Version(VERSION) > Version(release.version), "raise the version in pyproject.toml"
    assert release.protocol <= PROTOCOL_VERSION


def test_the_daemon_speaks_with_the_last_release_and_no_earlier_one():
    assert (LAST.version, LAST.protocol) == (OLDEST_RELEASE, OLDEST_VERSION)


def test_the_data_have_a_higher_version_than_those_of_each_release():
    """Otherwise an upgrade keeps no copy for `gossipd downgrade`."""
    released = max(DATA_VERSIONS[release.version] for release in RELEASES)
    assert DATA_VERSIONS.get(VERSION, 0) > released, "add this version to DATA_VERSIONS"
