"""A handler that fails is logged by its name."""

from functools import partial

from structlog.testing import capture_logs

from cyxnode.protocol.errors import RemoteError
from cyxnode.scheduler.wire.supervision import contained


def test_a_refused_message_does_not_write_the_arguments_of_a_partial_to_the_log():
    def on_message(node_state, message):
        raise RemoteError("invalid")

    with capture_logs() as records:
        contained(partial(on_message, "all that the node knows"), "a message")
    assert [record["handler"] for record in records] == ["on_message"]
