"""Filters out responses that schemathesis reports as failures although the OpenAPI document allows them."""

import schemathesis

# A timeout is not a failure, since the request's deadline can be as short as a millisecond.
LATE = 504


@schemathesis.hook
def filter_failure(context, failure, case, response):
    """Returns whether the reported failure is a real one."""
    match type(failure).__name__:
        case "ServerError":
            return response.status_code != LATE
        case "RejectedPositiveData":
            # The function refused the values, or it writes and was called as a query.
            return response.status_code != 422 and "a query cannot write" not in response.text
        case "AcceptedNegativeData":
            # Unknown headers are ignored.
            return "x-schemathesis-unknown-property" not in (case.headers or {})
        case _:
            return True
