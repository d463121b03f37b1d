kind: fastapi
data: true
keep: 1
