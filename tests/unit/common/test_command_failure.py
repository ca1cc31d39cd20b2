"""A program that starts a command gets its error as fields."""

import pytest

from cyxnode.client.local.processes import ChildFailed, last_error, open_child


@pytest.mark.slow
async def test_a_childs_error_keeps_its_fix_whatever_is_written_after_it(tmp_path):
    with pytest.raises(ChildFailed, match="child did not start: error: No such option") as failure:
        async with open_child("child", ["keygen"], tmp_path, isolated=True):
            pass
    assert failure.value.fix.endswith("keygen --help`")
    log = tmp_path / "child.log"
    printed_line = log.read_text().splitlines()[-1]
    log.write_bytes(log.read_bytes() + b"a library's last words \xff\n[]\n")
    assert last_error(log).text == printed_line
