"""NVRTC's output for the usual GPUs of the tests, which would otherwise take each new process some seconds.

`make mock-cuda` calls `main`. For another GPU, or after a change of the kernels, each process compiles as usual.
"""

from __future__ import annotations

from hashlib import sha256
from pathlib import Path

from . import CARDS, HERE

USUAL_CARDS = ("3060", "t4")


def _image_path(nvrtc, source: bytes, architecture: int) -> Path:
    return HERE / f"sm_{architecture}-{sha256(Path(nvrtc.__file__).read_bytes() + source).hexdigest()}.cubin"


def reuse_images(nvrtc) -> None:
    compile_source = nvrtc.Nvrtc.compile

    def read_or_compile(compiler, source, architecture):
        path = _image_path(nvrtc, source, architecture)
        return path.read_bytes() if path.exists() else compile_source(compiler, source, architecture)

    nvrtc.Nvrtc.compile = read_or_compile


def main() -> None:
    from cyxnode.executor.kernels import nvrtc

    source = Path(nvrtc.__file__).with_name("kernels.cu").read_bytes()
    for card in USUAL_CARDS:
        _, major, minor, *_ = CARDS[card]
        architecture = 10 * major + minor
        path = _image_path(nvrtc, source, architecture)
        path.with_suffix(".new").write_bytes(nvrtc.Nvrtc(13).compile(source, architecture))
        path.with_suffix(".new").replace(path)
