"""The lock file fits pyproject.toml, and what is installed from it must have its hashes."""

import re
import sys
import tomllib
from importlib import metadata

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from deploy.lock import LOCK, PYTORCH, Pin, read_pins, requirements_of
from deploy.renew_lock import CUDA_PREFIXES, HEADER, PROJECT, PYTHONS
from tests.deploy.installations import Environment, run

TEXT = LOCK.read_text("utf-8")
PINS = read_pins(TEXT)
SETTINGS = tomllib.loads(PROJECT.read_text("utf-8"))
EXTRAS = SETTINGS["project"]["optional-dependencies"]
LISTS = {
    "core": SETTINGS["project"]["dependencies"],
    "build": SETTINGS["build-system"]["requires"],
    **EXTRAS,
    **SETTINGS["dependency-groups"],
}
SYSTEMS = {
    "linux": {"os_name": "posix", "platform_system": "Linux", "platform_machine": "x86_64"},
    "darwin": {"os_name": "posix", "platform_system": "Darwin", "platform_machine": "arm64"},
    "win32": {"os_name": "nt", "platform_system": "Windows", "platform_machine": "AMD64"},
}
LOCKED = [(Requirement(pin.requirement), pin) for pin in PINS]


def applies(requirement, environment):
    return requirement.marker is None or requirement.marker.evaluate(environment)


def versions_of(groups, environment):
    """The locked versions of these groups, by name."""
    pins = [
        pin for need, pin in LOCKED if set(groups) & set(pin.groups) and applies(need, environment)
    ]
    versions = {pin.name: pin.release.partition("==")[2] for pin in pins}
    assert len(versions) == len(pins)
    return versions


def assert_locked(need, versions):
    name = canonicalize_name(need.name)
    assert name in versions, f"{need} is not locked: make lock"
    assert need.specifier.contains(versions[name], prereleases=True), f"{need}: make lock"


@pytest.mark.parametrize("python", PYTHONS)
@pytest.mark.parametrize("system", SYSTEMS)
def test_the_lock_satisfies_every_list_of_the_project(system, python):
    environment = SYSTEMS[system] | {
        "sys_platform": system,
        "python_version": python,
        "python_full_version": f"{python}.9",
    }
    for group, requirements in LISTS.items():
        versions = versions_of([group, "core"] if group in EXTRAS else [group], environment)
        for need in map(Requirement, requirements):
            if need.name == "gossipd":
                for extra in need.extras:
                    assert versions_of([extra], environment).items() <= versions.items()
            elif applies(need, environment):
                assert_locked(need, versions)


def test_the_lock_has_what_the_core_packages_need_in_turn():
    versions = versions_of(["core"], {})
    for name, version in versions.items():
        try:
            package = metadata.distribution(name)
        except metadata.PackageNotFoundError:  # only another system needs it
            continue
        if package.version.partition("+")[0] != version:  # as with the newest PyTorch
            continue
        for need in map(Requirement, package.requires or ()):
            if applies(need, {"extra": ""}) and not need.name.startswith(CUDA_PREFIXES):
                assert_locked(need, versions)


def test_the_lock_has_only_versions_and_names_no_index():
    assert HEADER + "".join(f"{pin.as_locked()}\n" for pin in PINS) == TEXT
    assert not re.search(r"://|--|index|\.org|\.com", TEXT)
    for pin in PINS:
        assert re.fullmatch(r"[a-z0-9-]+==[0-9][0-9a-z.]*", pin.release)
        assert pin.groups
        assert set(pin.groups) <= LISTS.keys()


def test_all_but_pytorch_have_hashes():
    assert {pin.name for pin in PINS if not pin.hashes} == set(PYTORCH)
    assert not [pin for pin in PINS if pin.name.startswith(CUDA_PREFIXES)]


def test_the_control_api_has_the_release_of_jsonrpcserver_that_was_read():
    """That package has changed its maintainer. Read a new release before you lock it."""
    assert [pin.requirement for pin in PINS if pin.name == "jsonrpcserver"] == [
        "jsonrpcserver==5.2.0"
    ]


def test_a_group_is_printed_with_hashes_and_without_pytorch():
    printed = read_pins(run(sys.executable, "-S", LOCK.parent / "deploy" / "lock.py", "core"))
    core = [pin for pin in PINS if "core" in pin.groups and pin.name not in PYTORCH]
    assert printed == [Pin(pin.requirement, hashes=pin.hashes) for pin in core]


@pytest.mark.parametrize("groups", [[], ["core", "privat"]])
def test_an_unknown_group_is_refused(groups):
    with pytest.raises(ValueError, match=r"name some of these groups: .*privacy"):
        requirements_of(PINS, groups)


def test_the_lock_serves_as_constraints_for_packages_without_hashes(tmp_path):
    environment = Environment(tmp_path)
    environment.install("--constraint", LOCK, "jsonrpcserver")
    assert [path.name for path in environment.packages.glob("*.dist-info")] == [
        "jsonrpcserver-5.2.0.dist-info"
    ]
