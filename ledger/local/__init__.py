"""The local chain's state: slots, blocks, history, faucet."""
