"""What pip makes of gossipd: updates, the content of a wheel, and python-daemon beside it."""

import sys
import tomllib
import zipfile

import pytest
from packaging.requirements import Requirement

from daemon.version import VERSION
from deploy.lock import LOCK, PYTORCH, read_pins
from tests.deploy.installations import Environment, build_wheel, copy_source, run, wheel_of
from tests.releases.programs import ROOT, TODAY

BEFORE = "0396abb"  # the last release with a daemon/__init__.py, which an update must remove
THEIRS = "import daemon, daemon.pidfile; print(daemon.DaemonContext is daemon.daemon.DaemonContext)"
OURS = "import cli, daemon.job.posting, daemon.version; print(daemon.version.VERSION)"


def test_pip_may_keep_any_later_pytorch_and_the_tested_one_is_admitted():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    admitted = {need.name: need.specifier for need in map(Requirement, project["dependencies"])}
    pins = read_pins(LOCK.read_text())
    tested = dict(pin.requirement.split("==") for pin in pins if pin.name in PYTORCH)
    assert tested.keys() == {"torch", "torchvision"}
    for name, version in tested.items():
        assert version in admitted[name]
        assert {bound.operator for bound in admitted[name]} == {">="}


def test_a_wheel_holds_nothing_that_an_earlier_build_has_left(tmp_path):
    left = ("build/lib/overlay/removed.py", "build/lib/daemon/__init__.py")
    for name in left:
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).touch()
    with zipfile.ZipFile(build_wheel(copy_source(tmp_path))) as wheel:
        names = set(wheel.namelist())
    assert {
        "daemon/main.py",
        "gossipd_study/page/files/main.js",
        "gossipd/docs/guide/speed.md",
    } <= names
    assert not names & {name.removeprefix("build/lib/") for name in left}


def test_an_update_from_a_git_address_replaces_the_release_before(tmp_path):
    repository = copy_source(tmp_path / "repository")
    author = ("-c", "user.name=test", "-c", "user.email=test@example.org")
    for command in (("init",), ("add", "."), (*author, "commit", "--no-gpg-sign", "-m", "today")):
        run("git", *command, cwd=repository)
    environment = Environment(tmp_path / "environment")
    environment.install(wheel_of(BEFORE))
    environment.install("--upgrade", f"gossipd @ git+file://localhost{repository}")
    assert run(environment.bin / "gossipctl", "--version") == f"gossipctl {VERSION}\n"
    assert not (environment.packages / "daemon" / "__init__.py").exists()


@pytest.fixture(scope="module")
def python_daemon(tmp_path_factory):
    """The wheels of python-daemon and of what it needs."""
    folder = tmp_path_factory.mktemp("python-daemon")
    run(sys.executable, "-m", "pip", "download", "--dest", folder, "python-daemon")
    return list(folder.glob("*.whl"))


def test_gossipd_and_python_daemon_come_and_go_in_either_order(tmp_path, python_daemon):
    environment = Environment(tmp_path)
    environment.install(*python_daemon)
    environment.install(wheel_of(TODAY))
    assert (environment.python(THEIRS), environment.python(OURS)) == ("True", VERSION)
    environment.pip("uninstall", "--yes", "python-daemon")
    assert environment.python(OURS) == VERSION
    environment.install(*python_daemon)
    assert (environment.python(THEIRS), environment.python(OURS)) == ("True", VERSION)
    environment.pip("uninstall", "--yes", "gossipd")
    assert environment.python(THEIRS) == "True"


def test_an_update_replaces_the_release_before_and_python_daemon_works(tmp_path, python_daemon):
    """pip removes daemon/__init__.py with that release, although it is python-daemon's by then."""
    environment = Environment(tmp_path)
    environment.install(wheel_of(BEFORE))
    environment.install(*python_daemon)
    environment.install("--upgrade", wheel_of(TODAY))
    assert (environment.python(THEIRS), environment.python(OURS)) == ("True", VERSION)


def test_both_work_from_different_folders_of_the_module_path(tmp_path, python_daemon):
    """As with `pip install --user`, or a package of the operating system."""
    ours, theirs = Environment(tmp_path / "ours"), Environment(tmp_path / "theirs")
    ours.install(wheel_of(TODAY))
    theirs.install(*python_daemon)
    for first, second in ((ours, theirs), (theirs, ours)):
        first.lend_libraries(second.packages)
        assert (first.python(THEIRS), first.python(OURS)) == ("True", VERSION)


def test_both_work_with_an_editable_installation(tmp_path, python_daemon):
    environment = Environment(tmp_path / "environment")
    environment.install("--editable", copy_source(tmp_path / "clone"))
    assert environment.python(OURS) == VERSION
    environment.install(*python_daemon)
    assert (environment.python(THEIRS), environment.python(OURS)) == ("True", VERSION)
