"""The uplink by which a node bids."""

import pytest

from cyxnode.cli.node.config import NodeConfig
from cyxnode.node.uplink import LOOPBACK_BYTES_PER_S, uplink_bytes_per_s
from cyxnode.protocol.errors import LocalError
from support.harness.option_parsing import parse_arguments

HERE = "/ip4/127.0.0.1/tcp/4001/p2p/x"
THERE = "/dns4/seed.example/tcp/4001/p2p/x"


def test_the_operator_decides_and_only_a_network_on_one_machine_is_assumed_to_be_fast():
    assert uplink_bytes_per_s(10, "127.0.0.1", [HERE]) == 1_250_000
    assert uplink_bytes_per_s(None, "127.0.0.1", [HERE]) == LOOPBACK_BYTES_PER_S
    for host, seeds in ("0.0.0.0", [HERE]), ("127.0.0.1", [HERE, THERE]), ("127.0.0.1", []), ("::1", ["nonsense"]):
        assert uplink_bytes_per_s(None, host, seeds) == 0


@pytest.mark.parametrize("text", ["0", "-5", "nan", "inf", "1e9"])
def test_an_impossible_uplink_is_refused_with_its_unit(text):
    assert parse_arguments(NodeConfig, ["--uplink", "40"]).uplink == 40
    with pytest.raises(LocalError, match=r"uplink: .*Mbit/s"):
        parse_arguments(NodeConfig, ["--uplink", text])
