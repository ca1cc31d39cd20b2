"""A pytest plugin whose option `--suite=NAME` runs only the tests that `tests/suites.toml` gives to that suite."""

import pytest

from support.harness.suite_table import TABLE, kind_of, may_have_tests_in, owners, read_suites

SUITES = pytest.StashKey[dict]()
ROOT_ONLY_FOLDER = "machines"  # Its tests install a whole system, so they run only where they are asked for.


def pytest_addoption(parser):
    parser.addoption("--suite", metavar="NAME", help=f"run the core, the gate or one suite of {TABLE}")


def pytest_configure(config):
    config.stash[SUITES] = suites = read_suites(config.rootpath)
    name = config.getoption("--suite")
    if name is not None and name not in suites:
        raise pytest.UsageError(f"--suite: there is no suite {name!r} (fix: choose from {', '.join(suites)})")


def pytest_ignore_collect(collection_path, config):
    """Import no file that cannot have a test of the suite. It might need a package that the suite does not install."""
    tests_folder = config.rootpath / TABLE.parent
    if tests_folder not in collection_path.parents:
        return None
    path = collection_path.relative_to(tests_folder).as_posix()
    name = config.getoption("--suite")
    if name is None:
        return path == ROOT_ONLY_FOLDER or None
    return not may_have_tests_in(config.stash[SUITES], name, path) or None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config, items):
    name = config.getoption("--suite")
    if name is None:
        return
    selected = []
    deselected = []
    for item in items:
        kind = kind_of({marker.name for marker in item.iter_markers()})
        names = owners(config.stash[SUITES], item.nodeid.removeprefix(f"{TABLE.parent}/"), kind)
        if len(names) != 1:
            problem = f"is in the suites {' and '.join(names)}" if names else "is in no suite"
            message = f"the {kind} test {item.nodeid} {problem} (fix: edit {TABLE})"
            # xdist would turn an exception here into an internal error, without its message.
            config.hook.pytest_collectreport(report=pytest.CollectReport(item.nodeid, "failed", message, []))
        (selected if names == [name] else deselected).append(item)
    config.hook.pytest_deselected(items=deselected)
    items[:] = selected
