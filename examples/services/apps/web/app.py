"""Shows the offer to visitors."""

from pathlib import Path

from service import ask, serve

application = serve(lambda: Path("page.txt").read_text().format(offer=ask("api")))
