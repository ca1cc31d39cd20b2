"""Two threads may decode a class for the first time at once. The failure is a crash, so each case has a process."""

import pickle
import subprocess
import sys

import msgspec
import pytest

from cyxnode.common import msgspec_threads
from support.harness.patience import HANG_S

# The annotation of `Inner.number` is evaluated while `Outer` is half compiled. It starts the second thread, and returns
# once that thread has either decoded or reached the lock, which it finds held.
RACE = """
import sys, threading
{imports}
from cyxnode.common import msgspec_threads

class ReportingLock:
    def __enter__(self):
        if not lock.acquire(blocking=False):
            may_continue.set()
            lock.acquire()

    def __exit__(self, *_):
        lock.release()

lock = msgspec_threads._lock
msgspec_threads._lock = ReportingLock()
FIELDS = dict(inner=dict(number=1))
JSON = msgspec.json.encode(FIELDS)
PACKED = msgspec.msgpack.encode(FIELDS)
DECODINGS = [
    lambda: msgspec.json.decode(JSON, type=Outer),
    lambda: msgspec.msgpack.decode(PACKED, type=Outer | None),
    lambda: msgspec.convert(FIELDS, Outer),
    lambda: msgspec.convert(obj=FIELDS, type=Outer),
    lambda: msgspec.json.Decoder(Outer).decode(JSON),
    lambda: msgspec.msgpack.Decoder(type=Outer).decode(PACKED),
]

def decode_in_thread():
    try:
        results.append(second())
    finally:
        may_continue.set()

def switch_threads():
    if thread.ident is None:
        thread.start()
        may_continue.wait()
    return int

for first in DECODINGS:
    for second in DECODINGS:
        class Inner(msgspec.Struct):
            number: "switch_threads()"

        class Outer(msgspec.Struct):
            inner: Inner

        results = []
        may_continue = threading.Event()
        thread = threading.Thread(target=decode_in_thread)
        results.append(first())
        thread.join()
        assert results == 2 * [Outer(Inner(1))], results
"""


@pytest.mark.parametrize(
    "imports",
    ["import msgspec, cyxnode.common", "import cyxnode.common; assert 'msgspec' not in sys.modules; import msgspec"],
    ids=["msgspec first", "cyxnode first"],
)
def test_a_second_thread_waits_until_a_class_is_compiled(imports):
    command = [sys.executable, "-P", "-X", "faulthandler", "-c", RACE.format(imports=imports)]
    process = subprocess.run(command, capture_output=True, text=True, timeout=HANG_S)
    assert process.returncode == 0, process.stderr


@pytest.mark.parametrize("codec", [msgspec.json, msgspec.msgpack])
def test_other_users_of_msgspec_see_no_difference(codec, monkeypatch):
    monkeypatch.setattr(msgspec_threads, "COMPILED_TYPES_MAX", 1)
    assert isinstance(codec.Decoder(int), codec.Decoder) and not isinstance(codec.Encoder(), codec.Decoder)
    assert codec.Decoder.decode(codec.Decoder(int), codec.encode(1)) == 1
    assert pickle.loads(pickle.dumps(codec.decode))(codec.encode([1])) == [1]
    assert codec.decode(codec.encode(["1"]), type=list[int], strict=False) == [1]
    with pytest.raises(msgspec.ValidationError):
        codec.decode(codec.encode(["1"]), type=list[int])
