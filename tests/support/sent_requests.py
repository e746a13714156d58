"""Records all TCP traffic that CLI commands send, and parses the requests independently of Drillyard's clients."""

import re
from pathlib import Path

from hpack import Decoder
from hyperframe.frame import DataFrame, Frame, HeadersFrame

from drillyard.wire import tikvpb

RECORDER = """
import itertools, os, socket

numbers, files = itertools.count(), {}

def recording(send, joined):
    def sent(self, data, *more):
        data = joined(data)
        count = send(self, data, *more)
        if self.family != socket.AF_UNIX:
            key = self, self.fileno()
            if key not in files:
                files[key] = f"{os.path.dirname(__file__)}/{os.getpid()}-{next(numbers)}-{self.getpeername()[1]}.sent"
            with open(files[key], "ab") as file:
                file.write(data[:count])
        return count
    return sent

plain = socket.socket.send
socket.socket.send = recording(plain, bytes)
socket.socket.sendmsg = recording(plain, b"".join)
socket.socket.sendall = recording(socket.socket.sendall, bytes)
"""
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
READS = {
    *(f"/pdpb.PD/{name}" for name in ("GetMembers", "Tso", "GetRegion", "ScanRegions", "GetStore", "GetAllStores")),
    *(f"/tikvpb.Tikv/{name}" for name in ("RawGet", "RawScan", "KvScanLock", "BatchCommands")),
    *(f"/diagnosticspb.Diagnostics/{name}" for name in ("search_log", "server_info")),
    *("batch empty", "batch scan_lock", "POST /v3/maintenance/status", "POST /v3/kv/range"),
}


class Recorder:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        folder.mkdir()
        (folder / "sitecustomize.py").write_text(RECORDER)
        self.environment = {"PYTHONPATH": str(folder)}

    def take(self, ports):
        """The requests to these ports since the last call."""
        found = []
        for path in self.folder.glob("*.sent"):
            if int(path.stem.rpartition("-")[2]) in ports:
                sent = path.read_bytes()
                found += _of_grpc(sent[len(PREFACE) :]) if sent.startswith(PREFACE) else _of_http(sent)
            path.unlink()
        return found


def changes_in(requests):
    return sorted({one for one in requests if one not in READS and not one.startswith("GET ")})


def _of_http(sent):
    found = [line.decode() for line in re.findall(rb"([A-Z]+ /\S*) HTTP/1.1\r\n", sent)]
    assert found, sent
    return found


def _of_grpc(sent):
    decoder, paths, bodies = Decoder(), {}, {}
    while sent:
        frame, length = Frame.parse_frame_header(memoryview(sent[:9]))
        frame.parse_body(memoryview(sent[9 : 9 + length]))
        sent = sent[9 + length :]
        if isinstance(frame, HeadersFrame):
            paths[frame.stream_id] = dict(decoder.decode(frame.data))[":path"]
        elif isinstance(frame, DataFrame):
            bodies[frame.stream_id] = bodies.get(frame.stream_id, b"") + frame.data
    batches = (body for stream, body in bodies.items() if paths[stream].endswith("BatchCommands"))
    return [*paths.values(), *(command for body in batches for command in _commands(body))]


def _commands(body):
    while body:
        end = 5 + int.from_bytes(body[1:5])
        for request in tikvpb.BatchCommandsRequest.FromString(body[5:end]).requests:
            yield f"batch {request.WhichOneof('cmd')}"
        body = body[end:]
