"""The header of a safetensors file on a hub is read as strictly as the format says."""

from __future__ import annotations

import pytest

from cyxnode.prepare.jobs.hub_index import RemoteFile, _tensors_in
from cyxnode.protocol.errors import LocalError

ENTRY = '"w":{"dtype":"F32","shape":[2],"data_offsets":[0,8]}'
REFUSED = {
    "byte order mark": f"{{{ENTRY}}}".encode("utf-8-sig"),
    "utf-16": f"{{{ENTRY}}}".encode("utf-16"),
    "one name twice": f"{{{ENTRY},{ENTRY}}}".encode(),
    "a million sides": f"{{{ENTRY}}}".replace("[2]", f"[{'999999,' * 1_000_000}0]").encode(),
}


def tensors(header: bytes):
    head = len(header).to_bytes(8, "little") + header
    return list(_tensors_in(RemoteFile("a/b", "0" * 40, "model.safetensors", b"", len(head) + 8, head)))


@pytest.mark.parametrize("header", REFUSED.values(), ids=REFUSED)
def test_a_header_that_others_would_read_differently_is_refused(header: bytes) -> None:
    assert [one.shape for one in tensors(f"{{{ENTRY}}}  ".encode())] == [(2,)]
    with pytest.raises(LocalError, match="cannot be read"):
        tensors(header)
