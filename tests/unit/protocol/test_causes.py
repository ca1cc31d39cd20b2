"""An error's cause stays readable when its message is shortened to fit a field."""

import re
from pathlib import Path

import cyxnode
from cyxnode.ledger.client.rpc import TransactionFault
from cyxnode.protocol.causes import cause_of, cause_of_exit, headline_of, shortened
from cyxnode.protocol.errors import DamagedRecord
from cyxnode.protocol.messages.trade import Reason
from cyxnode.protocol.units import NodeId, base58
from cyxnode.scheduler.data.source import FetchCause, NotFetched
from cyxnode.scheduler.worker.bidding.quoting import Unfit

CID = "bafybei" + "a" * 52
NODE = NodeId(bytes(range(100, 132)))


def test_ids_are_abbreviated_before_any_word_is_lost():
    text = f"{CID} from {base58(NODE)}: the relay refused the connection"
    assert shortened(text) == text
    assert shortened(text, 70) == f"bafybeia… from {base58(NODE)[:8]}…: the relay refused the connection"


def test_shortened_text_fits_its_limit_and_keeps_both_ends():
    for limit in range(30, 140):
        text = shortened(f"context: {'word ' * 20}(fix: this)", limit)
        assert len(text) <= limit and text.startswith("context: ") and text.endswith(" (fix: this)")


def test_a_failed_download_begins_with_its_cause():
    failure = NotFetched(CID, {NODE: (FetchCause.SLOW, "below 8 Mbit/s")})
    assert "is too slow (below 8 Mbit/s)" in Unfit(Reason.SLOW, str(failure)).hint[:60]


def test_no_source_file_cuts_the_end_off_a_cause():
    """This looks for slices and format precisions. The frozen receipt verifiers are exempt, as they never change."""
    error = r"\b(?:e|error|cause|reason|said|message)\b"
    cut = re.compile(rf"{error}[^#,=]*(?<=[)\"\w])\[: ?(?:[89]\d|\d{{3,}})\]|{{{error}(?:![rs])?:\.\d+}}")
    root = Path(cyxnode.__file__).parent
    files = [file for package in root.iterdir() for file in package.rglob("*.py") if "frozen" not in file.parts]
    lines = [(file, line) for file in files for line in file.read_text().splitlines() if "[:" in line or ":." in line]
    assert len(files) > 500 and not [f"{file.name}: {line.strip()}" for file, line in lines if cut.search(line)]


def test_errors_of_libraries_keep_their_cause():
    long = OSError(f"cannot open\n  {'/folder' * 100}: Permission denied")
    for text in (cause_of(long), str(DamagedRecord("the journal", long))):
        assert "cannot open /folder" in text and ": Permission denied" in text and len(text) <= 300
    announced = RuntimeError("\nError(s) in loading:\n\tsize mismatch for w\nframe #0: c10::Error")
    assert headline_of(announced) == "Error(s) in loading: size mismatch for w"
    assert headline_of(TimeoutError()) == cause_of(TimeoutError()) == "TimeoutError"


def test_exit_and_error_codes_are_explained():
    assert cause_of_exit(-9, b"") == "the process was killed by SIGKILL (out of memory?)"
    assert cause_of_exit(-11, b"loading\n") == "the process was killed by SIGSEGV; its last message: loading"
    assert cause_of_exit(1, b"Traceback\nValueError: no weights\n") == "ValueError: no weights"
    assert "too little SOL or CYX" in str(TransactionFault({"InstructionError": [0, {"Custom": 1}]}))
