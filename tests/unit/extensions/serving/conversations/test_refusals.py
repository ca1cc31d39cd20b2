"""A refused prompt reaches its buyer with its details, from the engine's sandbox and over the wire."""

import pytest

from cyxnode.executor.sandbox.wire import REPORTS, decode_frame, encode_frame, from_failure, to_failure
from cyxnode.extensions.serving.conversations.refusals import decode_refusal, encode_refusal
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.errors import LocalError, PromptError
from cyxnode.protocol.messages.conversation import PromptRefusal


def at_the_buyer(error):
    at_the_node = from_failure(decode_frame(encode_frame(to_failure(error))[4:], REPORTS))
    reason, refusal = encode_refusal(at_the_node)
    return decode_refusal(reason, codec.decode(codec.encode(refusal), PromptRefusal, max_bytes=4_096))


def test_an_overflow_keeps_its_fields_in_any_wording():
    sent = PromptError("reworded", field="task.prompts[3]", fix="cut (half)", is_too_long=True, token_counts=(99, 64))
    error = at_the_buyer(sent)
    assert (str(error), error.index) == ("prompt: reworded (fix: cut (half))", 3)
    error = error.for_field("input[7]")
    assert (error.is_too_long, error.token_counts, error.message) == (True, (99, 64), "reworded")


def test_words_about_the_context_do_not_make_an_overflow():
    error = at_the_buyer(LocalError("has 9 tokens, and the context of the model is 5", field="task.begun"))
    assert (error.is_too_long, error.token_counts, error.index) == (False, None, None)
    assert error.message.startswith("task.begun: ") and error.fix


@pytest.mark.parametrize("counts", [(-1, 5), (2**63, 5)])
def test_a_sandbox_cannot_make_its_node_sign_invalid_counts(counts):
    with pytest.raises(Exception, match="invalid message"):
        at_the_buyer(PromptError("long", is_too_long=True, token_counts=counts))
