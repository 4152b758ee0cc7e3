from django.db import Error, transaction
from django.http import HttpResponse
from django.urls import path

from .models import Row


def add(request, number):
    try:
        with transaction.atomic():
            Row.objects.create(number=number)
    except Error as error:
        return HttpResponse(str(error), status=500)
    return HttpResponse(status=201)


def numbers(request):
    return HttpResponse(" ".join(map(str, Row.objects.values_list("number", flat=True))))


urlpatterns = [path("up", lambda request: HttpResponse()), path("rows", numbers), path("rows/<int:number>", add)]
