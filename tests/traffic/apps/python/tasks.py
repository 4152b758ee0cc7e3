"""A Celery application with default settings."""

import os

import jobs
from celery import Celery

app = Celery(broker=os.environ["REDIS_URL"])
app.task(jobs.work)
