"""Each backend ends a response with the token that completes a stop sequence, and verifiers accept exactly that."""

from dataclasses import replace

import pytest
from msgspec import structs

from cyxnode.extensions.serving.backends.llama import LlamaInference
from cyxnode.extensions.serving.backends.openai_api import ServerChoice
from cyxnode.extensions.serving.backends.server_response import ServerResponse
from cyxnode.extensions.serving.text.claimed_text import ResponseText
from cyxnode.protocol.evidence.replies import Reply, claimed_response
from support.models.inference_models import Heard, ask, trained_model
from support.models.small_model import small_model
from support.serving.inprocess_inference import InProcessInference


@pytest.fixture(scope="module", params=["torch", pytest.param("llama.cpp", marks=pytest.mark.slow)])
def backend_and_model(request):
    return (InProcessInference(), trained_model()) if request.param == "torch" else (LlamaInference(), small_model(256))


async def respond(session):
    heard = Heard()
    (response,) = await session.generate(heard)
    return response, heard.events


@pytest.mark.parametrize("plain", [False, True])
async def test_a_response_ends_at_its_stop_sequence_and_is_verified(backend_and_model, plain):
    backend, model = backend_and_model
    task = ask("Once upon a time", num_predict=20, plain=plain, logprobs=0)
    async with backend.inference_session(model, task) as session:
        whole, events = await respond(session)
    spelt = [position[0][0] for event in events for position in event.logprobs]
    start = len(b"".join(spelt[:5]).decode()) - 1
    sequence = whole.text[start : start + 4]  # It crosses a token boundary.
    start = whole.text.index(sequence)
    count = next(count for count in range(21) if sequence.encode() in b"".join(spelt[:count]))

    async with backend.inference_session(model, structs.replace(task, stop=("never said", sequence))) as session:
        cut, events = await respond(session)
        assert (cut.text, cut.tokens, cut.stop_reason) == (whole.text[:start], whole.tokens[:count], "stop_sequence")
        assert "".join(event.text for event in events) == cut.text
        assert tuple(token for event in events for token in event.tokens) == cut.tokens
        assert (events[-1].last, events[-1].stop_sequence) == (True, sequence) and count < len(whole.tokens)
        tokens = b"".join(token.to_bytes(4, "little") for token in cut.tokens)
        reply = Reply(text=cut.text, tokens=tokens, prompt_tokens=cut.prompt_tokens, stop_reason=cut.stop_reason)
        for honest in cut, claimed_response(reply, 0), cut:
            assert (check := await session.check(honest)).ok, check.reason
        for length in count - 1, count + 1:
            forged = replace(cut, tokens=whole.tokens[:length], generated_tokens=length, trace=b"")
            assert not (await session.check(forged)).ok
        assert not (await session.check(whole)).ok


def test_a_sequence_of_several_bytes_is_found_at_its_last_byte():
    class Bytes:
        context = 100
        ends = staticmethod(lambda token: False)
        spell = staticmethod(lambda token: bytes([token]))

    response = ResponseText(Bytes(), ask("a", stop=("é。",)), 1)
    pieces = [(response.add(token), response.stop_reason) for token in "aéé。".encode()]
    assert "".join(text for text, _ in pieces) == "aé"
    assert [reason for _, reason in pieces] == [None] * 7 + ["stop_sequence"]


async def test_a_servers_response_is_complete_at_its_stop_sequence():
    heard = Heard()
    response = ServerResponse(ask("a", stop=("END",)), 0, heard, "a server", text_tools=False)
    for text in "The E", "ast E", "N", "D of":
        assert not response.is_complete
        await response.add(ServerChoice(text=text))
    assert response.is_complete
    done = await response.finish(0, is_cut_off=False)
    assert (done.text, done.generated_tokens, done.stop_reason) == ("The East ", 4, "stop_sequence")
    assert [event.text for event in heard.events] == ["The ", "East ", ""] and heard.events[-1].stop_sequence == "END"
