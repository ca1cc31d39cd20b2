"""A tool, a call of it, and tasks that use them."""

from cyxnode.protocol.inference import Image, InferTask, Tool, ToolCall, Turn

TIDE = Tool("tide", "High tide.", '{"type":"object","properties":{"port":{"enum":["Brest"]}},"required":["port"]}')
CALL = ToolCall("tide", '{"port":"Brest"}')
CALL_TEXT = '<tool_call>\n{"name":"tide","arguments":{"port":"Brest"}}\n</tool_call>'
QUESTION = InferTask(prompts=("When?",), tools=(TIDE,))
AFTER_CALL = QUESTION.with_dialogue(
    [
        Turn("user", "When?"),
        Turn("assistant", "", reasoning="Hm.", calls=(ToolCall(CALL.name, CALL.arguments, "call12345"),)),
        Turn("tool", "At noon.", call_id="call12345", name="tide"),
    ]
)
PNG_SIGNATURE = b"\x89PNG\r\n\x1a\n"


def image_task(data: bytes = PNG_SIGNATURE) -> InferTask:
    return InferTask(prompts=("",), turns=(Turn("user", "Is this red?", images=(Image("image/png", data, 3),)),))
