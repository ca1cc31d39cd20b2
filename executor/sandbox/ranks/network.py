"""Gives the ranks a private network.

The gloo and NCCL backends listen on unauthenticated TCP ports, so they run only in a network namespace with nothing but
a loopback device.

The ranks run in one sandbox, and communicate over its private loopback network. A node needs bubblewrap for that, or
user namespaces for CPU slots, and does not bid without them.
"""

from __future__ import annotations

import fcntl
import os
import socket
import struct

from ....protocol.errors import ExecutionFailed
from ..namespaces import enter_network_namespace

ADDRESS = "127.0.0.1"
PORT = 29500
ENVIRONMENT = {
    "GLOO_SOCKET_IFNAME": "lo",
    "NCCL_SOCKET_IFNAME": "lo",
    "NCCL_IB_DISABLE": "1",
    "NCCL_RAS_ENABLE": "0",  # RAS would open another listening port
    "TORCH_NCCL_ENABLE_MONITORING": "0",  # the monitor would mistake a paused process for a hung one
    "TORCH_NCCL_DUMP_ON_TIMEOUT": "0",
    "TORCH_CPP_LOG_LEVEL": "ERROR",  # the last line of standard error is reported as the cause of a failure
}
_SET_INTERFACE_FLAGS = 0x8914
_UP = 1


def isolate_network(*, in_bubblewrap: bool) -> None:
    """Enter a private network namespace, unless bubblewrap has already made one.

    Call this before starting any thread. Raises ExecutionFailed if the namespace cannot be created.
    """
    os.environ.update(ENVIRONMENT)
    if not in_bubblewrap:
        try:
            enter_network_namespace(_start_loopback)
        except OSError as error:
            raise ExecutionFailed(f"ranks need a network namespace of their own, and get none: {error}") from None


def _start_loopback() -> None:
    with socket.socket() as handle:
        fcntl.ioctl(handle, _SET_INTERFACE_FLAGS, struct.pack("16sH22x", b"lo", _UP))
