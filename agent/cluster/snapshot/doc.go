// Package snapshot saves and loads backups of the entire replicated state, including its secrets, encrypted to the recovery key.
// Package backup defines the file format.
package snapshot
