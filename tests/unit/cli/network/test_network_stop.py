"""`network stop` for a network without a service."""

import os
import signal

import pytest

from cyxnode.node.network.state import NetworkFolder


@pytest.fixture
def folder(home, monkeypatch):
    monkeypatch.setattr(NetworkFolder, "require", lambda self: None)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(home))
    return NetworkFolder.of(home)


def test_a_network_in_a_terminal_is_signalled(command, folder, monkeypatch):
    signals = []

    def kill(pid, number):
        signals.append((pid, number))
        lock.__exit__(None, None, None)

    (lock := folder.locked()).__enter__()
    folder.write_pid()
    monkeypatch.setattr(os, "kill", kill)
    result = command("network", "stop")
    assert (result.code, signals) == (0, [(os.getpid(), signal.SIGTERM)]) and "stopped the network" in result.out


@pytest.mark.parametrize("stored_pid", [None, "", "0", "-1", str(os.getppid())], ids=range(5))
def test_only_the_holder_of_the_lock_is_signalled(command, folder, monkeypatch, stored_pid):
    monkeypatch.setattr(os, "kill", lambda *_: pytest.fail("a process was signalled"))
    with folder.locked():
        if stored_pid is not None:
            (folder.path / "network.pid").write_text(stored_pid)
        result = command("network", "stop")
    assert result.code == 2 and "cannot be signalled from here" in result.err


def test_a_network_of_an_earlier_release_is_named_as_a_cause(command, folder):
    with folder.locked():  # Such a release holds the lock, and stores no process id.
        result = command("network", "stop")
    assert result.code == 2 and "a release before 0.9.0" in result.err and "Ctrl-C" in result.err


def test_a_stopped_network_is_no_error(command, folder):
    result = command("network", "stop")
    assert (result.code, result.out) == (0, "the network is not running\n")
