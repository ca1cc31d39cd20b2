"""Another account of the machine reads nothing through a dashboard's port."""

import sys

import httpx2
import pytest

from cyxnode.node.status.key_file import KEY_FILE, ensure_key, read_key
from cyxnode.node.status.page.key import dashboard_line
from support.harness.patience import HANG_S
from support.processes.commands import ready_line, started


def test_a_key_is_private_lasts_and_is_replaced_if_damaged(tmp_path):
    key = ensure_key(tmp_path / "home")
    assert key == ensure_key(tmp_path / "home") != ensure_key(tmp_path / "other")
    assert (tmp_path / "home" / KEY_FILE).stat().st_mode & 0o077 == 0
    (tmp_path / "home" / KEY_FILE).write_bytes(b"")
    assert ensure_key(tmp_path / "home") not in ("", key)


@pytest.mark.parametrize("is_terminal", [True, False])
def test_only_a_terminal_gets_the_link(tmp_path, monkeypatch, is_terminal):
    key = ensure_key(tmp_path)
    monkeypatch.setattr(sys.stdout, "isatty", lambda: is_terminal)
    line = dashboard_line("http://127.0.0.1:1", str(tmp_path / KEY_FILE))
    assert (f"/#key={key}" in line, KEY_FILE in line) == (is_terminal, not is_terminal)


@pytest.mark.slow
def test_the_status_needs_the_key(tmp_path):
    with started(tmp_path, "dashboard", "--port", "0", "--json") as process:
        facts = ready_line(process)
        key = read_key(tmp_path)
        assert facts["key_file"] == str(tmp_path / KEY_FILE) and key not in str(facts)
        with httpx2.Client(base_url=facts["url"], trust_env=False, timeout=HANG_S) as client:
            for secret, is_valid in (None, False), (key[:-1], False), ("é", False), (key, True):
                headers = {"authorization": f"Bearer {secret}".encode()} if secret else {}
                assert client.get("/dashboard/status", headers=headers).status_code == (200 if is_valid else 401)
                assert client.get("/dashboard/access", headers=headers).json() == {"is_valid": is_valid}
