import pytest
from zraft_service import Error
from zraft_service.testing import Cluster, Forbidden

import service


def test_a_refused_call_changes_nothing() -> None:
    ann = Cluster(service.service).user("ann")
    assert ann.call(service.add, "apples", 2**63 - 1) == 2**63 - 1
    with pytest.raises(Error, match="too large"):
        ann.call(service.add, "apples", 1)
    assert ann.call(service.sum, "apples") == 2**63 - 1


def test_anybody_may_read_but_only_users_may_add() -> None:
    anonymous = Cluster(service.service).anonymous()
    assert anonymous.call(service.sum, "apples") == 0
    with pytest.raises(Forbidden):
        anonymous.call(service.add, "apples", 1)
