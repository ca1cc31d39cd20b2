"""The pseudo-terminal of a script, on which programs flush lines and draw bars, and at which nobody types.

It is the script's standard output and error, and its /dev/tty. Standard input is /dev/null instead, because a program
that finds a terminal there asks questions where it would otherwise take a default, and then fails at the end of input.

It is not the script's controlling terminal: the sandbox binds its device file at /dev/tty. So the kernel refuses
TIOCSTI, and never stops a background process, such as the child of `timeout`, for using it.
"""

from __future__ import annotations

import os
import termios
import tty
from contextlib import ExitStack, suppress

from .inside import TERMINAL_SIZE

_CTRL_D = b"\x04"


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

    def end_waiting_read(self) -> None:
        """Restore the mode and press Ctrl-D if a program has changed the mode, as one does to wait for a key."""
        with suppress(OSError, termios.error):
            if termios.tcgetattr(self.script_end) != self._mode:
                termios.tcsetattr(self.script_end, termios.TCSANOW, self._mode)
                termios.tcflush(self.script_end, termios.TCIFLUSH)
                os.write(self.node_end, _CTRL_D)
