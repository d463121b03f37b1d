// Package snapshot saves the whole replicated state with its secrets, sealed to the recovery key, and
// opens what was saved. Package backup is the form of the file.
package snapshot
