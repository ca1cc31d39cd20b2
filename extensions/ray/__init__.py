"""Slots on the machines of a Ray cluster.

    node (trio) <-> driver process (Ray) <-> one actor per machine (Ray) <-> agent process (trio) <-> sandboxed workers

Driver and actor only reserve resources and carry byte streams, so Ray's threads and signal handlers never enter a
process that runs trio. The agent opens the same slots as a node on that machine would. It sees orders, data and states,
but never the node's key.
"""
