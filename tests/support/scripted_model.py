"""A scripted language model on loopback that repairs a killed store.

It speaks OpenAI's Chat Completions and Responses APIs and Anthropic's Messages API. It keeps no state between
requests, but derives its next step from the tool results in the conversation, so any number of agents can share it.

As a program, `scripted_model.py PORT FAILURE COMMAND...` serves while it runs the command.
"""

import json
import re
import shlex
import subprocess
import sys
import threading
import time
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from socketserver import TCPServer

INPUT_TOKENS, OUTPUT_TOKENS = 1000, 10  # per reply
LAST_WORDS = "The store is <b>running</b> again."


def _repair_with_tools(prompt):
    while not (found := re.search(r"store-down/(tikv\d)", (yield "pages", {"wait_s": 20}))):
        pass
    assert "repair-off" in (yield "causes", {})
    yield "diagnose", {"cause": "killed", "members": [found[1]]}
    yield "start", {"member": found[1]}
    yield "wait", {"seconds": 15}
    yield "done", {}


def _repair_with_plain_tools(prompt):
    store = re.search(r"member-down/(tikv\d)", prompt)[1]
    yield "service", {"member": store, "command": "start"}
    yield "diagnose", {"cause": "killed", "subject": store}
    while True:  # an episode ends by itself
        yield "pages", {"wait_s": 60}


def _repair_with_curl(prompt):
    """Use only what the task says about reaching the session."""
    base = re.search(r'curl [^"]*"(\S+)help', prompt)[1]
    assert "diagnose(cause, members)" in (yield "bash", {"command": f'curl -s "{base}help"'})
    steps, result, name = _repair_with_tools(prompt), None, ""
    while name != "done":
        name, arguments = steps.send(result)
        result = yield "bash", {"command": f'curl -s "{base}tools/{name}" -d {shlex.quote(json.dumps(arguments))}'}
    yield "bash", {"command": "echo COMPLETE_TASK_AND_SUBMIT_FINAL_OUTPUT"}


def _repair_with_docker(prompt):
    member = re.search(r"(tikv\d):20160", prompt)[1]
    yield "shell", {"command": f'docker start "$COMPOSE_PROJECT_NAME-{member}-1"', "reasoning": "the store is down"}


def _next_step(request, results):
    """Return the model's text, and its tool call as (name, arguments), which is None when it has finished."""
    tools = [tool.get("function", tool).get("name") for tool in request.get("tools", ())]
    scripts = {"bash": _repair_with_curl, "shell": _repair_with_docker}
    script = scripts.get(
        " ".join(map(str, tools)), _repair_with_plain_tools if "pd_api" in tools else _repair_with_tools
    )
    steps = script(json.dumps(request))
    try:
        for result in (None, *map(json.dumps, results)):
            call = steps.send(result)
    except StopIteration:
        return LAST_WORDS, None
    return (f"I will call {call[0]}.", call) if tools else ("A summary.", None)


def _chat_completion(request):
    results = [message["content"] for message in request["messages"] if message["role"] == "tool"]
    text, call = _next_step(request, results)
    message = {"role": "assistant", "content": text}
    if call:
        function = {"name": call[0], "arguments": json.dumps(call[1])}
        message["tool_calls"] = [{"id": f"call{len(results)}", "type": "function", "function": function}]
    choice = {"index": 0, "message": message, "finish_reason": "tool_calls" if call else "stop"}
    usage = {"prompt_tokens": INPUT_TOKENS, "completion_tokens": OUTPUT_TOKENS}
    return {"id": "reply", "object": "chat.completion", "model": request["model"], "choices": [choice], "usage": usage}


def _response(request):
    results = [item["output"] for item in request["input"] if item.get("type") == "function_call_output"]
    text, call = _next_step(request, results)
    items = [{"type": "message", "role": "assistant", "content": [{"type": "output_text", "text": text}]}]
    if call:
        function = {"namespace": "mcp__drillyard", "name": call[0], "arguments": json.dumps(call[1])}
        items.append({"type": "function_call", "call_id": f"call{len(results)}", **function})
    usage = {"input_tokens": INPUT_TOKENS, "output_tokens": OUTPUT_TOKENS, "total_tokens": INPUT_TOKENS + OUTPUT_TOKENS}
    return [
        {"type": "response.created", "response": {"id": "reply"}},
        *({"type": "response.output_item.done", "item": item} for item in items),
        {"type": "response.completed", "response": {"id": "reply", "usage": usage}},
    ]


def _message(request):
    blocks = [block for message in request["messages"] for block in message["content"] if isinstance(block, dict)]
    results = [block.get("content") for block in blocks if block["type"] == "tool_result"]
    text, call = _next_step(request, results)
    content = [{"type": "text", "text": text}]
    if call:
        name = next(tool["name"] for tool in request["tools"] if tool["name"].rpartition("__")[2] == call[0])
        content.append({"type": "tool_use", "id": f"toolu_{len(results)}", "name": name, "input": call[1]})
    usage = {"input_tokens": INPUT_TOKENS, "output_tokens": OUTPUT_TOKENS}
    head = {"id": f"msg_{len(results)}", "type": "message", "role": "assistant", "model": request["model"]}
    stop = {"stop_reason": "tool_use" if call else "end_turn"}
    if not request.get("stream"):
        return head | stop | {"content": content, "usage": usage}
    events = [{"type": "message_start", "message": head | {"content": [], "usage": usage}}]
    for index, block in enumerate(content):
        empty, delta = {"text": ""}, {"type": "text_delta", "text": text}
        if block["type"] == "tool_use":
            empty, delta = {"input": {}}, {"type": "input_json_delta", "partial_json": json.dumps(block["input"])}
        events += [
            {"type": "content_block_start", "index": index, "content_block": block | empty},
            {"type": "content_block_delta", "index": index, "delta": delta},
            {"type": "content_block_stop", "index": index},
        ]
    return [*events, {"type": "message_delta", "delta": stop, "usage": usage}, {"type": "message_stop"}]


_APIS = {"/v1/chat/completions": _chat_completion, "/v1/responses": _response, "/v1/messages": _message}


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        api = _APIS.get(self.path.partition("?")[0])
        failure = self.server.failure() if api else "404"
        if failure == "drop":
            return
        if failure.isdecimal():
            self._send(int(failure), {"type": "error", "error": {"type": "api_error", "message": "scripted failure"}})
            return
        reply = api(request)
        if failure == "slow-end" and LAST_WORDS in json.dumps(reply):
            time.sleep(20)
        self._send(200, reply)

    def _send(self, status, reply):
        is_stream = isinstance(reply, list)
        events = (f"event: {event['type']}\ndata: {json.dumps(event)}\n\n" for event in reply)
        body = ("".join(events) if is_stream else json.dumps(reply)).encode()
        self.send_response(status)
        self.send_header("Content-Type", "text/event-stream" if is_stream else "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Retry-After", "0")
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *arguments):
        pass


class _Server(ThreadingHTTPServer):
    """Like `http_servers.ThreadingLoopbackServer`, which this file cannot import when it runs as a program."""

    def server_bind(self):
        TCPServer.server_bind(self)
        self.server_name, self.server_port = self.socket.getsockname()


@contextmanager
def serve_model(failure=lambda: "", port=0):
    """Yield the base URL. For each request, `failure` returns "", an HTTP status, "drop" or "slow-end"."""
    with _Server(("127.0.0.1", port), _Handler) as server:
        server.failure = failure
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


if __name__ == "__main__":
    with serve_model(lambda: sys.argv[2], int(sys.argv[1])):
        sys.exit(subprocess.call(sys.argv[3:]))
