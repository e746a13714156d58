"""Obtain a kubeconfig user's credentials, from the kubeconfig, from files or from a credential plugin."""

from __future__ import annotations

import asyncio
import base64
import math
import os
from contextlib import suppress
from datetime import datetime
from typing import Any

import msgspec
from msgspec import Struct

from drillyard.errors import RuntimeRefusal
from drillyard.inputs.files import UnreadableInput, read_bytes, read_text
from drillyard.runtimes.kubernetes.kubeconfig import Context, CredentialPlugin, Redacted
from drillyard.system.waiting import CLOCK

REREAD_S = 60.0  # token and certificate files are rotated in place
PLUGIN_EXTENSION = "client.authentication.k8s.io/exec"


class Credentials(Redacted, frozen=True):
    authorization: str = ""  # the value of the HTTP header
    key_pair: bytes = b""  # the client certificate and its key, in PEM format
    expires_at: float = math.inf


class _PluginStatus(Redacted, frozen=True, rename="camel"):
    token: str | None = None
    client_certificate_data: str | None = None
    client_key_data: str | None = None
    expiration_timestamp: datetime | None = None


class _PluginOutput(Struct):
    status: _PluginStatus


async def fetch_credentials(context: Context) -> Credentials:
    """Return current credentials. As in kubectl, a plugin runs only if the user has no other credentials."""
    user = context.user
    authorization = _bearer(context, _read_token(context) or user.oidc_token)
    if user.username and not authorization:
        authorization = "Basic " + base64.b64encode(f"{user.username}:{user.password}".encode()).decode()
    certificate = _read_pem(context, "client-certificate", user.client_certificate_data, user.client_certificate)
    if user.plugin and not authorization and not certificate:
        return await _fetch_from_plugin(context, user.plugin)
    key = _read_pem(context, "client-key", user.client_key_data, user.client_key)
    return Credentials(authorization, certificate and certificate + b"\n" + key, CLOCK.now() + REREAD_S)


def _read_token(context: Context) -> str:
    """Return the token in `tokenFile`, or `token` if that file is empty or unreadable."""
    user = context.user
    try:
        return (user.token_file and read_text(user.token_file).strip()) or user.token
    except UnreadableInput:  # its message quotes the path, which may be a token that was pasted into the wrong field
        if not user.token:
            fix = "check the path and its permissions; for the token itself, use `token`"
            raise context.error("its tokenFile cannot be read", fix) from None
        return user.token


def read_authority(context: Context) -> bytes:
    """Return the cluster's CA certificates in PEM format, or b"" if the system's apply."""
    data, path = context.cluster.certificate_authority_data, context.cluster.certificate_authority
    return _read_pem(context, "certificate-authority", data, path)


def _read_pem(context: Context, name: str, data: str, path: str) -> bytes:
    try:
        return read_bytes(path) if path and not data else base64.b64decode(data)
    except UnreadableInput:  # its message quotes the path, which may be a key that was pasted into the wrong field
        fix = f"check the path and its permissions; for inline contents, use {name}-data"
        raise context.error(f"its {name} file cannot be read", fix) from None
    except ValueError:
        raise context.error(f"{name}-data is not valid base64") from None


def _bearer(context: Context, token: str) -> str:
    token = token.strip()
    if not (token.isascii() and token.isprintable()):  # the HTTP library's error would quote the token
        raise context.error("its token contains a line break or another invalid character")
    return token and f"Bearer {token}"


async def _fetch_from_plugin(context: Context, plugin: CredentialPlugin) -> Credentials:
    code, output = await _run_plugin(context, plugin)
    status = _PluginStatus()
    with suppress(msgspec.DecodeError, ValueError):
        status = msgspec.json.decode(output, type=_PluginOutput).status
    certificate, key = status.client_certificate_data, status.client_key_data
    key_pair = f"{certificate}\n{key}".encode() if certificate and key else b""
    if code or not (status.token or key_pair):
        why = f"exited with code {code}" if code else "printed no ExecCredential with a token or a certificate and key"
        fix = f"log in again, and check with `kubectl --context {context.name} version`"
        raise RuntimeRefusal(f"the credential plugin {plugin.command} {why}", fix)
    expires_at = status.expiration_timestamp.timestamp() if status.expiration_timestamp else math.inf
    return Credentials(_bearer(context, status.token or ""), key_pair, expires_at)


async def _run_plugin(context: Context, plugin: CredentialPlugin) -> tuple[int, bytes]:
    """Return the plugin's exit code and output. It inherits stderr, so that the user sees any login prompt."""
    is_interactive = plugin.interactive_mode != "Never" and os.isatty(0)
    if plugin.interactive_mode == "Always" and not is_interactive:
        raise context.error("its credential plugin has interactiveMode: Always", "run the command in a terminal")
    spec = {"interactive": is_interactive} | (
        {"cluster": _cluster_info(context)} if plugin.provide_cluster_info else {}
    )
    request = msgspec.json.encode({"apiVersion": plugin.api_version, "kind": "ExecCredential", "spec": spec}).decode()
    try:
        process = await asyncio.create_subprocess_exec(
            plugin.command,
            *plugin.args,
            env={**os.environ, **{one.name: one.value or "" for one in plugin.env}, "KUBERNETES_EXEC_INFO": request},
            stdin=None if is_interactive else asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
        )
    except ValueError:
        raise context.error("its credential plugin has an invalid character in command, args or env") from None
    except OSError as error:
        problem = f"cannot run the credential plugin {plugin.command}: {error.strerror}"
        raise RuntimeRefusal(problem, plugin.install_hint.strip() or "install it, or check PATH") from error
    try:
        output, _ = await process.communicate()
    except asyncio.CancelledError:
        with suppress(ProcessLookupError):
            process.kill()
        raise
    return await process.wait(), output


def _cluster_info(context: Context) -> dict[str, Any]:
    info: dict[str, Any] = msgspec.to_builtins(context.cluster)
    info.pop("certificate-authority", None)
    extensions = (one for one in info.pop("extensions", ()) if one.get("name") == PLUGIN_EXTENSION)
    info["config"] = next((one.get("extension") for one in extensions), None)
    return info | ({"certificate-authority-data": authority} if (authority := read_authority(context)) else {})
