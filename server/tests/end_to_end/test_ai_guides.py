"""The guides that use RedisVL and LangGraph run as they are. test_book.py explains how."""

import pytest

from test_book import AI_GUIDES, check_page


@pytest.mark.parametrize("page", AI_GUIDES)
def test_page(page, private_host, require, binary, start_node, tmp_path):
    check_page(page, require, binary, start_node, tmp_path)
