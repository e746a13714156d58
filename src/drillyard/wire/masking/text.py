"""Removes the traces of the emulator and of this machine from a string."""

from __future__ import annotations

import re
from pathlib import Path

ROOT = "/srv/tikv"  # shown in place of the cluster's directory
_TIKV_COMMIT, _PD_COMMIT = "ba73b0d92d94463d74543550d0efe61fa6a6f416", "fca469ca33eb5d8b5e0891b507c87709a00b0e81"
_OWN_COMMIT = re.compile(r"\bdrillyard-\d+\.\d+[\w.+]*")
_OWN_KEY = re.compile(r"drillyard(?=/gc/|/probe/)")
_PD_VERSION = re.compile(r"\bv\d+\.\d+\.\d+")  # a store's version has no "v"
_ERRNO = re.compile(r"\[Errno \d+\] ")


def mask_text(text: str, directory: Path, neighbours: str = "") -> str:
    """Mask one string. `neighbours` has the other fields of its record, which may tell PD from a store."""
    text = text.replace(str(directory), ROOT)
    if "drillyard" in text:
        text = text.replace("CallerID:drillyard", "CallerID:pd-ctl")  # in PD's audit log
        text = _OWN_KEY.sub("ops", text)
        text = _OWN_COMMIT.sub(_PD_COMMIT if _PD_VERSION.search(f"{text} {neighbours}") else _TIKV_COMMIT, text)
    return _ERRNO.sub("", text) if "[Errno " in text else text
