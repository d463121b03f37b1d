//go:build !linux

package agent

import (
	"errors"

	"github.com/ushercluster/usher/agent/admin"
)

// groupNumber rejects any group, because only Linux reports the groups of a socket's caller.
func groupNumber(name string) (int, error) {
	if name != "" {
		return 0, errors.New("--socket-group is supported only on Linux: remove it")
	}
	return admin.NoGroup, nil
}

func shareSocket(string, int, bool) (reached bool, err error) { return true, nil }
