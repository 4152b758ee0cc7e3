"""Knows the price."""

from service import serve

application = serve(lambda: "9.90")
