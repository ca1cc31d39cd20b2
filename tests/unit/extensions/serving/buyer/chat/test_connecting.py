"""Buying a single response, as `cyxnode.chat` does."""

from cyxnode.extensions.serving.buyer.asking import find_model
from cyxnode.extensions.serving.buyer.chat.connecting import ChatConnector
from cyxnode.protocol.errors import ExecutionFailed
from cyxnode.protocol.inference import InferTask
from support.market.talkers_world import talkers
from support.serving.scripted_models import ScriptedModels


async def test_a_worker_whose_model_fails_is_replaced(autojump_clock):
    asked_nodes = []

    class BrokenOnFirstNode(ScriptedModels):
        def session(self, model, task):
            asked_nodes.append(self)
            if self is asked_nodes[0]:
                raise ExecutionFailed("the model process has crashed")
            return super().session(model, task)

    async with talkers(serve=lambda _: BrokenOnFirstNode([{"text": "Boats."}])) as world:
        connector = ChatConnector(world.service, await find_model(world.service, "sim"))
        *_, response = await connector.ask_once(0, InferTask(prompts=("Hi",), num_predict=9), lambda text: None)
    assert (response.text, len(asked_nodes)) == ("Boats.", 2)
