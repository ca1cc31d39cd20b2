"""What a demo leaves on the disk."""

from __future__ import annotations

from pathlib import Path

from cyxnode.cli.demo.demo import _clean_home


def test_cleanup_keeps_only_the_results_of_every_identity(tmp_path: Path) -> None:
    for name in ("results/a", "alice/results/b", "alice/journal/c", "alice/key.json", "node1/blobs/d", "chain.log"):
        path = tmp_path / "home" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("x")
    _clean_home(tmp_path / "home")
    left = {str(path.relative_to(tmp_path / "home")) for path in (tmp_path / "home").rglob("*") if path.is_file()}
    assert left == {"results/a", "alice/results/b"}
    assert not (tmp_path / "home" / "node1").exists()
