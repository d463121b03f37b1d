// Package base has no code. The packages below it are small utilities that depend on no other part of the agent.
//
//   - acl: keeps files private on Windows
//   - cadence: aligns periodic jobs so that they share wakeups
//   - certs: selects and reloads the TLS certificates that clients see
//   - charset: converts text files to UTF-8
//   - clientaddr: decides which IP addresses count as one client
//   - deadline: implements deadlines for in-memory connections
//   - durable: renames and removes files safely on Unix and Windows
//   - egress: guards outgoing connections against server-side request forgery
//   - glob: matches names against patterns
//   - group: runs goroutines that stop together
//   - hint: holds the shell commands that messages suggest
//   - ipc: connects local processes through a Unix socket or a named pipe
//   - excerpt: shortens text for messages
//   - keypair: parses a certificate and its key from PEM files
//   - locale: translates the texts of web pages
//   - logs: sets up structured logging
//   - mail: sends e-mail through an SMTP server
//   - memo: keeps byte strings in memory by their hashes
//   - scrub: removes secrets from text
//   - supervise: runs a program so that none of its children outlives it
//   - testkit: holds the helpers that the tests of many packages need
//   - testtier: selects the optional tiers of tests
//   - yamlfile: reads user-written YAML
package base
