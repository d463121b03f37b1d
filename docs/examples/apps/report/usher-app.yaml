title: Disk space
description: A report that a script renews every minute
kind: static
refresh:
  script: refresh.py
  every: 1m
