"""A logger that uses the same line format as TiKV and PD.

    [2026/11/23 07:50:25.632 +00:00] [INFO] [util.go:47] ["Welcome to TiKV"] [key=value]

Each event takes exactly one line, whatever its text contains. Writes are unbuffered, because the last line before a
crash is usually the most useful. A failed write does not stop the member: lost lines are counted, and the count is
appended to the next line that can be written.
"""

from __future__ import annotations

import json
import os
import re
import sys
import time
import traceback
from pathlib import Path
from types import FrameType

from drillyard.system import environment

LEVELS = {"trace": 5, "debug": 10, "info": 20, "warn": 30, "warning": 30, "error": 40, "critical": 50, "fatal": 50}
_NEEDS_QUOTES = re.compile(r'[\x00-\x20"=\[\]]')
_JSON = json.JSONEncoder(ensure_ascii=False)


class Logger:
    """Writes log lines at or above a given level to a file descriptor."""

    def __init__(self, descriptor: int, level: str = "info", *, owns: bool = False, path: Path | None = None) -> None:
        self.path = path
        self._descriptor = descriptor
        self._threshold = LEVELS[level]
        self._owns = owns
        self._minute = -1
        self._stamp = ""
        self._zone = ""
        self.lost = 0
        self.offset_s = 0.0  # injected clock offset, added to timestamps

    def set_level(self, level: str) -> None:
        self._threshold = LEVELS[level]

    def debug(self, message: str, **fields: object) -> None:
        if self._threshold <= LEVELS["debug"]:
            self._write("DEBUG", message, fields)

    def info(self, message: str, **fields: object) -> None:
        if self._threshold <= LEVELS["info"]:
            self._write("INFO", message, fields)

    def warn(self, message: str, **fields: object) -> None:
        if self._threshold <= LEVELS["warn"]:
            self._write("WARN", message, fields)

    def error(self, message: str, **fields: object) -> None:
        self._write("ERROR", message, fields)

    def fatal(self, message: str, **fields: object) -> None:
        """Log a fatal error. The caller is responsible for stopping the member."""
        self._write("FATAL", message, fields)

    def exception(self, message: str, error: BaseException, **fields: object) -> None:
        """Log an unexpected exception with its traceback."""
        trace = "".join(traceback.format_exception(error))
        self._write("ERROR", message, {**fields, "error": f"{type(error).__name__}: {error}", "stack": trace})

    def warn_slow_sync(self, took_s: float) -> None:
        """Warn about a slow fsync, using the same message as etcd."""
        self.warn("slow fdatasync", took=f"{took_s:.3f}s")

    def close(self) -> None:
        if self._owns:
            os.close(self._descriptor)
            self._descriptor, self._owns = -1, False  # the descriptor number may be reused for another file

    def _write(self, level: str, message: str, fields: dict[str, object]) -> None:
        caller = sys._getframe(2)
        parts = [f"[{self._format_timestamp()}] [{level}] [{_source_location(caller)}] [{quote_if_needed(message)}]"]
        parts += [
            f"[{quote_if_needed(key)}={value if type(value) is int else quote_if_needed(_format_value(value))}]"
            for key, value in fields.items()
        ]
        if self.lost:
            parts.append(f"[lost_lines={self.lost}]")
        try:
            os.write(self._descriptor, (" ".join(parts) + "\n").encode("utf-8", "backslashreplace"))
            self.lost = 0
        except OSError:
            self.lost += 1

    def _format_timestamp(self) -> str:
        now = environment.now() + self.offset_s
        minute, within = divmod(now, 60)
        if minute != self._minute:
            local = environment.current().local_time(now)
            self._minute = int(minute)
            self._stamp = time.strftime("%Y/%m/%d %H:%M", local)
            sign, offset = ("-", -local.tm_gmtoff) if local.tm_gmtoff < 0 else ("+", local.tm_gmtoff)
            self._zone = f"{sign}{offset // 3600:02d}:{offset % 3600 // 60:02d}"
        return f"{self._stamp}:{int(within):02d}.{int(within % 1 * 1000):03d} {self._zone}"


def open_log(path: str | Path | None, level: str = "info") -> Logger:
    """Return a logger that appends to `path`, or writes to stderr if `path` is None."""
    if path is None:
        return Logger(2, level)
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    return Logger(
        os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o644), level, owns=True, path=Path(path)
    )


def quote_if_needed(text: str) -> str:
    """Quote `text` as a JSON string if it contains characters that would break the log format."""
    return _JSON.encode(text) if _NEEDS_QUOTES.search(text) else text


def _format_value(value: object) -> str:
    if isinstance(value, bytes):
        return value.hex().upper()
    if isinstance(value, bool):
        return "true" if value else "false"
    return str(value)


def _source_location(frame: FrameType) -> str:
    return f"{os.path.basename(frame.f_code.co_filename)}:{frame.f_lineno}"  # noqa: PTH119  # faster than pathlib
