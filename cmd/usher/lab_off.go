//go:build !lab

package main

import "time"

// wallClock is this machine's clock. In a build with the tag lab it can be set wrong.
func wallClock(func(string) (string, bool)) func() time.Time { return time.Now }

// reloadDelay is nil: the built-in engine reloads as fast as it can. In a build with the tag lab a
// document can take longer.
func reloadDelay(func(string) (string, bool)) func(document string) time.Duration { return nil }

// noDetection is false: crashed leaders are detected. In a build with the tag lab that can be
// turned off.
func noDetection(func(string) (string, bool)) bool { return false }

// logBudget selects the default size of the Raft log. A build with the tag lab has a smaller one.
const logBudget = 0
