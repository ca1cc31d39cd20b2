"""A stream that fails half-way still follows its API's order of events."""

from trio.testing import wait_all_tasks_blocked

from cyxnode.gateway.dialects import anthropic
from cyxnode.protocol.errors import TransientError
from support.serving.scripted_worker import Worker, ask


class FailingWorker(Worker):
    async def answer(self, request, stream):
        stream.take(self.text)
        await wait_all_tasks_blocked()
        raise TransientError("the worker is gone")


async def test_a_failure_after_the_first_text_does_not_repeat_the_opening_event():
    body = {"model": "sim", "max_tokens": 9, "stream": True, "messages": [{"role": "user", "content": "Rain?"}]}
    events = await ask(anthropic.message, FailingWorker("Yes"), body)
    assert events.count(b"event: message_start") == 1
    assert events.index(b"Yes") < events.index(b"event: error")
