"""Answers the studio's evaluations with a function, in place of the network."""

import trio

from cyxnode.extensions.serving.buyer.evaluation.buying import Response, Responses
from cyxnode.gateway.app import GatewayContext


def answer_evaluations(monkeypatch, answer):
    """Let `answer(model, task)` return each text. Four responses take a second, and each costs 2 micro-CYX."""

    async def evaluate(context, key, requests, what, observer):
        count = sum(len(tasks) for _, tasks in requests)
        responses = []
        for model, tasks in requests:
            responses.append([])
            for task in tasks:
                await trio.sleep(0.25)
                responses[-1].append(Response(answer(model, task)))
                observer.on_progress(sum(map(len, responses)) / count)
        return Responses(responses, 2 * count, [])

    monkeypatch.setattr(GatewayContext, "evaluate", evaluate)
