"""Closing the studio's terminal stops it as Ctrl-C does."""

import os
import signal

import pytest
import trio
from trio.testing import wait_all_tasks_blocked


@pytest.mark.parametrize("under_nohup", [False, True])
def test_hangups_start_a_graceful_stop_and_never_cut_it_short(command, monkeypatch, request, under_nohup):
    previous_handler = signal.signal(signal.SIGHUP, signal.SIG_IGN if under_nohup else lambda *_: None)
    request.addfinalizer(lambda: signal.signal(signal.SIGHUP, previous_handler))
    stop_states = []

    async def serve(_options, _budget, stop):
        for _ in ("shell", "kernel"):
            signal.raise_signal(signal.SIGHUP)
            delivered = trio.Event()
            trio.lowlevel.current_trio_token().run_sync_soon(delivered.set)
            await delivered.wait()
            await wait_all_tasks_blocked()
            stop_states.append(stop.is_set())
        os.write(2, b"a log line")

    monkeypatch.setattr("cyxnode.node.status.page.web.require_page", lambda: None)
    monkeypatch.setattr("cyxnode.gateway.cli.studio.server.serve", serve)
    stderr = os.dup(2)
    try:
        if not under_nohup:
            window, terminal = os.openpty()
            os.dup2(terminal, 2)
            os.close(terminal)
            os.close(window)
        assert command("studio").code == 0
    finally:
        os.dup2(stderr, 2)
        os.close(stderr)
    assert stop_states == [not under_nohup] * 2
