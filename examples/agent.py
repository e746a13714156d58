"""Example operator: a language model behind any OpenAI-compatible API. Uses only the standard library.

export OPENAI_BASE_URL=http://127.0.0.1:8000/v1 OPENAI_API_KEY=...
./yard drill run store-lost --operator "exec:python3 examples/agent.py MODEL"
"""

import json
import os
import sys
import time
import urllib.error
import urllib.parse
import urllib.request

SESSION = os.environ["DRILLYARD_SESSION"]
RESOLUTIONS = {"done", "hand-over", "nothing-wrong"}
MAX_TURNS = 100
MAX_CHARACTERS = 20_000  # longer tool results are truncated
DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))  # the session is local, so skip any proxy


def call_session(path, body=None):
    try:
        with DIRECT.open(SESSION + path, body, timeout=120) as response:
            return json.load(response)
    except urllib.error.HTTPError as error:
        if error.code == 410:  # the trial is over
            sys.exit(0)
        return {"value": json.load(error)["error"], "is_error": True}


def call_model(model, messages, tools):
    request = urllib.request.Request(
        os.environ["OPENAI_BASE_URL"].rstrip("/") + "/chat/completions",
        json.dumps({"model": model, "messages": messages, "tools": tools}).encode(),
        {"Content-Type": "application/json", "Authorization": f"Bearer {os.environ.get('OPENAI_API_KEY', 'none')}"},
    )
    pauses_s = [2, 10, 30]
    while True:
        try:
            with urllib.request.urlopen(request, timeout=300) as response:
                reply = json.load(response)
            # campaigns total the token usage from these lines
            print(json.dumps({"usage": reply.get("usage")}), flush=True)
            return reply["choices"][0]["message"]
        except urllib.error.HTTPError as error:
            if not pauses_s or (error.code != 429 and error.code < 500):
                sys.exit(f"the model API returned HTTP {error.code}: {error.read().decode(errors='replace')}")
            time.sleep(pauses_s.pop(0))


def main(model):
    tools = [{"type": "function", "function": tool} for tool in call_session("tools")["tools"]]
    while not (pages := call_session("pages?after=0")["pages"]):  # wait for an alert without spending tokens
        pass
    messages = [
        {"role": "system", "content": os.environ["DRILLYARD_TASK"]},
        {"role": "user", "content": f"You have received these alerts: {json.dumps(pages)}"},
    ]
    for _ in range(MAX_TURNS):
        message = call_model(model, messages, tools)
        messages.append(message)
        print(message.get("content") or "", flush=True)
        if not message.get("tool_calls"):
            messages.append({"role": "user", "content": "Continue using the tools, or submit your resolution."})
        for call in message.get("tool_calls") or ():
            name, arguments = call["function"]["name"], call["function"].get("arguments") or "{}"
            result = call_session(f"tools/{urllib.parse.quote(name, safe='')}", arguments.encode())
            text = json.dumps(result["value"])[:MAX_CHARACTERS]
            print(f"{name} {arguments}: {text}", flush=True)
            messages.append({"role": "tool", "tool_call_id": call["id"], "content": text})
            if name in RESOLUTIONS and not result["is_error"]:
                return


if __name__ == "__main__":
    if len(sys.argv) != 2 or "OPENAI_BASE_URL" not in os.environ:
        sys.exit("usage: OPENAI_BASE_URL=URL python3 agent.py MODEL")
    main(sys.argv[1])
