"""Filters out responses that schemathesis reports as failures although the OpenAPI document allows them."""

import schemathesis

UNAVAILABLE = 503
LATE = 504
TIMEOUT_DETAILS = ("no peer could serve the request within", "did not answer within")


def has_timed_out(case, response):
    """A timeout is not a failure, since the request's deadline can be as short as a millisecond."""
    # The status is 503 if the node knows that nothing was applied before the deadline.
    if response.status_code == UNAVAILABLE:
        has_deadline = "Zraft-Timeout-Ms" in (case.headers or {})
        return has_deadline and any(detail in response.text for detail in TIMEOUT_DETAILS)
    return response.status_code == LATE


@schemathesis.hook
def filter_failure(context, failure, case, response):
    """Returns whether the reported failure is a real one."""
    match type(failure).__name__:
        case "ServerError":
            return not has_timed_out(case, response)
        case "RejectedPositiveData":
            # The function refused the values, or it writes and was called as a query.
            return response.status_code != 422 and "a query cannot write" not in response.text
        case "AcceptedNegativeData":
            # Unknown headers are ignored.
            return "x-schemathesis-unknown-property" not in (case.headers or {})
        case _:
            return True
