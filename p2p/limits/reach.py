"""Limits on dialling, reachability checks, port forwarding, relays and hole punching."""

# dialling
DIAL_TIMEOUT_S = 5.0
DIAL_STAGGER_S = 0.3  # delay between starting dials to different addresses of one node
DIAL_FAR_TIMEOUT_S = 1.5  # timeout for another private network, which is either nearby or not routed at all
# reachability
DIAL_BACK_PORTS_MAX = 4  # ports per request; the IP address is always that of the requester's connection
DIAL_BACK_MAX_BYTES = 256
DIAL_BACK_TIMEOUT_S = 3.0  # time allowed per port to connect and authenticate
DIAL_BACKS_MAX = 8  # concurrent dial-backs for all peers
DIAL_BACKS = (2.0, 16)  # dial-backs per second for all peers, and burst size
DIAL_BACKS_PER_HOST = (0.1, 8)
REACH_ANSWERS_MAX = 8  # peers whose last answers count
REACH_ANSWER_AGE_S = 1_200.0
REACH_ANSWERS_WANTED = 2  # peers that must answer before there is a verdict
REACH_DOUBTS_MAX = 2  # contradicting rounds needed to reverse a verdict
REACH_ASKED_MAX = 3  # peers asked in one round
REACH_CHECK_S = 300.0
REACH_SOON_S = 15.0  # interval between rounds while the verdict is missing or contradicted
REACH_REFUSED_S = 60.0  # retry interval for a peer that refused a dial-back
REACH_SETTLES_S = 3.0  # how long the status must be stable before it is reported to the operator
RELAY_WAIT_S = 6.0  # how long a probably unreachable buyer waits for a relay before advertising its addresses
NAMED_PEERS_MAX = 64  # peers with a configured address, which are asked first and may act as relays
# port forwarding
UPNP_ANSWER_MS = 1_000  # how long a search waits for responses
UPNP_START_S = 2.5  # how long startup waits for the router; a later response is still used
UPNP_STOP_S = 1.0  # timeout for removing the mappings
UPNP_CHECK_S = 30.0  # interval between checks of the router's address and mappings
UPNP_RETRY_S = 5.0  # first pause after a failed search on a new link; it doubles with each failure
UPNP_SEARCH_S = 300.0  # longest interval between searches until a router has answered
UPNP_DEVICES_MAX = 32  # descriptions that one search without miniupnpc reads
UPNP_LEASE_S = 1_200
UPNP_PORTS_TRIED = 8  # external ports tried from the node's own port upwards, since another host may have it
# relaying
RELAY_MESSAGE_MAX_BYTES = 4 * 1024
RELAY_MESSAGE_TIMEOUT_S = 5.0  # timeout for one control message to or from a relay
RELAY_RESERVATIONS_MAX = 64
RELAY_RESERVATIONS_PER_HOST = 8  # per IP address or IPv6 /64, including loopback
RELAY_RESERVATION_S = 1_800.0
RELAY_CIRCUITS_MAX = 64  # established and pending circuits of all peers
RELAY_CIRCUITS_PER_TARGET = 16
RELAY_CIRCUITS_PER_SOURCE = 8
RELAY_CIRCUIT_S = 3_600.0  # lifetime of a circuit that is not in use
RELAY_IN_USE_BYTES = 1024 * 1024  # traffic that renews a circuit's lifetime; more than an hour of keepalives
RELAY_BYTES_PER_S = 4 * 1024 * 1024  # total bandwidth of all circuits, averaged over a second
RELAY_CHUNK_BYTES = 16 * 1024
RELAY_STALL_S = 60.0  # a circuit is closed if its receiver reads nothing for this long
RELAY_LINGER_S = 5.0  # how long one side of a circuit may go on after the other has ended
RELAY_STREAMS = (1.0, 16)  # requests per second and peer, and burst size
RELAY_PENDING_MAX = 64  # requests of all peers that are not answered yet
RELAYS_WANTED = 2  # relays that an unreachable node holds a reservation at
RELAYS_TRIED_MAX = 8
RELAY_RENEW_SHARE = 0.5  # part of a reservation's time after which it is renewed
RELAY_RETRY_S = 10.0
CIRCUITS_INBOUND_MAX = 32  # connections that relays may bring to a node at once
UPGRADE_TIMEOUT_S = 20.0  # timeout for one attempt to replace a relayed connection with a direct one
UPGRADE_DIAL_S = 3.0
UPGRADE_CROSS_S = 0.3  # interval between hole-punching dials
UPGRADE_TRIES_MAX = 3
UPGRADE_RETRY_FIRST_S = 5.0  # the first retry is early, since the caller may not have known its own address yet
UPGRADE_RETRY_S = 30.0
UPGRADES_MAX = 8
UPGRADE_ADDRESSES_MAX = 4
UPGRADE_MAX_BYTES = 2 * 1024
UPGRADE_LINGER_S = 60.0  # how long a relayed connection with open streams is kept after an upgrade
