"""Limits on the member list and on its exchange between peers."""

from .shared import MAX_ITEMS

HOMES_MAX = 256
REMOVED_HOMES_MAX = 128  # the most recently removed homes, for whose keys no other home can vouch
KEYS_PER_HOME_MAX = 64
HOME_NAME_MAX_CHARS = 64
assert 2 * (HOMES_MAX + REMOVED_HOMES_MAX) + 3 <= MAX_ITEMS, "the codec would refuse a full list"
MEMBER_LIST_MAX_BYTES = 1000 * 1024
VOUCHED_PER_HOME_MAX = 256  # unlisted keys of one home that a node remembers; the oldest must greet again
GREETING_TIMEOUT_S = 10.0
UNLISTED_TIMEOUT_S = 15.0  # how long an unlisted peer stays connected, to enrol or to present a newer list
ROUND_S = 20.0  # how often a member asks the founder's node for a newer list
CONNECTED_ROUND_S = 300.0  # how often it does so while their connection lasts, since that node then sends each new list
ROUND_MIN_S = 0.25
STALE_AFTER_MS = 45_000
"""A member that has not asked the founder's node for this long was stopped or asleep. It asks before it serves."""
assert 1_000 * (ROUND_S + GREETING_TIMEOUT_S) < STALE_AFTER_MS, "a running member would pause between rounds"
FOUNDER_WAIT_S = 3.0  # how long such a member waits for the answer before it relies on its stored list
