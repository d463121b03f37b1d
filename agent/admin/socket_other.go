//go:build !linux

package admin

import (
	"net"

	"github.com/ushercluster/usher/fsm"
)

// SystemUser treats every user who can open the socket as an administrator. Users cannot be identified on this platform, so the
// file's permissions control access. The group is ignored.
func SystemUser(net.Conn, int) (name string, role fsm.Role, err error) {
	return "socket", fsm.RoleAdmin, nil
}
