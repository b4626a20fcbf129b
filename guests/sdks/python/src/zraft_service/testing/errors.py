"""How a test learns that the cluster has refused something. In each case, nothing has changed."""


class Forbidden(Exception):
    """The rule of the function or the stream does not admit the caller."""


class NotEphemeral(Exception):
    """The function does not take ephemeral calls."""


class Aborted(Exception):
    """The call has exceeded a limit, or has raised an exception that it does not declare. That is then the cause."""


class Duplicate(Aborted):
    """The call has given two rows the same key in a unique index."""


class ReadOnly(Aborted):
    """A query has written."""


class UpgradeRefused(Exception):
    """The new service cannot take over the data."""
