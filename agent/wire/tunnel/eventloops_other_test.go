//go:build !linux

package tunnel

const canPoll = false
