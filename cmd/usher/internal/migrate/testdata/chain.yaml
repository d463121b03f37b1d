tasks:
    Extract:
        attempts: 3
        catch_up: 1h
        document: 5f0c1a52-7d1e-4b3a-9c11-000000000001
        engine: sense
        labels:
            - qlik
            - qlik-a1000000-0000-4000-8000-000000000001
        timeout: 24h
        triggers:
            - cron 30 6 * * *
        zone: Europe/Paris
    Sales Report:
        attempts: 3
        catch_up: 1h
        document: 5f0c1a52-7d1e-4b3a-9c11-000000000003
        engine: sense
        labels:
            - qlik
            - qlik-a1000000-0000-4000-8000-000000000003
        timeout: 24h
        triggers:
            - after Transform succeeded
    Transform:
        attempts: 3
        catch_up: 1h
        document: 5f0c1a52-7d1e-4b3a-9c11-000000000002
        engine: sense
        labels:
            - qlik
            - qlik-a1000000-0000-4000-8000-000000000002
        timeout: 24h
        triggers:
            - after Extract succeeded
