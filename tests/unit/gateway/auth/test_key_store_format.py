"""The gateway's store of keys is never opened by a release that is too old for it."""

import pytest

from cyxnode.gateway.auth.keys import Keys
from cyxnode.protocol.errors import LocalError


def test_a_newer_store_is_refused_by_name_and_no_byte_of_it_changes(tmp_path):
    Keys(tmp_path).add("laptop")
    version = int((tmp_path / "FORMAT").read_text()) + 1
    (tmp_path / "FORMAT").write_text(f"{version}\n")
    files = {path.name: path.read_bytes() for path in tmp_path.iterdir()}
    with pytest.raises(
        LocalError, match=f"the gateway store {tmp_path} has format version {version}, .*update cyxnode"
    ):
        Keys(tmp_path).add("laptop")
    assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == files
