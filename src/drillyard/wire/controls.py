"""The HTTP endpoints that inject faults into an emulated member, and the secret that protects them."""

CLOCK = "/drillyard/clock"
LINKS = "/drillyard/links"
SPACE = "/drillyard/space"
SYNCS = "/drillyard/syncs"
# This file in a store's data directory sets the start-up delay per region, in seconds. The delay cannot be set over
# HTTP, because a starting store is not listening yet.
SLOW_START_FILE = ".io"

SECRET_HEADER = "X-Drillyard-Secret"  # noqa: S105 - a header name, not a secret
SECRET_FILE_VARIABLE = "DRILLYARD_SECRET_FILE"  # noqa: S105 - this variable holds the path to the secret
STANDARD_HOST_VARIABLE = "DRILLYARD_STANDARD_HOST"  # if set, a member hides the machine that it runs on
