"""One libp2p identity for several processes: the first runs the host, the others use it through a Unix socket."""
