"""A test module that uses the pytest plugin."""

import sys

import pytest


def test_lazy():
    assert "nervix_ffi" not in sys.modules


def test_node(loopback_node, loopback_session):
    import nervix_ffi

    with nervix_ffi.connect(loopback_node.uri, timeout=30) as session:
        assert (
            session.execute("LIST DOMAINS;").message
            == loopback_session.execute("LIST DOMAINS;").message
        )


class TestShop:
    @pytest.fixture
    def loopback_graph(self):
        return "CREATE DOMAIN shop;"

    def test_graph(self, loopback_session):
        assert loopback_session.domain == "shop"

    def test_program_reaches_the_fixture(self, loopback_node):
        import nervix_ffi

        with nervix_ffi.connect() as session:
            assert (session.server, session.domain) == (loopback_node.uri, "shop")
