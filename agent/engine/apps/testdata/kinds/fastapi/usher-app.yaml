kind: fastapi
