"""The libp2p implementation of the Transport and Blobs ports, peer ids and addresses."""

from .patches.unused_modules import replace_unusable_modules

replace_unusable_modules()
