//go:build !linux

package admin

import (
	"net"

	"github.com/ushercluster/usher/fsm"
)

// SystemUser treats every user who can open the socket as an administrator. Its permissions control access, and only a
// named pipe identifies the user. The group is ignored.
func SystemUser(c net.Conn, _ int) (name string, role fsm.Role, err error) {
	if pipe, ok := c.(interface{ Caller() string }); ok {
		return pipe.Caller(), fsm.RoleAdmin, nil
	}
	return "socket", fsm.RoleAdmin, nil
}
