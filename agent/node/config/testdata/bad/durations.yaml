stop: {timeout: soon}
cluster: {election_timeout: 5}
