"""The pseudo-terminal of a script, on which programs flush lines and draw bars, and at which nobody types.

It is the script's standard output and error, and its /dev/tty. Standard input is /dev/null instead, because a program
that finds a terminal there asks questions where it would otherwise take a default, and then fails at the end of input.

It is not the script's controlling terminal: the sandbox binds its device file at /dev/tty. So the kernel refuses
TIOCSTI, and never stops a background process, such as the child of `timeout`, for using it.
"""

from __future__ import annotations

import os
import termios
import time
import tty
from contextlib import ExitStack, suppress

import trio

from .inside import TERMINAL_SIZE

_CTRL_D = b"\x04"
_READ_BYTES = 4_000  # Linux returns at most 4,095 at a time.
_PAUSE_S = 0.0005  # A terminal holds 20 kB, which a Python script takes longer than this to print.
_BURST_S = 0.02
_BURST_MAX_BYTES = 1024**2


class Terminal:
    """Both ends of a pseudo-terminal whose reads return end-of-file. `resources` closes them."""

    def __init__(self, resources: ExitStack) -> None:
        self.node_end, self.script_end = os.openpty()
        resources.callback(os.close, self.node_end)
        resources.callback(os.close, self.script_end)
        os.set_blocking(self.node_end, False)
        termios.tcsetwinsize(self.script_end, TERMINAL_SIZE)
        tty.setraw(self.script_end)  # The log gets the bytes as they were written.
        mode = termios.tcgetattr(self.script_end)
        mode[tty.CC][termios.VMIN] = 0  # A read does not wait.
        termios.tcsetattr(self.script_end, termios.TCSANOW, mode)
        self._mode = termios.tcgetattr(self.script_end)
        self.path = os.ttyname(self.script_end)

    async def read(self) -> bytes:
        """Wait for output, and return it. A thread reads it, so that a busy event loop does not hold the script up."""
        await trio.lowlevel.wait_readable(self.node_end)
        return await trio.to_thread.run_sync(self.read_burst)

    def read_burst(self) -> bytes:
        """Return the output until the script pauses, or that of a moment. It is empty only if none is waiting.

        A reader that waited on the terminal would be woken for each line, which costs more than printing it.
        """
        output = bytearray()
        deadline_s = time.monotonic() + _BURST_S
        with suppress(BlockingIOError):
            while piece := os.read(self.node_end, _READ_BYTES):
                output += piece
                if len(output) >= _BURST_MAX_BYTES or time.monotonic() >= deadline_s:
                    break
                if len(piece) < _READ_BYTES:
                    time.sleep(_PAUSE_S)
        return bytes(output)

    def end_waiting_read(self) -> None:
        """Restore the mode and press Ctrl-D if a program has changed the mode, as one does to wait for a key."""
        with suppress(OSError, termios.error):
            if termios.tcgetattr(self.script_end) != self._mode:
                termios.tcsetattr(self.script_end, termios.TCSANOW, self._mode)
                termios.tcflush(self.script_end, termios.TCIFLUSH)
                os.write(self.node_end, _CTRL_D)
