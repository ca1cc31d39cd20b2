"""Several gateways of one identity each have their own printed key."""

import os

from cyxnode.gateway.auth.keys import Keys
from cyxnode.gateway.cli.gateway.session_keys import create_session_key


def test_a_new_gateway_revokes_only_the_keys_of_killed_ones(tmp_path):
    keys = Keys(tmp_path)
    names = ("session", "session.pid999999999", f"session.pid{os.getpid()}", "session")
    secrets = [create_session_key(keys, name) for name in names]
    assert [keys.authenticate(secret) is not None for secret in secrets] == [False, False, True, True]
