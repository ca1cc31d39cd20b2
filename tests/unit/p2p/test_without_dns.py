"""A machine whose link is still down may have no name server."""

import subprocess
import sys

import pytest

PROGRAM = """
import dns.resolver

def refuse(*arguments, **keywords):
    raise dns.resolver.NoResolverConfiguration

dns.resolver.BaseResolver.read_resolv_conf = refuse
from cyxnode.p2p.transport import Libp2pTransport
from cyxnode.protocol.envelope.identity import KeyPair

Libp2pTransport(KeyPair.generate())
"""


@pytest.mark.slow
def test_a_transport_needs_no_dns_configuration():
    process = subprocess.run([sys.executable, "-P", "-c", PROGRAM], capture_output=True, text=True, check=False)
    assert process.returncode == 0, process.stderr
