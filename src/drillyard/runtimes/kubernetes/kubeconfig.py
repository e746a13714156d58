"""Read kubeconfig files by kubectl's rules.

The first file that defines a context, cluster or user supplies the whole entry, and relative paths in the entry start
at that file's directory. Error messages name fields and lines but never quote credentials.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any, Literal, TypeVar

import msgspec
from msgspec import Struct, field

from drillyard.errors import Misuse
from drillyard.inputs.files import read_text
from drillyard.inputs.limits import MIB, short_repr

MAX_BYTES = 16 * MIB
FIX = "see `kubectl config view`"
_PATH_FIELDS = ("certificate-authority", "client-certificate", "client-key", "tokenFile")
_KINDS = ("context", "cluster", "user")

T = TypeVar("T")
_Entries = dict[tuple[str, str], tuple[Path, object]]  # (kind, name) -> the defining file and the entry's fields


class Redacted(Struct, frozen=True):
    """A struct that may hold secrets. Its repr omits the fields, because pytest prints arguments in tracebacks."""

    def __repr__(self) -> str:
        return f"{type(self).__name__}(...)"


class ApiServer(Redacted, frozen=True, rename="kebab", omit_defaults=True):
    server: str
    tls_server_name: str = ""
    insecure_skip_tls_verify: bool = False
    certificate_authority: str = ""
    certificate_authority_data: str = ""
    proxy_url: str = ""
    disable_compression: bool = False
    extensions: tuple[dict[str, Any], ...] = ()


class Variable(Redacted, frozen=True):
    name: str
    value: str | None = None


class CredentialPlugin(Redacted, frozen=True, rename="camel"):
    command: str
    api_version: Literal[
        "client.authentication.k8s.io/v1",
        "client.authentication.k8s.io/v1beta1",
        "client.authentication.k8s.io/v1alpha1",
    ]
    args: tuple[str, ...] = ()
    env: tuple[Variable, ...] = ()
    install_hint: str = ""
    provide_cluster_info: bool = False
    interactive_mode: Literal["Never", "IfAvailable", "Always"] = "IfAvailable"


class AuthProvider(Redacted, frozen=True):
    name: str
    config: dict[str, Any] = field(default_factory=dict)


class User(Redacted, frozen=True, rename="kebab"):
    client_certificate: str = ""
    client_certificate_data: str = ""
    client_key: str = ""
    client_key_data: str = ""
    token: str = ""
    token_file: str = field(default="", name="tokenFile")
    username: str = ""
    password: str = ""
    plugin: CredentialPlugin | None = field(default=None, name="exec")
    auth_provider: AuthProvider | None = None
    as_user: str = field(default="", name="as")
    as_uid: str = ""
    as_groups: tuple[str, ...] = ()
    as_user_extra: dict[str, tuple[str, ...]] = field(default_factory=dict)

    @property
    def oidc_token(self) -> str:
        provider = self.auth_provider
        return str(provider.config.get("id-token") or "") if provider and provider.name == "oidc" else ""


class _ContextEntry(Struct, frozen=True):
    cluster: str
    user: str = ""
    namespace: str = ""


class Context(Struct, frozen=True):
    name: str
    cluster: ApiServer
    user: User
    namespace: str

    def error(self, problem: str, fix: str = FIX) -> Misuse:
        return Misuse(f"Kubernetes context {short_repr(self.name)} cannot be used: {problem}", fix)


def search_path() -> str:
    """Return the kubeconfig files that kubectl would read, as absolute paths in the format of KUBECONFIG."""
    listed = [one for one in os.environ.get("KUBECONFIG", "").split(os.pathsep) if one] or ["~/.kube/config"]
    return os.pathsep.join(str(Path(one).expanduser().absolute()) for one in listed)


def load_context(paths: str, name: str) -> Context:
    """Merge the files in `paths` and return the named context. Raises Misuse if it is missing or invalid."""
    entries: _Entries = {}
    for path in filter(os.path.exists, paths.split(os.pathsep)):
        entries = _read_entries(Path(path)) | entries
    if not name or ("context", name) not in entries:
        known = ", ".join(sorted(one for kind, one in entries if kind == "context"))
        raise Misuse(
            f"there is no context {short_repr(name)}" if name else "no Kubernetes context was specified",
            f"pass --context with one of: {known}" if known else f"{paths} defines no contexts, so check KUBECONFIG",
        )
    entry = _convert_entry(entries, "context", name, _ContextEntry)
    user = _convert_entry(entries, "user", entry.user, User) if entry.user else User()
    context = Context(name, _convert_entry(entries, "cluster", entry.cluster, ApiServer), user, entry.namespace)
    _validate(context)
    return context


def _validate(context: Context) -> None:
    user = context.user
    if (user.as_uid or user.as_groups or user.as_user_extra) and not user.as_user:
        raise context.error("as-uid, as-groups and as-user-extra require `as`")
    if user.auth_provider and not (user.oidc_token or user.token or user.token_file or user.plugin or user.username):
        raise context.error("auth-provider works only with an OIDC id-token", "use a credential plugin (`exec`)")


def _read_entries(path: Path) -> _Entries:
    import yaml  # an optional dependency, which `api` reports if it is missing

    class Loader(yaml.SafeLoader):
        """Reads unquoted dates as strings, as kubectl does."""

    Loader.add_constructor("tag:yaml.org,2002:timestamp", lambda _, node: node.value)
    text = read_text(path, MAX_BYTES)
    try:
        tree = msgspec.json.decode(text)  # PyYAML rejects JSON that is indented with tabs
    except (msgspec.DecodeError, RecursionError):
        try:
            tree = next(iter(yaml.load_all(text, Loader)), None)
        except (yaml.YAMLError, ValueError, RecursionError) as error:
            where = f"line {mark.line + 1}" if (mark := getattr(error, "problem_mark", None)) else "it"
            raise Misuse(f"{path} cannot be used: {where} is not valid YAML", FIX) from None
    sections = _convert(tree or {}, dict[str, Any], path, "the top level")
    entries: _Entries = {}
    for kind in _KINDS:
        for one in _convert(sections.get(f"{kind}s") or [], list[dict[str, Any]], path, f"{kind}s"):
            name = _convert(one.get("name") or "", str, path, f"a name in {kind}s")
            entries[kind, name] = path, one.get(kind) or {}
    return entries


def _convert_entry(entries: _Entries, kind: str, name: str, struct: type[T]) -> T:
    title = f"{kind} {short_repr(name)}"
    if (kind, name) not in entries:
        raise Misuse(f"the context refers to {title}, which no kubeconfig file defines", "check KUBECONFIG")
    path, fields = entries[kind, name]
    return _convert(_normalise(fields, path.parent), struct, path, title)


def _normalise(fields: object, directory: Path, depth: int = 2) -> object:
    """Drop the empty fields of an entry, which kubectl treats as unset, and make its paths absolute."""
    if not isinstance(fields, dict) or not depth:
        return fields
    found = {key: _normalise(value, directory, depth - 1) for key, value in fields.items() if value not in (None, "")}
    for key, value in found.items():
        if isinstance(value, str) and (key in _PATH_FIELDS or (key == "command" and os.sep in value)):
            found[key] = str(directory / value)
    return found


def _convert(tree: object, kind: type[T], path: Path, title: str) -> T:
    try:
        return msgspec.convert(tree, kind)
    except msgspec.ValidationError as error:
        raise Misuse(f"{path} cannot be used: {title}: {str(error).replace('`$.', '`'):.300}", FIX) from None
