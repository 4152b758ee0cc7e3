"""Combines the database and the price into an offer."""

from database import query
from service import ask, serve


def offer() -> str:
    [(count,)] = query("select count(*) from customers")
    return f"Join {count} customers for {ask('pricing')}"


application = serve(offer)
