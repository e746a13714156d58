"""Example operator: a language model behind any OpenAI-compatible API. Uses only the standard library.

export OPENAI_BASE_URL=http://127.0.0.1:8000/v1 OPENAI_API_KEY=...
drillyard drill run store-lost --operator "exec:python3 PATH_OF_THIS_FILE MODEL"
"""

import email.utils
import http.client
import json
import os
import sys
import time
import urllib.error
import urllib.parse
import urllib.request

SESSION = os.environ["DRILLYARD_SESSION"]
RESOLUTIONS = {"done", "hand-over", "nothing-wrong"}
MAX_TURNS, MAX_ATTEMPTS, MAX_PAUSE_S = 100, 6, 180
PROVIDER_UNAVAILABLE = 75  # with this exit code, Drillyard repeats the trial instead of failing it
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


def parse_retry_after(header, default_s):
    if date := email.utils.parsedate_tz(header):
        return max(0, email.utils.mktime_tz(date) - time.time())
    return float(header) if header.replace(".", "", 1).isdecimal() else default_s


def call_model(model, messages, tools):
    request = urllib.request.Request(
        os.environ["OPENAI_BASE_URL"].rstrip("/") + "/chat/completions",
        json.dumps({"model": model, "messages": messages, "tools": tools}).encode(),
        {"Content-Type": "application/json", "Authorization": f"Bearer {os.environ.get('OPENAI_API_KEY', 'none')}"},
    )
    for attempt in range(1, MAX_ATTEMPTS + 1):
        try:
            with urllib.request.urlopen(request, timeout=150) as response:
                reply = json.load(response)
            message = reply["choices"][0]["message"]
            line = {"role": "assistant", "content": message.get("content"), "usage": reply.get("usage")}
            print(json.dumps(line), flush=True)  # for the report's transcript and token count
            return message
        except urllib.error.HTTPError as error:
            if error.code not in (408, 429) and error.code < 500:
                sys.exit(f"the model API returned HTTP {error.code}: {error.read().decode(errors='replace')}")
            problem, pause_s = error, parse_retry_after(error.headers.get("Retry-After") or "", 2**attempt)
        except (OSError, http.client.HTTPException) as error:  # a timeout or a dropped connection
            problem, pause_s = error, 2**attempt
        print(f"attempt {attempt} to reach the model failed: {problem}", file=sys.stderr)
        if attempt < MAX_ATTEMPTS:
            time.sleep(min(pause_s, MAX_PAUSE_S))
    sys.exit(PROVIDER_UNAVAILABLE)


def read_pages():
    value = call_session("tools/pages", b'{"after": 0, "wait_s": 20}')["value"]
    return value["result"] if isinstance(value, dict) else value  # shifts and episodes wrap each result


def main(model):
    tools = [{"type": "function", "function": tool} for tool in call_session("tools")["tools"]]
    while not (pages := read_pages()):  # wait for an alert without spending tokens
        pass
    messages = [
        {"role": "system", "content": os.environ["DRILLYARD_TASK"]},
        {"role": "user", "content": f"You have received these alerts: {json.dumps(pages)}"},
    ]
    for _ in range(MAX_TURNS):
        message = call_model(model, messages, tools)
        messages.append(message)
        if not message.get("tool_calls"):
            messages.append({"role": "user", "content": "Continue using the tools, or submit your resolution."})
        for call in message.get("tool_calls") or ():
            name, arguments = call["function"]["name"], call["function"].get("arguments") or "{}"
            result = call_session(f"tools/{urllib.parse.quote(name, safe='')}", arguments.encode())
            text = json.dumps(result["value"]) + result.get("truncated", "")
            if len(text) > MAX_CHARACTERS:
                text = f"{text[:MAX_CHARACTERS]} [cut from {len(text)} characters; ask for less]"
            messages.append({"role": "tool", "tool_call_id": call["id"], "content": text})
            if name in RESOLUTIONS and not result["is_error"]:
                return


if __name__ == "__main__":
    if len(sys.argv) != 2 or "OPENAI_BASE_URL" not in os.environ:
        sys.exit("usage: OPENAI_BASE_URL=URL python3 agent.py MODEL")
    main(sys.argv[1])
