"""The owner key that a gateway prints at startup and revokes at exit."""

from __future__ import annotations

import re

from ...auth.keys import Keys

SESSION_KEY_NAME = "session"


def create_session_key(key_store: Keys, name: str) -> str:
    """Create this session's API key, revoking any that a killed gateway left behind."""
    revoke_stale_keys(key_store, name)
    if any(key.name == name for key in key_store.all()):  # An added key has taken the name.
        key_store.remove(name)
    return key_store.add(name, sees_all=True)


def revoke_stale_keys(key_store: Keys, name: str = SESSION_KEY_NAME) -> None:
    """Revoke the owner key `name`, and those of further gateways whose process has ended.

    Only the holder of the identity's `ServerRecord` knows that no running gateway uses the default name.
    """
    import psutil

    for key in key_store.all():
        further_gateway = re.fullmatch(rf"{SESSION_KEY_NAME}\.pid(\d{{1,9}})", key.name)
        if key.sees_all and (key.name == name or (further_gateway and not psutil.pid_exists(int(further_gateway[1])))):
            key_store.remove(key.name)
