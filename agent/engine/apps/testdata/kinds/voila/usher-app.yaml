kind: voila
