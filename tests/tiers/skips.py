"""With `--strict-skips`, a skipped case or file fails, unless its reason is listed here."""

import pytest

# What CI cannot install or change. A missing package, program or model does not belong here.
ALLOWED_REASONS = (
    # The stage `wine` runs these.
    "needs Windows",
    "only Windows holds open files",
    "only Windows' paths name servers",
    "only Windows uses ACLs",
    "events of Windows' console",
    # CI has none. `make test-cuda` runs these on a machine with one.
    "needs a CUDA GPU",
    # A step of each release runs this.
    "see: make installer",
    # CI runs as root. Another user's `make test` runs these.
    "root may use every socket",
    "needs modes that bind the user",
    # A hosted runner's kernel may be too old, or lack the module.
    "this kernel has no Landlock 5",
    "this kernel has no Landlock 6",
    "this system refuses BBR",
)


def pytest_addoption(parser):
    parser.addoption("--strict-skips", action="store_true", help="fail skips that are not listed")


def _checked(report, config):
    if not (config.option.strict_skips and report.skipped):
        return report
    if hasattr(report, "wasxfail"):
        reason = report.wasxfail
        del report.wasxfail  # with it, pytest would not count the failure
    else:
        reason = report.longrepr[2].removeprefix("Skipped: ")
        if reason.startswith(ALLOWED_REASONS):
            return report
    report.outcome = "failed"
    report.longrepr = (
        f"skipped: {reason}\nInstall what it needs in .ci/run, or list the reason in"
        " tests/tiers/skips.py."
    )
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item):
    return _checked((yield), item.config)


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector):
    return _checked((yield), collector.config)
