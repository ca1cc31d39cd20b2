"""Runs one job of the converter in its real sandbox."""

from cyxnode.extensions.serving.gguf.conversion import start_converter


async def converter_output(folder, job, inputs, max_bytes):
    async with start_converter("auto", folder) as conversion:
        return b"".join([piece async for piece in conversion.output(job, inputs, max_bytes)])
