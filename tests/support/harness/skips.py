"""With REQUIRE_ALL_TESTS, as in each suite, a skip fails unless it is for something that cannot be installed."""

import os
import re

import pytest

MACHINE_LACKS = re.compile(
    "two CPU cores|no Landlock|NO MULTICAST|NO IPV6|network namespaces|NAT IS NOT TESTED|NO SANDBOX HERE"
    "|bubblewrap does not run|systemd is not installed|GPU is usable|without a GPU|Linux only|a part of Linux"
    "|plyvel has no wheel|no Python of another version"
)


def _fail_if_unexpected(report):
    if report.skipped and not hasattr(report, "wasxfail") and os.environ.get("REQUIRE_ALL_TESTS"):
        reason = report.longrepr[2]
        if not MACHINE_LACKS.search(reason):
            report.outcome = "failed"
            report.longrepr = f"unexpected skip: {reason}"
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport():
    return _fail_if_unexpected((yield))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report():
    return _fail_if_unexpected((yield))
