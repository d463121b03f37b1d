// Package base has no code. The packages below it are small utilities that depend on no other part of the agent.
//
//   - cadence: aligns periodic jobs so that they share wakeups
//   - certs: selects and reloads the TLS certificates that clients see
//   - charset: converts text files to UTF-8
//   - clientaddr: decides which IP addresses count as one client
//   - deadline: implements deadlines for in-memory connections
//   - durable: renames and removes files safely on Unix and Windows
//   - egress: guards outgoing connections against server-side request forgery
//   - keypair: parses a certificate and its key from PEM files
//   - locale: translates the texts of web pages
//   - logs: sets up structured logging
//   - scrub: removes secrets from text
//   - testtier: selects the optional tiers of tests
//   - yamlfile: reads user-written YAML
package base
