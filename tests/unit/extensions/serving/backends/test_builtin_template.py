"""Up to release 0.4.0, a chat template only had to resemble one of llama.cpp's built-in formats."""

import pytest

from cyxnode.protocol.errors import ExecutionFailed
from cyxnode.protocol.inference import InferTask
from support.models.byte_gguf import byte_model, respond, serving

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("template", ["chatml", "{% include 'header' %}<|im_start|>{{ messages"])
async def test_a_template_that_is_no_valid_jinja_is_read_as_the_format_that_it_resembles(tmp_path, template):
    prompt = "<|im_start|>user\nHi<|im_end|>\n<|im_start|>assistant\n"
    async with serving(byte_model(tmp_path, template)) as model:
        response = await respond(model, InferTask(prompts=("Hi",), num_predict=4))
        expected = await respond(model, InferTask(prompts=(prompt,), plain=True, num_predict=4))
        assert model.verifiable
    assert (response.prompt_tokens, response.trace) == (expected.prompt_tokens, expected.trace)
    assert response.text == expected.text


async def test_a_template_that_resembles_none_is_refused(tmp_path):
    with pytest.raises(ExecutionFailed, match="template"):
        async with serving(byte_model(tmp_path, "{{ messages")):
            pass
