"""The control paths of an emulated member, by which faults are added, and how their secret is passed."""

CLOCK = "/drillyard/clock"
LINKS = "/drillyard/links"
SPACE = "/drillyard/space"
SYNCS = "/drillyard/syncs"
SLOW_START_FILE = ".io"  # in a store's data directory, because it listens only later: seconds for each region

SECRET_HEADER = "X-Drillyard-Secret"  # noqa: S105 - a name
SECRET_FILE_VARIABLE = "DRILLYARD_SECRET_FILE"  # noqa: S105 - names the file from which a member reads the secret
