kind: static
keep: 1
refresh: {script: refresh.py, cron: 30 5 1 1 *, zone: Europe/Berlin, attempts: 1}
