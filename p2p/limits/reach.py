"""Reachability and relays."""

# dialling
DIAL_TIMEOUT_S = 5.0
DIAL_STAGGER_S = 0.3  # between the beginnings of two attempts to reach one node at different addresses
DIAL_FAR_TIMEOUT_S = 1.5  # to a private network that we are not in: where it is routed at all, it is near
# reachability
DIAL_BACK_PORTS_MAX = 4
"""Ports that one request may ask to be called on, always at the address that its connection comes from."""
DIAL_BACK_MAX_BYTES = 256
DIAL_BACK_TIMEOUT_S = 3.0  # for one port: connecting, and the proof of who answers
DIAL_BACKS_MAX = 8  # calls under way at once, for all who asked
DIAL_BACKS = (2.0, 16)  # calls a second for all who ask, and how many at once
DIAL_BACKS_PER_HOST = (0.1, 8)
REACH_ANSWERS_MAX = 8  # peers whose last answers count
REACH_ANSWER_AGE_S = 1_200.0
REACH_ANSWERS_WANTED = 2  # peers that must have answered before anything is decided
REACH_DOUBTS_MAX = 2  # rounds that have to contradict a decision before it is turned round
REACH_ASKED_MAX = 3  # peers asked in one round
REACH_CHECK_S = 300.0
REACH_SOON_S = 15.0  # between rounds while nothing is decided, or a decision is doubted
REACH_REFUSED_S = 60.0  # before a peer is asked again that would not call
REACH_SETTLES_S = 3.0  # without a change, before an operator is told of the last one
REACH_PATIENCE_S = 6.0
"""How long a requester that the world can hardly dial waits for a relay before it tells where it is."""
NAMED_PEERS_MAX = 64  # peers dialled by an address that a person gave: they are asked first, and may relay
# port forwarding
UPNP_ANSWER_MS = 1_000  # for which a search listens
UPNP_START_S = 2.5  # for which a start waits for the router; a later answer is still used
UPNP_STOP_S = 1.0  # for removing the mappings
UPNP_CHECK_S = 30.0  # between two looks at the router's address and mappings
UPNP_SEARCH_S = 300.0  # between two searches while no router has ever answered
UPNP_DEVICES_MAX = 32  # descriptions that one search without miniupnpc reads
UPNP_LEASE_S = 1_200
UPNP_PORTS_TRIED = 8  # from a node's own port upwards: a neighbour may have the same one
# relaying
RELAY_MESSAGE_MAX_BYTES = 4 * 1024
RELAY_MESSAGE_TIMEOUT_S = 5.0  # for one message of a peer that wants something of a relay, or of a relay
RELAY_RESERVATIONS_MAX = 64
RELAY_RESERVATIONS_PER_HOST = 8  # of one IP address (an IPv6 /64); loopback counts as any
RELAY_RESERVATION_S = 1_800.0
RELAY_CIRCUITS_MAX = 64  # circuits of all peers that stand or are being made
RELAY_CIRCUITS_PER_TARGET = 16
RELAY_CIRCUITS_PER_SOURCE = 8
RELAY_CIRCUIT_S = 3_600.0  # after which a circuit gives its place up, unless it is in use
RELAY_IN_USE_BYTES = 1024 * 1024  # begin that time anew: more than an hour of keepalives
RELAY_BYTES_PER_S = 4 * 1024 * 1024  # of all circuits together, on average over a second
RELAY_CHUNK_BYTES = 16 * 1024
RELAY_STALL_S = 60.0  # a circuit whose reader takes nothing for so long is cut
RELAY_LINGER_S = 5.0  # how long one side of a circuit may go on after the other has ended
RELAY_STREAMS = (1.0, 16)  # requests a second that one peer may put to a relay, and how many at once
RELAY_PENDING_MAX = 64  # requests of all peers that are not answered yet
RELAYS_WANTED = 2  # relays that an unreachable node holds a reservation at
RELAYS_TRIED_MAX = 8
RELAY_RENEW_SHARE = 0.5  # part of a reservation's time after which it is renewed
RELAY_RETRY_S = 10.0
CIRCUITS_INBOUND_MAX = 32  # connections that relays may bring to a node at once
UPGRADE_TIMEOUT_S = 20.0  # for the whole attempt to make a relayed connection direct
UPGRADE_DIAL_S = 3.0
UPGRADE_CROSS_S = 0.3  # between two calls that may cross the peer's
UPGRADE_TRIES_MAX = 3
UPGRADE_RETRY_FIRST_S = 5.0  # after the first attempt: the caller may not have known yet where it is
UPGRADE_RETRY_S = 30.0
UPGRADES_MAX = 8
UPGRADE_ADDRESSES_MAX = 4
UPGRADE_MAX_BYTES = 2 * 1024
UPGRADE_LINGER_S = 60.0  # how long a relayed connection whose streams are not done stays beside the direct one
