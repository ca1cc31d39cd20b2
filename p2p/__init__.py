"""The libp2p implementation of the Transport and Blobs ports, peer ids and addresses."""

from .patches.secio import skip_secio_without_fastecdsa

skip_secio_without_fastecdsa()
