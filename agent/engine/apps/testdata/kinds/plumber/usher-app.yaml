kind: plumber
