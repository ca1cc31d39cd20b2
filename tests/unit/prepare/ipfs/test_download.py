"""Blocks that a real Kubo would never make, and servers that fail."""

from __future__ import annotations

import re
import threading
from concurrent.futures import ThreadPoolExecutor
from hashlib import sha256
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
import varint
from hypothesis import given, settings
from hypothesis import strategies as st

from cyxnode.prepare.ipfs.blocks import DAG_PB, RAW, SHA2_256, Cid, parse_block
from cyxnode.prepare.ipfs.download import DagReader
from cyxnode.prepare.ipfs.servers import IpfsServer
from cyxnode.prepare.ipfs.uri import parse_uri
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.errors import LocalError, TransientError


def field(tag, value):
    return bytes([tag]) + varint.encode(len(value)) + value


class Dag(dict):
    def put(self, codec, block):
        self[cid := Cid(codec, SHA2_256, sha256(block).digest())] = block
        return cid

    def node(self, unixfs, links):
        hashes = [(name, bytes([1, cid.codec, 0x12, 32]) + cid.digest) for name, cid in links]
        encoded = b"".join(field(0x12, field(0x0A, cid) + field(0x12, name)) for name, cid in hashes)
        return self.put(DAG_PB, encoded + field(0x0A, unixfs))

    def directory(self, *links):
        return self.node(b"\x08\x01", links)

    def file(self, *parts):
        sizes = b"".join(b"\x20" + varint.encode(size) for _, size in parts)
        return self.node(b"\x08\x02" + sizes, [(b"", cid) for cid, _ in parts])

    def write(self, root, target, **limits):
        with ThreadPoolExecutor(1) as pool:
            reader = DagReader(self.__getitem__, pool, **limits)
            reader.write(reader.resolve(root, ()), target)


def test_a_changed_block_is_refused(tmp_path):
    dag = Dag()
    root = dag.file((dag.put(RAW, b"1,2\n"), 4), (last := dag.put(RAW, b"3,4\n"), 4))
    dag.write(root, tmp_path / "right")
    assert (tmp_path / "right").read_bytes() == b"1,2\n3,4\n"
    dag[last] = b"3,5\n"
    with pytest.raises(LocalError, match=f"do not match block {last}"):
        dag.write(root, tmp_path / "changed")


@pytest.mark.parametrize("name", [b"..", b".", b"", b"../out", b"a/b", b"a\\b", b"a\0", b"\x1b[2J", b"n" * 256])
def test_a_name_stays_in_its_directory(tmp_path, name):
    dag = Dag()
    with pytest.raises(ValueError, match="cannot be the name of a file"):
        dag.write(dag.directory((name, dag.put(RAW, b"x"))), tmp_path / "data")
    assert [path.name for path in tmp_path.rglob("*")] == ["data"]


def test_sizes_depth_and_repeated_blocks_are_bounded(tmp_path):
    dag = Dag()
    leaf = dag.put(RAW, b"x")
    empty = dag.put(RAW, b"")
    huge = leaf
    endless = empty
    deep = leaf
    for level in range(20):
        huge = dag.file(*[(huge, 8**level)] * 8)
        endless = dag.file(*[(endless, 0)] * 8)
        deep = dag.directory((b"a", dag.directory((b"b", deep))))
    lying = dag.file((dag.put(RAW, b"long"), 1))
    twice = dag.directory((b"a", leaf), (b"a", empty))
    cases = {"bytes": huge, "500 blocks": endless, "levels deep": deep, "declared": lying, "two entries": twice}
    for text, root in cases.items():
        with pytest.raises((LocalError, ValueError), match=text):
            dag.write(root, tmp_path / text, max_blocks=500)


@settings(max_examples=150, derandomize=True, deadline=None)
@given(st.data())
def test_a_damaged_block_raises_nothing_but_value_error(data):
    dag = Dag()
    root = dag.file((dag.put(RAW, b"x"), 1))
    block = bytearray(dag[root])
    assert parse_block(root, bytes(block)).link_sizes == (1,)
    start = data.draw(st.integers(0, len(block) - 1))
    end = data.draw(st.just(start + 1) | st.integers(start, len(block)))
    block[start:end] = data.draw(st.binary(max_size=4))  # changes, inserts or removes bytes
    try:
        node = parse_block(root, bytes(block))
    except ValueError as error:
        assert re.search("block|CID|number in it", str(error)), "the message is not one of the parser's own"
        return
    assert not node.is_file or len(node.links) == len(node.link_sizes)


def test_both_cid_versions_name_the_same_block():
    old = parse_uri("ipfs://QmbWqxBEKC3P8tqsKc98xmWNzrzDtRLMiMPL8wBuTGsMnR/a%20b/c.csv")
    assert str(old.cid) == "bafybeigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi"
    assert (old.path, old.name) == (("a b", "c.csv"), "c.csv")
    for text in ("", "sums.csv", "Qm0", str(old.cid)[:-3], f"{old.cid}?format=car"):
        with pytest.raises(LocalError, match="fix: write ipfs://CID"):
            parse_uri(f"ipfs://{text}")


@pytest.mark.parametrize(("failures", "slept"), [(0, []), (2, [1, 2]), (4, [1, 2, 4])])
def test_a_busy_gateway_is_asked_three_more_times(failures, slept):
    statuses = [503] * failures + [200]
    sleeps = []

    class Gateway(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response_only(statuses.pop(0))
            self.end_headers()
            self.wfile.write(b"block")

    with HTTPServer(("127.0.0.1", 0), Gateway) as listener:
        threading.Thread(target=listener.serve_forever, args=(0.01,), daemon=True).start()
        server = IpfsServer(f"http://127.0.0.1:{listener.server_port}", is_gateway=True, sleep=sleeps.append)
        with server.connect() as http:
            try:
                answer = server.block(http, Cid.from_text(cid_of(b"block")))
            except TransientError:
                answer = None
        listener.shutdown()
    assert (answer, sleeps) == (b"block" if failures < 4 else None, slept)
