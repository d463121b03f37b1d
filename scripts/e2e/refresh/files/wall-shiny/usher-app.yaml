refresh: {script: refresh.R, cron: 30 5 1 1 *, attempts: 1, incremental: true, live: true}
