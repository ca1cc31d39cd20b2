"""Compiles llguidance grammars.

As a program, it reads a grammar from standard input and prints the compiler's error, if any. It imports nothing of
cyxnode, so that it starts quickly.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Sequence

from llguidance import LLMatcher, LLParserLimits, LLTokenizer, TokenizerWrapper

SMALL_VOCABULARY = 1_024  # up to this size, precomputed masks for strings cost more than they save
CPU_MAX_S = 3
MEMORY_MAX_BYTES = 2**30
STACK_BYTES = 2**20  # less than any thread of an engine has, so a grammar that compiles here cannot overflow there


class _Vocabulary:
    """A vocabulary in the form that `TokenizerWrapper` reads: a model's tokens, the 256 bytes, and an end token."""

    bos_token_id = None

    def __init__(self, tokens: Sequence[bytes]) -> None:
        self._first_byte_id = len(tokens)
        self.tokens = [*tokens, *(bytes([byte]) for byte in range(256)), b"<end>"]
        self.eos_token_id = len(self.tokens) - 1
        self.special_token_ids = [self.eos_token_id]
        self._token_ids = {text: token for token, text in enumerate(tokens) if len(text) == 1}

    def __call__(self, text: bytes) -> list[int]:
        return [self._token_ids.get(bytes([byte]), self._first_byte_id + byte) for byte in text]


def build_tokenizer(tokens: Sequence[bytes]) -> LLTokenizer:
    """Return a tokenizer whose first ids are those of `tokens`, and which can encode any text byte by byte."""
    return LLTokenizer(TokenizerWrapper(_Vocabulary(tokens)), slices=None if len(tokens) > SMALL_VOCABULARY else [])


def compile_grammar(grammar: str, tokenizer: LLTokenizer) -> LLMatcher:
    """Return a matcher at the start of a document. It is in its error state if the grammar allows none."""
    # Forcing would allow only the byte-by-byte encoding of fixed text, such as a property's name.
    grammar = grammar.replace("%llguidance {}", '%llguidance {"no_forcing": true}', 1)
    matcher = LLMatcher(tokenizer, grammar, log_level=0, limits=LLParserLimits(verbose_errors=False))
    matcher.compute_bitmask()
    return matcher


def main() -> None:
    if sys.platform == "linux":
        import resource

        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        resource.setrlimit(resource.RLIMIT_CPU, (CPU_MAX_S, CPU_MAX_S))
        resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_MAX_BYTES, MEMORY_MAX_BYTES))
    grammar = sys.stdin.buffer.read().decode()
    errors = list[str]()
    threading.stack_size(STACK_BYTES)
    thread = threading.Thread(target=lambda: errors.append(compile_grammar(grammar, build_tokenizer(())).get_error()))
    thread.start()
    thread.join()
    sys.stdout.buffer.write(errors[0].encode())


if __name__ == "__main__":
    main()
