"""Makes a Python process that a test has started append its stacks to a file when it receives SIGUSR2.

`hang_processes.py` puts this folder on PYTHONPATH. Only modules that Python has built in or already loaded are
imported, so that tests of a command's imports see what a user would.
"""

import _signal
import faulthandler
import os

try:
    descriptor = os.open(os.environ["TEST_STACKS_FILE"], os.O_WRONLY | os.O_APPEND)
except (KeyError, OSError):
    pass  # The process is in a sandbox or belongs to another user. The report of a hang then uses py-spy.
else:
    faulthandler.register(_signal.SIGUSR2, descriptor)
