from django.http import HttpResponse
from django.urls import path

from .models import User


def visit(request, number):
    users = User.objects.using("default" if number % 2 else "direct")
    user = users.get(pk=users.create(number=number, name="Ada", visits=0).pk)
    user.visits += 1
    user.save()
    return HttpResponse(status=201)


urlpatterns = [path("up", lambda request: HttpResponse()), path("rows/<int:number>", visit)]
