"""echo.py as a Django site, which also reports the form and the URL as Django sees them."""

from typing import Any

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import StreamingHttpResponse
from django.urls import re_path
from echo import respond, wsgi_headers


def view(request: Any) -> Any:
    seen = request.method, request.META["RAW_URI"], wsgi_headers(request.META), request.body
    files = {name: file.size for name, file in request.FILES.items()}
    status, headers, blocks = respond(*seen, form=request.POST.dict(), files=files, url=request.build_absolute_uri("/next"))
    return StreamingHttpResponse([] if request.method == "HEAD" else blocks, status=status, headers=dict(headers))


settings.configure(ALLOWED_HOSTS=["*"], ROOT_URLCONF=__name__, DATA_UPLOAD_MAX_MEMORY_SIZE=None)
urlpatterns = [re_path("", view)]
application = get_wsgi_application()
