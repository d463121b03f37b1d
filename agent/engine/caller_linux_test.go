package engine

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// dialUnprivileged connects to a listener, and returns the user who owns the connection. That is never root.
func dialUnprivileged(t *testing.T, addr string) (c net.Conn, user int) {
	t.Helper()
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if user = os.Geteuid(); user == 0 {
		user = 65534
		unix.Setfsuid(user) // applies only to this thread
		defer unix.Setfsuid(0)
	}
	c, err := net.Dial("tcp", addr)
	testkit.OK(t, err)
	t.Cleanup(func() { c.Close() })
	return c, user
}

func TestCheckCallerRejectsOtherLocalUsersAndPrograms(t *testing.T) {
	for _, addr := range []string{"127.0.0.1:0", "[::1]:0"} {
		t.Run(addr, func(t *testing.T) {
			ln, err := net.Listen("tcp", addr)
			if err != nil {
				t.Skip(err)
			}
			defer ln.Close()
			c, user := dialUnprivileged(t, ln.Addr().String())
			if _, state := findSocket(ln.Addr().(*net.TCPAddr).AddrPort(), c.LocalAddr().(*net.TCPAddr).AddrPort()); state == 0 {
				t.Skip("the kernel lacks sock_diag")
			}
			check := func(what, from, userAgent string, agentUser int, want bool) {
				t.Helper()
				r := httptest.NewRequestWithContext(context.WithValue(t.Context(), http.LocalAddrContextKey, ln.Addr()), "GET", "/", nil)
				r.RemoteAddr, r.Header["User-Agent"] = from, []string{userAgent}
				if err := CheckCaller(r, agentUser); (err == nil) != want {
					t.Errorf("%s: CheckCaller returned %v, want admitted = %t", what, err, want)
				}
			}
			from := c.LocalAddr().String()
			check("an agent of any release", from, "usher", user, true)
			check("another program of the agent's user", from, "python-requests/2", user, false)
			check("another user", from, "usher", user+1, false)
			check("an engine that does not know the agent's user", from, "usher", UnknownUser, true)
			check("an agent on another machine", "192.0.2.1:4000", "usher", user+1, true)
			c.Close()
			check("another user who has closed the connection", from, "usher", user+1, false)
		})
	}
}
