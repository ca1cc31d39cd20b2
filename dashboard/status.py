"""The former location of the structure that `cyxnode status --json` prints."""

from ..status.status import Status as Status
