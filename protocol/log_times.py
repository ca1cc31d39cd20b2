"""The format of the times of a script's log, which lie beside it so that the log stays as it was written.

They are a sequence of marks, one for each second in which the log has grown. A mark is two little-endian 32-bit
numbers: an offset in the log, and the Unix time at which the worker got the bytes from there to the next mark.
"""

from __future__ import annotations

from struct import Struct

MARK = Struct("<II")
