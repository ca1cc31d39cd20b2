"""Objects that one process writes into a folder for another."""

from enum import StrEnum

from cyxnode.common.message_files import read_message, write_message
from cyxnode.scheduler.buyer.capacity import NoNodeFits


def test_a_message_keeps_errors_and_maps_a_large_buffer_once(tmp_path):
    weights = bytes(range(256)) * 5_000
    refusal = NoNodeFits("is too large", field="memory_mb", fix="quantize it")
    refusal.offered = 7
    write_message([weights, weights, memoryview(b"small"), refusal], tmp_path)
    first, second, small, error = read_message(tmp_path)
    assert isinstance(first, memoryview)
    assert first is second
    assert (first, small) == (weights, b"small")
    assert (str(error), vars(error)) == (str(refusal), vars(refusal))


def test_a_text_of_a_job_files_own_class_arrives_as_plain_text(tmp_path):
    class Region(StrEnum):
        EUROPE = "eu"

    write_message({"region": Region.EUROPE}, tmp_path)
    assert read_message(tmp_path) == {"region": "eu"}
