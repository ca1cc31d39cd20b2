"""The operator's deny list: how the file is parsed, and when it is reloaded."""

from __future__ import annotations

from pathlib import Path

import pytest

from cyxnode.p2p.admission import deny_list
from cyxnode.p2p.admission.deny_list import DenyList
from cyxnode.p2p.peer_id import peer_id_text
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.units import NodeId, base58

ONE = NodeId(b"1" * 32)
OTHER = NodeId(b"2" * 32)


def write_list(path: Path, text: str) -> Path:
    """Replace the file's text atomically, as an editor or a script would."""
    fresh = path.with_suffix(".new")
    fresh.write_text(text)
    return fresh.replace(path)


def test_peer_ids_base58_keys_and_comments_are_parsed(tmp_path: Path) -> None:
    path = write_list(tmp_path / "deny", f"# strangers\n\n{peer_id_text(ONE)}  # the first\n  {base58(OTHER)}\n")
    assert DenyList(path).nodes == {ONE, OTHER}


def test_a_change_is_read_once(tmp_path: Path) -> None:
    path = write_list(tmp_path / "deny", "")
    denied_peers = DenyList(path)
    assert ONE not in denied_peers and not denied_peers.refresh()
    write_list(path, base58(ONE))
    assert denied_peers.refresh() and ONE in denied_peers
    assert not denied_peers.refresh()
    write_list(path, "# nobody\n")
    assert denied_peers.refresh() and ONE not in denied_peers


def test_an_unreadable_change_keeps_the_list(tmp_path: Path) -> None:
    path = write_list(tmp_path / "deny", base58(ONE))
    denied_peers = DenyList(path)
    write_list(path, f"{base58(OTHER)}\nnobody knows\n")
    assert not denied_peers.refresh() and denied_peers.nodes == {ONE}
    path.unlink()
    assert not denied_peers.refresh() and denied_peers.nodes == {ONE}


@pytest.mark.parametrize("text", ["12D3KooW", "0" * 44, base58(ONE) + " " + base58(OTHER)])
def test_a_bad_line_is_named(tmp_path: Path, text: str) -> None:
    path = write_list(tmp_path / "deny", f"\n{text}\n")
    with pytest.raises(LocalError, match="line 2") as caught:
        DenyList(path)
    assert "deny-list" in str(caught.value)


def test_a_missing_file_and_an_overlong_list_are_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(LocalError, match="readable"):
        DenyList(tmp_path / "none")
    monkeypatch.setattr(deny_list, "DENY_LIST_MAX", 1)
    with pytest.raises(LocalError, match="at most 1"):
        DenyList(write_list(tmp_path / "deny", f"{base58(ONE)}\n{base58(OTHER)}\n"))
